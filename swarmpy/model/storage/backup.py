"""Backups: the points in time that can be restored, and the stored status of each volume's backups."""

import enum
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.model.base import Model
from swarmpy.model.storage.backup_guard import BackupGuard
from swarmpy.model.storage.backup_stamp import BackupStamp
from swarmpy.model.storage.restore_test import RestoreTest
from swarmpy.model.storage.volume_claim import source_label
from swarmpy.util.units import human_bytes

TRIAL_PARTS: Final = 13
"""The number of parts into which a repository is divided for read-backs.

Each weekly trial downloads one part, which adds up to a third of the repository per month.
"""
MAX_UNNAMED_BYTES: Final = 10 * 1024**3
"""A directory that is larger at its first backup is saved only if the policy's `include` names it."""
_MAX_CLOCK_LEAD_S: Final = 300.0


class BackupPoint(Model, frozen=True):
    """One complete backup: a snapshot in a restic repository.

    Attributes:
        created_at: the Unix time at which it began.
        size_bytes: the size of its files, before deduplication and compression.
        is_stream: it holds a dump or the swarm's state instead of a directory.
        node: the name of the node that made it.
        run: identifies the backup run. It is the same for all volumes that were saved together.
        shrunk_from_bytes: if this backup is suddenly empty or tiny, the size of the last normal backup.
        hostname: the persistent hostname of the replica that used the volume, if it is known.
        stamp: its position among the other backups; None if release 0.8.0 or an earlier one made it.
        is_rejected: a clone made it, and an admin has chosen the other history.
    """

    id: str
    created_at: float = 0.0
    size_bytes: int = 0
    is_stream: bool = False
    node: str = ""
    run: str = ""
    shrunk_from_bytes: int = 0
    hostname: str = ""
    stamp: BackupStamp | None = None
    is_rejected: bool = False

    @property
    def short_id(self) -> str:
        """The id as restic shows it."""
        return self.id[:8]

    def began_by(self, at: float) -> bool:
        """Return whether the backup began no later than the Unix time `at`, in whole seconds. True if `at` is 0."""
        return not at or int(self.created_at) <= at

    def is_dated_after(self, now: float) -> bool:
        """Return whether the backup's date is so far in the future that a clock is or was wrong."""
        return self.created_at > now + _MAX_CLOCK_LEAD_S


def saved_together(chosen: Sequence[BackupPoint], points: Sequence[Sequence[BackupPoint]]) -> Sequence[BackupPoint]:
    """Return a consistent set of backups, one per volume, all from the same run as one of the `chosen` backups.

    If no such run has saved all related volumes, a volume keeps its chosen backup.

    An interrupted run may have saved only some volumes. Those backups are inconsistent with the older backups of the
    other volumes.
    Volumes that have never been saved together, such as those of two services, do not affect each other.

    Args:
        points: all backups of each volume, in the order of `chosen`.
    """
    by_run = [{point.run: point for point in reversed(each) if point.run} for each in points]

    def matching(own: BackupPoint, runs: Mapping[str, BackupPoint]) -> BackupPoint:
        related = [(point.run, each) for point, each in zip(chosen, by_run, strict=True) if each.keys() & runs.keys()]
        return next((runs[run] for run, _ in related if all(run in each for _, each in related)), own)

    return list(map(matching, chosen, by_run))


class BackupSource(Model, frozen=True):
    """What a node saves in one repository.

    Attributes:
        path: a volume's name, or an absolute path on the node.
        exclude: the patterns of the files to leave out, relative to the source.
        max_bytes: a directory that is larger is left out; 0 for no limit.
        is_dumped: the output of the dump command is saved instead of the files.
    """

    path: str
    exclude: tuple[str, ...] = ()
    max_bytes: int = 0
    is_dumped: bool = False


class Omission(enum.StrEnum):
    """Why a service's backups leave out something that it writes to."""

    EXCLUDED = "excluded"
    SYSTEM_PATH = "system path"
    FILE_SERVER = "file server"
    DRIVER = "driver or device"
    UNTIL_DEPLOY = "until its next deploy"
    TOO_LARGE = "too large"
    MISSING = "missing"


class SavedBackup(Model, frozen=True):
    """The result of a successful backup.

    Attributes:
        retention_error: why expired backups could not be deleted afterwards.
        image_error: why a backup of the swarm's state lacks some of the uploaded images that its services use.
        is_first: the repository has no other backup.
        pause_s: how long the tasks were paused.
        left_out: the `Omission` for which the node has saved nothing; `point` is then empty.
        has_diverged: the repository has histories that grew side by side.
        is_overtaken: it has backups that the swarm did not know of, and this one does not sort after them.
    """

    point: BackupPoint
    retention_error: str = ""
    image_error: str = ""
    is_first: bool = False
    pause_s: float = 0.0
    left_out: str = ""
    has_diverged: bool = False
    is_overtaken: bool = False


