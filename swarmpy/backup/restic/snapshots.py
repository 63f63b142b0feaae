"""The kinds of snapshots in a repository, which of them are backups, and which have expired. Pure.

A backup has the tag `backup`. But restic also saves a snapshot from which files are missing, and an append-only target
does not let us delete it. A snapshot of files is therefore `provisional`, and counts only if a `confirmation` with the
same run tag exists. Streams need no confirmation, since restic saves no snapshot of an incomplete stream. Neither do
the backups of releases up to 0.4.0, which are never provisional. Pause mode first saves `warm-up` snapshots, from
which the backup takes the unchanged files:

    tags                          is a backup
    warm-up, run-1
    backup, provisional, run-1    yes
    confirmation, run-1
    warm-up, run-2
    backup, provisional, run-2    no: a file could not be read

The swarm's repository also has `bundle` snapshots, with the blobs of swarm images. A bundle has a tag for each of its
digests, and a name. Each backup that needs the bundle has that name as a tag, and the bundle expires with the last one.

A `record` snapshot is an `OwnerRecord`, with the fields as its tags. It never expires.

A backup's `stamp=` tag has the fields of its `BackupStamp`, separated by colons.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

import msgspec
from msgspec.structs import astuple

from swarmpy.model.base import Model
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.backup_history import OwnerRecord, marked
from swarmpy.model.storage.backup_order import age_s, is_overtaken, position, rival_backups
from swarmpy.model.storage.backup_stamp import BackupStamp
from swarmpy.util.units import is_whole_number

MIN_KEPT: Final = 3
"""How many of the newest good backups never expire."""
RUN_TAG_PREFIX: Final = "run-"
BUNDLE_TAG_PREFIX: Final = "bundle-"
DIGEST_TAG_PREFIX: Final = "sha256:"
_HOSTNAME_TAG: Final = re.compile("hostname=([0-9a-f]{12})")
_STAMP_TAG: Final = re.compile(r"stamp=(\w+):(\w*):([\w.-]*):(\d{1,18}):(\d{1,18}):(\d+\.\d+):(\d+\.\d+)", re.ASCII)
_CUT_TAG: Final = re.compile(r"cut=(\w+):(\d{1,18})", re.ASCII)


class Tag(enum.StrEnum):
    BACKUP = "backup"
    PROVISIONAL = "provisional"
    CONFIRMATION = "confirmation"
    WARM_UP = "warm-up"
    STREAM = "stream"
    BUNDLE = "bundle"
    RECORD = "record"


class Summary(Model, frozen=True):
    total_bytes_processed: int = 0
    snapshot_id: str = ""
    files_unmodified: int = 0


@dataclass(frozen=True, slots=True)
class Bundle:
    """A snapshot that holds blobs of swarm images. Its `name` survives `restic repair`, unlike the snapshot's id."""

    name: str
    point: BackupPoint
    digests: frozenset[str]


class Snapshot(Model, frozen=True):
    """A snapshot as restic lists it."""

    id: str
    time: datetime
    hostname: str = ""
    tags: tuple[str, ...] = ()
    summary: Summary = Summary()

    @property
    def point(self) -> BackupPoint:
        return BackupPoint(
            id=self.id,
            created_at=self.time.timestamp(),
            size_bytes=self.summary.total_bytes_processed,
            is_stream=Tag.STREAM in self.tags,
            node=self.hostname,
            run=self.run,
            hostname=next((match[1] for match in map(_HOSTNAME_TAG.fullmatch, self.tags) if match), ""),
            stamp=next((_stamp(match) for match in map(_STAMP_TAG.fullmatch, self.tags) if match), None),
        )

    @property
    def run(self) -> str:
        return next((tag for tag in self.tags if tag.startswith(RUN_TAG_PREFIX)), "")

    @property
    def bundle_names(self) -> set[str]:
        """For a bundle (a snapshot of image blobs), its own name. For a backup, the names of the bundles it needs."""
        return {tag for tag in self.tags if tag.startswith(BUNDLE_TAG_PREFIX)}


def hostname_tags(hostname: str) -> tuple[str, ...]:
    """Return the tags that record the hostname of a backup's replica. restic's own host field names the node."""
    return (f"hostname={hostname}",) if hostname else ()


def stamp_tags(stamp: BackupStamp | None) -> tuple[str, ...]:
    if stamp is None:
        return ()
    return (
        "stamp=" + ":".join(f"{value:.6f}" if isinstance(value, float) else str(value) for value in astuple(stamp)),
    )


def _stamp(match: re.Match[str]) -> BackupStamp:
    return msgspec.convert(
        dict(zip(BackupStamp.__struct_fields__, match.groups(), strict=True)), BackupStamp, strict=False
    )


def record_tags(record: OwnerRecord) -> tuple[str, ...]:
    cuts = (f"cut={history}:{number}" for history, number in record.cuts.items())
    return Tag.RECORD, f"number={record.number}", f"owner={record.owner}", f"accepted={record.accepted}", *cuts


