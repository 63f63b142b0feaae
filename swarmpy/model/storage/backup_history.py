"""The history of a repository: who has owned it, and which of its backups are not to be trusted by default.

The repository of the swarm's state records the swarm that owns the whole target, and that of a volume records its
stack. Records are only ever added, so the owner of an append-only target can change too.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.model.base import Model
from swarmpy.model.storage.backup import BackupPoint

_SHRUNK_RATIO: Final = 0.1
_RECOVERED_RATIO: Final = 0.5
_MIN_COMPARED_BYTES: Final = 4096
"""Below this size, a volume's backup is flagged as having shrunk only if the volume has become empty."""


class OwnerRecord(Model, frozen=True):
    """An ownership record in a backup repository. The highest `number` is the current one, regardless of timestamps.

    Attributes:
        owner: the `identity` of a swarm, or the name of a stack.
        accepted: the id of a backup whose size an admin has accepted.
    """

    number: int
    owner: str = ""
    accepted: str = ""
    created_at: float = 0.0


def current_owner(records: Sequence[OwnerRecord]) -> str:
    """Return the owner of a repository, given its records in order; empty if none is recorded."""
    return records[-1].owner if records else ""


def next_record(records: Sequence[OwnerRecord], owner: str, accepted: str = "") -> OwnerRecord:
    return OwnerRecord(number=records[-1].number + 1 if records else 1, owner=owner, accepted=accepted)


def mark_shrunk(points: Iterable[BackupPoint], accepted: Collection[str]) -> list[BackupPoint]:
    """Return a volume's backups, given oldest first, with `shrunk_from_bytes` set where its data seems to be lost.

    A database that has started empty grows again, so backups stay marked until they reach half of the former size:

        size           26M   27M   1K    5M    20M   3M
        shrunk from                27M   27M
    """
    marked: list[BackupPoint] = []
    good: BackupPoint | None = None
    for point in points:
        ratio = _RECOVERED_RATIO if marked and marked[-1].shrunk_from_bytes else _SHRUNK_RATIO
        if good is not None and point.id not in accepted and _is_smaller(point, good, ratio):
            marked.append(replace(point, shrunk_from_bytes=good.size_bytes))
        else:
            marked.append(good := point)
    return marked


def _is_smaller(point: BackupPoint, good: BackupPoint, ratio: float) -> bool:
    is_comparable = point.is_stream == good.is_stream and (
        good.size_bytes >= _MIN_COMPARED_BYTES or not point.size_bytes
    )
    return is_comparable and point.size_bytes < good.size_bytes * ratio


def without_other_swarms(
    points: Iterable[BackupPoint], records: Sequence[OwnerRecord], reader: str
) -> list[BackupPoint]:
    """Filter out the backups of temporary owners: swarms that held the target between two periods of another owner.

    `reader` is the swarm that reads the backups. It counts as the latest owner, and its own backups are always kept.
    For example, if the owners were production, staging, production and then a recovered production, the backups of
    staging are left out.
    """
    owners = [*(record.owner for record in records), reader]

    def is_own(point: BackupPoint) -> bool:
        began = [index for index, record in enumerate(records) if record.created_at <= point.created_at]
        if not began or (maker := owners[began[-1]]) == reader:
            return True
        return not (set(owners[: began[-1]]) & set(owners[began[-1] :])) - {maker}

    return list(filter(is_own, points))