class RestoredBackup(Model, frozen=True):
    """The backup from which a restore fills one volume.

    Attributes:
        volume: the name of the volume that was backed up. The restored volume may have a different name.
        labels: the labels to give the new volume.
        service_id: the volume's service, whose image and restore command load the backup if it is a database dump.
            It is always set for backups that a deploy made before an update (`RestorePoint`).
        directory: the path on the node that gets the files, if they do not go into a volume.
    """

    volume: str
    target_id: str
    point: BackupPoint
    labels: dict[str, str] = {}
    service_id: str = ""
    directory: str = ""

    @property
    def label(self) -> str:
        """`volume db` or `directory /srv/db on node2`, for messages."""
        return f"directory {self.directory} on {self.point.node}" if self.directory else f"volume {self.volume}"


class LostData(Model, frozen=True):
    """A volume or directory that a replica has on a node that is down or removed.

    `node_id` and `node_name` are set if that host has rejoined as a new node, and still has the data. `backup` names
    the backups of a directory or of a node's copy. Data that only a user restores lacks `has_backups`: a directory,
    or the volume of a cluster's member while another one, `running_member`, may have later writes.
    """

    source: str
    replica: str = ""
    old_node_id: str = ""
    old_node_name: str = ""
    node_id: str = ""
    node_name: str = ""
    has_backups: bool = False
    backup: str = ""
    running_member: str = ""


class BackupWork(enum.StrEnum):
    """The two kinds of recurring work on a volume. Each value is also the name of its field in `BackupStatus`."""

    BACKUP = "backup"
    TRIAL = "trial"  # a read-back, which downloads and decrypts the backups without restoring them

    @property
    def label(self) -> str:
        return "backup" if self is BackupWork.BACKUP else "read-back"


class WorkStatus(Model, frozen=True):
    """The status of a volume's backups or of its read-backs. Times are Unix timestamps, and 0 stands for none.

    Attributes:
        requested: how many runs users and deploys have requested. They write only this field and `canceled`.
        canceled: the value of `requested` after the last cancellation. A cancellation also increments `requested`.
        served: the value that `requested` had at the start of the last run that has ended.
        next_at: when the next run is due.
        error: why the last run failed; empty if it succeeded.
        failures: how many runs have failed since the last success.
    """

    requested: int = 0
    served: int = 0
    next_at: float = 0.0
    running_since: float = 0.0
    ended_at: float = 0.0
    error: str = ""
    failures: int = 0
    canceled: int = 0

    @property
    def is_canceled(self) -> bool:
        """Whether the current run, or the run that is due next, has been canceled."""
        return self.canceled > self.served

    @property
    def is_requested(self) -> bool:
        """Whether a user is waiting for a run."""
        return self.requested > self.served


class BackupState(enum.StrEnum):
    """A short summary of the status of the backups of a volume or of the swarm's state."""

    NONE = "no backups"
    NOT_SCHEDULED = "not scheduled"
    LEFT_OUT = "left out"
    SCHEDULED = "scheduled"
    RUNNING = "running"
    OK = "ok"
    FAILED = "failed"
    OVERDUE = "overdue"
    DIVERGED = "two histories"
    SHRUNK = "shrunk"
    IMAGES_MISSING = "images missing"
    TRIAL_FAILED = "read-back failed"
    TEST_FAILED = "restore test failed"
    RETENTION_FAILED = "retention failed"


