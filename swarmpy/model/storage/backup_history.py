"""The history of a repository: who has owned it, and which of its backups are not to be trusted by default.

The repository of the swarm's state records the swarm that owns the whole target, and that of a volume records its
stack. Records are only ever added, so the owner of an append-only target can change too.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.model.base import Model
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.backup_order import position, with_corrected_dates

_SHRUNK_RATIO: Final = 0.1
_RECOVERED_RATIO: Final = 0.5
_MIN_COMPARED_BYTES: Final = 4096
"""Below this size, a volume's backup is flagged as having shrunk only if the volume has become empty."""


class OwnerRecord(Model, frozen=True):
    """An ownership record in a backup repository. The highest `number` is the current one, regardless of timestamps.

    Attributes:
        owner: the `identity` of a swarm, or the name of a stack.
        accepted: the id of a backup whose size an admin has accepted.
        cuts: set if an admin has chosen between histories. By history, the number of its last backup that counts.
    """

    number: int
    owner: str = ""
    accepted: str = ""
    created_at: float = 0.0
    cuts: dict[str, int] = {}


def current_owner(records: Sequence[OwnerRecord]) -> str:
    """Return the owner of a repository, given its records in order; empty if none is recorded."""
    return records[-1].owner if records else ""


def current_cuts(records: Sequence[OwnerRecord]) -> dict[str, int]:
    return next((record.cuts for record in reversed(records) if record.cuts), {})


def marked(points: Iterable[BackupPoint], records: Sequence[OwnerRecord], *, is_volume: bool) -> list[BackupPoint]:
    """Return a repository's backups in the order in which they were made, marked if they are rejected or shrunk."""
    cuts = current_cuts(records)

    def is_cut(point: BackupPoint) -> bool:
        return point.stamp is not None and point.stamp.number > cuts.get(point.stamp.history, point.stamp.number)

    ordered = [replace(point, is_rejected=is_cut(point)) for point in sorted(points, key=position)]
    counted = with_corrected_dates([point for point in ordered if not point.is_rejected])
    if is_volume:
        counted = mark_shrunk(counted, {record.accepted for record in records})
    by_id = {point.id: point for point in counted}
    return [by_id.get(point.id, point) for point in ordered]


def next_record(records: Sequence[OwnerRecord], owner: str, accepted: str = "") -> OwnerRecord:
    return OwnerRecord(number=records[-1].number + 1 if records else 1, owner=owner, accepted=accepted)


def mark_shrunk(points: Iterable[BackupPoint], accepted: Collection[str]) -> list[BackupPoint]:
    """Return a volume's backups, given oldest first, with `shrunk_from_bytes` set where its data seems to be lost.

    A database that has started empty grows again, so backups stay marked until they reach half of the former size:

        size           26M   27M   1K    5M    20M   3M
        shrunk from                27M   27M
    """
    results: list[BackupPoint] = []
    good: BackupPoint | None = None
    for point in points:
        ratio = _RECOVERED_RATIO if results and results[-1].shrunk_from_bytes else _SHRUNK_RATIO
        if good is not None and point.id not in accepted and _is_smaller(point, good, ratio):
            results.append(replace(point, shrunk_from_bytes=good.size_bytes))
        else:
            results.append(good := point)
    return results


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
        if point.stamp is not None and (not began or owners[began[-1]] != point.stamp.owner):  # its date is wrong
            began = [index for index, owner in enumerate(owners) if owner == point.stamp.owner]
        if not began or (maker := owners[began[-1]]) == reader:
            return True
        return not (set(owners[: began[-1]]) & set(owners[began[-1] :])) - {maker}

    return list(filter(is_own, points))
