"""The order and age of backups under a wrong clock, and histories that have grown side by side.

The leader numbers a repository's backups. A swarm whose state is booted or restored cannot know what has happened
meanwhile, so it reads the repository, and begins a new *history* after the highest number there. A history thus spans
the numbers from its base to its last backup, and the histories of one swarm never overlap. Those of a clone do:

    event                          history   base   number
    a backup                       A         0      1
    a reboot, and a backup         B         1      2
    a clone boots, and backs up    C         2      3        C may have replaced B, so all is well
    the original backs up          B         1      3        B (1 to 3) overlaps C (2 to 3)

An admin then chooses one, and the other is *cut*: its backups after a certain number are rejected.

Backups that have no stamp, such as those of releases up to 0.8.0, belong to every history, and are ordered by date.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import SwarmError, not_found, precondition
from swarmpy.model.storage.backup import BackupPoint, SavedBackup
from swarmpy.model.storage.backup_stamp import BackupStamp

_MAX_UNSTAMPED_LEAD_S: Final = 86400.0


def position(point: BackupPoint) -> tuple[float, int, float]:
    """Return the key that sorts backups in the order in which they were made."""
    if point.stamp is None:
        return point.created_at, 0, 0.0
    return point.stamp.after, point.stamp.number, point.created_at


def age_s(point: BackupPoint, latest: BackupPoint) -> float:
    """Return how much older a backup is than the latest. A wrong clock adds nothing, and neither does downtime."""
    by_date_s = latest.created_at - point.created_at
    if latest.stamp is None:
        return by_date_s
    if point.stamp is None:
        return min(by_date_s, latest.stamp.elapsed_s + latest.stamp.after - point.created_at)
    return latest.stamp.elapsed_s - point.stamp.elapsed_s


def with_corrected_dates(points: Sequence[BackupPoint]) -> list[BackupPoint]:
    """Return backups, given in order, with a date from its age for each one that is dated after a later backup."""
    corrected, earliest = list(points), math.inf
    for index, point in reversed(list(enumerate(points))):
        if point.created_at > earliest and point.stamp is not None and points[-1].stamp is not None:
            by_age = points[-1].created_at - max(0.0, age_s(point, points[-1]))
            corrected[index] = replace(point, created_at=min(point.created_at, by_age))
        earliest = min(earliest, point.created_at)
    return corrected


def new_history(history: str, owner: str, last: BackupStamp, points: Sequence[BackupPoint]) -> BackupStamp:
    """Return the stamp of a history that follows all of `points`, and `last`, which the swarm gave out last."""
    stamps = [last, *(point.stamp for point in points if point.stamp is not None)]
    base = max(stamp.number for stamp in stamps)
    dates = [*(stamp.after for stamp in stamps), *(point.created_at for point in points if point.stamp is None)]
    elapsed_s = max(stamp.elapsed_s for stamp in stamps)
    return BackupStamp(history=history, owner=owner, base=base, number=base, after=max(dates), elapsed_s=elapsed_s)


def rival_backups(points: Sequence[BackupPoint], reader: BackupStamp | None = None) -> list[BackupPoint]:
    """Return the last backup of each history that has grown beside another; an empty list if there is only one line.

    Swarms with different identities are no rivals, since a target's owner records decide between them.

    Args:
        points: in order.
        reader: the last stamp of the swarm that asks. Its history has not ended, even if it has no backup yet.
    """
    spans = _spans(point for point in points if not point.is_rejected)
    last = {point.stamp.history: point for point in points if point.stamp and not point.is_rejected}
    rivals: set[str] = set()
    if reader is not None and reader.history:
        own = [point for point in points if point.stamp and point.stamp.history == reader.history]
        # A copy that includes the machine's memory does not boot, so it continues the same history.
        if own and (own[-1].is_rejected or position(own[-1])[1] > reader.number):
            rivals.add(reader.history)
        last |= {reader.history: own[-1]} if own else {}
        spans[reader.history] = replace(reader, number=max(span.number for span in (reader, *spans.values())) + 1)
    longest: dict[str, BackupStamp] = {}
    for span in sorted(spans.values(), key=lambda span: span.base):
        earlier = longest.setdefault(span.owner, span)
        if earlier is not span and span.base < earlier.number:
            rivals |= {earlier.history, span.history}
        longest[span.owner] = max(earlier, span, key=lambda span: span.number)
    if reader is not None and reader.history in rivals and reader.history not in last and reader.parent in last:
        rivals.add(reader.parent)  # it has the reader's last backup
    return sorted((last[history] for history in rivals if history in last), key=position)


def is_overtaken(points: Iterable[BackupPoint], saved: BackupPoint) -> bool:
    """Return whether a backup that was just made does not sort last, because its swarm has missed other backups."""
    others = (point for point in points if point.id != saved.id and not point.is_rejected)
    return saved.stamp is not None and any(position(point)[:2] >= position(saved)[:2] for point in others)


def saved_backup(point: BackupPoint, points: Sequence[BackupPoint]) -> SavedBackup:
    """Return the result of the backup `point`, given all backups in its repository."""
    has_diverged = bool(rival_backups(points, point.stamp and _spans(points)[point.stamp.history]))
    is_late = not has_diverged and is_overtaken(points, point)
    return SavedBackup(point=point, is_first=len(points) == 1, has_diverged=has_diverged, is_overtaken=is_late)


def cuts_for(reader: BackupStamp, points: Sequence[BackupPoint], earlier_cuts: Mapping[str, int]) -> dict[str, int]:
    """Return the cuts that leave only the reader's line of histories: by history, the last number that counts."""
    spans = _spans(points) | {reader.history: reader}
    line, history = [], reader.history
    while history in spans and history not in line:
        line.append(history)
        history = spans[history].parent
    cuts = {history: number for history, number in earlier_cuts.items() if history not in line}
    kept: list[tuple[int, float]] = [(reader.base, math.inf)]
    for history in (*line[1:], *sorted(spans.keys() - set(line))):
        span = spans[history]
        end = min(span.number, cuts.get(history, span.number))
        if span.owner == reader.owner and (bases := [base for base, last in kept if base < end and span.base < last]):
            end = cuts[history] = max(span.base, min(bases))
        if span.owner == reader.owner and span.base < end:
            kept.append((span.base, end))
    return cuts