class BackupStatus(Model, frozen=True):
    """The status of the backups of one volume, or of the swarm's state in one target if `volume` is empty.

    It outlives the volume's service, so that a removed stack can be restored. The leader's `backups` loop writes it.

    Attributes:
        service, stack, node: the names of the volume's service and stack, and of the node that has its data.
        schedule: empty if no backups are being made.
        target: the target's name.
        problem: why the present settings allow no backup, with the fix.
        latest: the last successful backup.
        labels: the volume's labels, which a restore sets again. They name the stack that owns the volume.
        overdue_at: the Unix time from which the lack of a newer backup is an issue.
        trial: the status of its read-backs.
        trial_part: which of the `TRIAL_PARTS` parts of the data the last read-back read; 0 stands for all of them.
        source: for a directory or a node's copy, the path or the volume. `volume` then only names the backups.
        is_copy: other nodes have their own copies of the source, with separate backups.
        pause_s: how long the last backup paused the tasks.
        left_out: the `Omission` for which the data is not saved; empty if it is.
        stamp: the last stamp that was given to a backup.
        has_diverged: the repository has histories that grew side by side, and no admin has chosen.
        guard: written only through `manager/backups/guard.py`, also in the API's transactions.
        test: the status of its restore tests; None unless it has a database that gets them. It needs feature level 14.
    """

    id: str
    volume: str = ""
    service: str = ""
    stack: str = ""
    node: str = ""
    schedule: str = ""
    target: str = ""
    backup: WorkStatus = WorkStatus()
    trial: WorkStatus = WorkStatus()
    latest: BackupPoint | None = None
    retention_error: str = ""
    overdue_at: float = 0.0
    version: int = 0
    updated_at: float = 0.0
    problem: str = ""
    labels: dict[str, str] = {}
    image_error: str = ""
    trial_part: int = 0
    stamp: BackupStamp | None = None
    has_diverged: bool = False
    guard: BackupGuard | None = None
    source: str = ""
    is_copy: bool = False
    pause_s: float = 0.0
    left_out: str = ""
    test: RestoreTest | None = None

    @property
    def name(self) -> str:
        """What users call the data, such as `db`, `/srv/db` or `db@node2`."""
        if self.is_cluster:
            return self.volume
        return f"{self.source}@{self.node}" if self.is_copy else self.source or self.volume or "(swarm)"

    @property
    def is_cluster(self) -> bool:
        """Whether the backups are a cluster's dumps. `source` and `node` are then those of its latest primary."""
        return bool(self.source) and not (self.is_copy or self.directory)

    @property
    def directory(self) -> str:
        """The path on the node; empty unless this is the status of a directory."""
        return self.source if self.source.startswith("/") else ""

    @property
    def label(self) -> str:
        """`volume db` or `the swarm's state`, for messages."""
        return source_label(self.name) if self.volume else "the swarm's state"

    @property
    def error(self) -> str:
        """The most serious error that this status records; empty if there is none."""
        errors = (
            self.divergence,
            self.problem,
            self.backup.error,
            self.omission_error,
            self.shrinkage,
            self.image_error,
            self.trial.error,
            self.test_error,
        )
        return next(filter(None, errors), self.retention_error)

    @property
    def test_error(self) -> str:
        """Why the last restore test has failed; empty if it has not."""
        return "" if self.test is None else self.test.error

    @property
    def is_test_requested(self) -> bool:
        """Whether a user is waiting for a restore test. One follows each requested read-back that is not canceled."""
        return self.test is not None and self.trial.requested > max(self.test.served, self.trial.canceled)

    @property
    def divergence(self) -> str:
        return "its backups have two histories, so a clone of this swarm makes some" if self.has_diverged else ""

    @property
    def has_history(self) -> bool:
        """Whether the swarm has read the repository since its state was booted, and so knows its next stamp."""
        return self.stamp is not None and bool(self.stamp.history)

    def without_history(self) -> "BackupStatus":
        """Return a status for which the repository must be read again. All backups found there count as its own."""
        return self if self.stamp is None else replace(self, stamp=replace(self.stamp, history=""))

    @property
    def omission_error(self) -> str:
        """Why data that the policy covers is not saved, with the fix; empty unless a user has to act."""
        if self.left_out == Omission.TOO_LARGE:
            return too_large_error(self.source)
        if self.left_out == Omission.MISSING:
            return f"node {self.node} does not have it, or its disk does not respond: mount that, or restore it"
        return ""

    @property
    def shrinkage(self) -> str:
        """A warning with both sizes if the latest backup is suddenly empty or tiny; otherwise an empty string."""
        if self.latest is None or not self.latest.shrunk_from_bytes:
            return ""
        sizes = f"from {human_bytes(self.latest.shrunk_from_bytes)} to {human_bytes(self.latest.size_bytes)}"
        return f"its backups have shrunk {sizes}, so its data may be lost"

    @property
    def is_barred(self) -> bool:
        """Whether this volume cannot be backed up, because another stack owns the backups under its name.

        Only the owning stack's status has the volume's name as its id. Any other stack's status has the id from
        `barred_status_id`.
        """
        return self.id == barred_status_id(self.volume, self.stack)

    def work(self, kind: BackupWork) -> WorkStatus:
        return self.backup if kind is BackupWork.BACKUP else self.trial

    def state(self, now: float) -> BackupState:
        """Return the state, which is the most serious problem if there are several."""
        if self.left_out and not self.problem:
            return BackupState.LEFT_OUT
        if not self.schedule:
            return BackupState.NOT_SCHEDULED if self.latest else BackupState.NONE
        conditions = {
            BackupState.RUNNING: self.backup.running_since,
            BackupState.DIVERGED: self.has_diverged,
            BackupState.FAILED: self.problem or self.backup.error,
            BackupState.OVERDUE: now >= self.overdue_at,
            BackupState.SHRUNK: self.shrinkage,
            BackupState.IMAGES_MISSING: self.image_error,
            BackupState.TRIAL_FAILED: self.trial.error,
            BackupState.TEST_FAILED: self.test_error,
            BackupState.RETENTION_FAILED: self.retention_error,
            BackupState.OK: self.latest,
        }
        return next((state for state, applies in conditions.items() if applies), BackupState.SCHEDULED)


def too_large_error(path: str) -> str:
    return (
        f"it has more than {human_bytes(MAX_UNNAMED_BYTES)}, and is saved only if you name it: add "
        f"`include: [{path}]` to `x-swarmpy.backup`, or `exclude` to leave it out"
    )


def swarm_status_id(target: str) -> str:
    """Return the id of the `BackupStatus` for the backups of the swarm's state in a target.

    The slash keeps it distinct from the ids of volumes' statuses, which are volume names.
    """
    return f"swarm/{target}"


def barred_status_id(volume: str, stack: str) -> str:
    """Return the `BackupStatus` id for a volume of `stack` whose backup repository belongs to another stack."""
    return f"{volume}/{stack}"