def tagged(snapshots: Sequence[Snapshot], tag: Tag) -> list[Snapshot]:
    """Return the snapshots with a tag, in the order in which they were made."""
    found = (snapshot for snapshot in snapshots if tag in snapshot.tags)
    return sorted(found, key=lambda snapshot: position(snapshot.point))


def complete_backups(snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the snapshots that count as backups, oldest first."""
    confirmed = {snapshot.run for snapshot in tagged(snapshots, Tag.CONFIRMATION)}
    return [
        snapshot
        for snapshot in tagged(snapshots, Tag.BACKUP)
        if Tag.PROVISIONAL not in snapshot.tags or snapshot.run in confirmed
    ]


def owner_records(snapshots: Sequence[Snapshot]) -> list[OwnerRecord]:
    """Return the ownership records among the snapshots, in order."""
    records = []
    for snapshot in snapshots:
        fields = dict(tag.partition("=")[::2] for tag in snapshot.tags)
        if Tag.RECORD in fields and is_whole_number(number := fields.get("number", "")):
            owner, accepted = fields.get("owner", ""), fields.get("accepted", "")
            cuts = {match[1]: int(match[2]) for match in map(_CUT_TAG.fullmatch, snapshot.tags) if match}
            at = snapshot.point.created_at
            records.append(OwnerRecord(number=int(number), owner=owner, accepted=accepted, created_at=at, cuts=cuts))
    return sorted(records, key=lambda record: (record.number, record.created_at))


def backup_points(snapshots: Sequence[Snapshot], *, is_volume: bool) -> list[BackupPoint]:
    """Return a repository's backups, in the order in which they were made."""
    points = (snapshot.point for snapshot in complete_backups(snapshots))
    return marked(points, owner_records(snapshots), is_volume=is_volume)


def expired(
    snapshots: Sequence[Snapshot],
    latest: BackupPoint,
    keep_s: float,
    shrunk: Collection[str] = (),
    pinned: Collection[str] = (),
) -> list[str]:
    """Return the ids of the snapshots to delete after a backup. Those that users have made themselves are kept.

    Ages count from the latest backup, so no backup expires while new backups fail or have stopped. None expires either
    if the latest backup has shrunk, that is, become suspiciously small. The newest few backups are always kept;
    otherwise the first backup after a long outage would delete all the others. Nothing expires while a
    clone makes backups too. `backup_order.py` has that rule, and the age that a wrong clock does not affect.

    A backup that no confirmation snapshot marks as complete is still kept for `keep_s`, since a user may have deleted
    the confirmation.

    Args:
        shrunk: the ids of the backups that have shrunk. Each expires together with the last good backup before it,
            because without that backup it would look like a good one.
        pinned: the ids of the backups that are kept at any age.
    """
    points = backup_points(snapshots, is_volume=False)
    if not keep_s or rival_backups(points, latest.stamp) or is_overtaken(points, latest):
        return []
    groups: list[list[BackupPoint]] = []
    for point in (point for point in points if not point.is_rejected):
        if not groups or point.id not in shrunk:
            groups.append([])
        groups[-1].append(point)

    def is_old(point: BackupPoint) -> bool:
        return age_s(point, latest) > keep_s

    backups, recent = tagged(snapshots, Tag.BACKUP), (group for group in groups if not is_old(group[-1]))
    kept = {point.id for group in (*recent, *groups[-MIN_KEPT:]) for point in group}
    kept.update(pinned)
    candidates = () if latest.shrunk_from_bytes else (backup for backup in backups if backup.id not in kept)
    old = [candidate.id for candidate in candidates if is_old(candidate.point)]
    deleted = set(old)
    needed = {tag for backup in backups if backup.id not in deleted for tag in (backup.run, *backup.bundle_names)}
    return [
        *old,
        *spent_warm_ups(snapshots, latest.run),
        *(snapshot.id for snapshot in tagged(snapshots, Tag.CONFIRMATION) if snapshot.run not in needed),
        *(snapshot.id for snapshot in tagged(snapshots, Tag.BUNDLE) if needed.isdisjoint(snapshot.bundle_names)),
    ]


def spent_warm_ups(snapshots: Sequence[Snapshot], last_run: str) -> list[str]:
    """Return the ids of the warm-ups of earlier runs. Without those of the last, the next run would read every file."""
    return [snapshot.id for snapshot in tagged(snapshots, Tag.WARM_UP) if snapshot.run != last_run]


def abandoned(snapshots: Sequence[Snapshot], run: str) -> list[str]:
    """Return the ids of the snapshots to delete after a backup run has failed.

    The newest warm-ups are kept, because they speed up the next run.
    """
    unfinished = (snapshot for snapshot in snapshots if snapshot.run == run and Tag.WARM_UP not in snapshot.tags)
    last_run = "".join(snapshot.run for snapshot in tagged(snapshots, Tag.WARM_UP)[-1:])
    return [*(snapshot.id for snapshot in unfinished), *spent_warm_ups(snapshots, last_run)]