def _spans(points: Iterable[BackupPoint]) -> dict[str, BackupStamp]:
    """Return the last stamp of each history, given backups in order."""
    return {point.stamp.history: point.stamp for point in points if point.stamp is not None}


def divergence_error(label: str, rivals: Sequence[BackupPoint], reader: BackupStamp | None, fix: str) -> SwarmError:
    """Return the error of a restore that finds several histories, with the last backup of each."""
    own = () if reader is None else (reader.history, reader.parent)
    own_id = next((point.id for history in own for point in rivals if _spans([point]).keys() == {history}), "")
    listed = "; ".join(
        f"{point.short_id} of {_date(point)} from node {point.node}"
        + ("" if len(rivals) == 1 or not own_id else " (this swarm's)" if point.id == own_id else " (the other's)")
        for point in rivals
    )
    return precondition(
        f"the backups of {label} have histories that grew side by side, as when a clone of a server also makes "
        f"backups. Their last backups are: {listed}. Name one with --backup{fix}"
    )


def select_point(
    points: Sequence[BackupPoint], label: str, *, at: float = 0.0, ref: str = "", now: float = math.inf
) -> BackupPoint:
    """Return the matching backup that was made last. `points` are in order. Raises SwarmError, naming `label`.

    Args:
        at: skip backups that began after the second of this Unix time, if it is not 0.
        ref: skip backups whose id does not start with this.
        now: the current Unix time. A backup without a stamp that a wrong clock has dated well after it is used only if
            no other backup matches.
    """
    named = [point for point in points if point.id.startswith(ref)]
    if named and named[-1].stamp and named[-1].is_dated_after(now) and not named[-1].began_by(at):
        raise precondition(
            f"backup {named[-1].short_id} of {label} is dated {_date(named[-1])}, so a clock is or was wrong, and "
            "--at cannot choose: name a backup with --backup"
        )
    if matching := [point for point in named if point.began_by(at)]:
        credible = [point for point in matching if point.stamp or point.created_at <= now + _MAX_UNSTAMPED_LEAD_S]
        return (credible or matching)[-1]
    if not points:
        raise not_found(f"there is no backup of {label}: see `swarmpy backup ls`")
    if ref:
        raise not_found(f"there is no backup {ref} of {label}: see `swarmpy backup ls VOLUME`")
    raise not_found(
        f"there is no backup of {label} from the requested time or earlier: the oldest is from {_date(points[0])}"
    )


def _date(point: BackupPoint) -> str:
    return f"{datetime.fromtimestamp(point.created_at, UTC):%Y-%m-%dT%H:%M:%SZ}"
