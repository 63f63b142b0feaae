"""Data types of the containerd client. Times are Unix timestamps, 0.0 if unset; digests are "sha256:<hex>"."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import Final

RUNC: Final = "io.containerd.runc.v2"
"""The default runtime for containers. Its shim survives containerd restarts."""
STOP_SIGNAL_LABEL: Final = "swarmpy.stop-signal"
"""Container label with the number of the stop signal, if it is not SIGTERM."""
STOP_GRACE_LABEL: Final = "swarmpy.stop-grace"
"""Container label with the stop grace period in seconds. A negative value means no limit."""
LAYER_GZIP: Final = "application/vnd.oci.image.layer.v1.tar+gzip"

NO_LABELS: Final[Mapping[str, str]] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Version:
    """containerd's version."""

    version: str
    revision: str


@dataclass(frozen=True, slots=True)
class Plugin:
    """A containerd plugin. `error` is its initialization error, empty if it works."""

    type: str
    id: str
    error: str
    exports: Mapping[str, str]
    capabilities: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Mount:
    """The arguments of mount(2), except the target."""

    type: str
    source: str
    options: tuple[str, ...]

    @property
    def writable_directory(self) -> Path | None:
        """The host's directory that receives the writes to an overlay or a bind mount."""
        if self.type == "bind":
            return Path(self.source)
        upper = (Path(option.removeprefix("upperdir=")) for option in self.options if option.startswith("upperdir="))
        return next(upper, None) if self.type == "overlay" else None


@dataclass(frozen=True, slots=True)
class Descriptor:
    """An OCI content descriptor, which identifies a blob."""

    media_type: str
    digest: str
    size_bytes: int
    annotations: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class RuncOptions:
    """The shim's options for runc. `root` is runc's state directory. Empty values select the defaults."""

    root: str = ""
    binary_name: str = ""
    systemd_cgroup: bool = False
    shim_cgroup: str = ""
    no_pivot_root: bool = False
    no_new_keyring: bool = False
    io_uid: int = 0
    io_gid: int = 0


@dataclass(frozen=True, slots=True)
class Container:
    """The record of a container. `spec` is an OCI runtime spec, ready for JSON."""

    id: str
    image: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    spec: Mapping[str, object] = field(default_factory=dict)
    snapshotter: str = ""
    snapshot_key: str = ""
    runtime: str = RUNC
    runc: RuncOptions = field(default_factory=RuncOptions)
    created_at_s: float = 0.0
    updated_at_s: float = 0.0


@dataclass(frozen=True, slots=True)
class ProcessExit:
    """A process's exit status (128 + n if killed by signal n) and exit time."""

    status: int
    at_s: float


class ProcessStatus(enum.StrEnum):
    """A process's status, as reported by the runtime."""

    UNKNOWN = "unknown"
    CREATED = "created"
    RUNNING = "running"
    STOPPED = "stopped"
    PAUSED = "paused"
    PAUSING = "pausing"


PAUSED_STATUSES: Final = frozenset({ProcessStatus.PAUSED, ProcessStatus.PAUSING})
"""While a container is paused, containerd reports these statuses for its exec processes too, even exited ones."""
ALIVE_STATUSES: Final = PAUSED_STATUSES | {ProcessStatus.RUNNING}


@dataclass(frozen=True, slots=True)
class Process:
    """A process in a container. `exec_id` is empty for the main process; `exited` is set once it has stopped."""

    container_id: str
    exec_id: str
    pid: int
    status: ProcessStatus
    stdin: str
    stdout: str
    stderr: str
    terminal: bool
    exited: ProcessExit | None


@dataclass(frozen=True, slots=True)
class TaskMetrics:
    """A container's cgroup metrics. Counters are cumulative since its start, and 0 if the kernel lacks them.

    A limit of 0 means unlimited. `memory_bytes` includes `memory_cache_bytes`, the readily reclaimable page cache.
    """

    container_id: str
    at_s: float
    cpu_ns: int = 0
    memory_bytes: int = 0
    memory_limit_bytes: int = 0
    memory_cache_bytes: int = 0
    pids: int = 0
    pids_limit: int = 0
    read_bytes: int = 0
    written_bytes: int = 0
    oom_kills: int = 0
    cpu_kernel_ns: int = 0
    cpu_user_ns: int = 0
    cpu_periods: int = 0
    throttled_periods: int = 0
    throttled_ns: int = 0


@dataclass(frozen=True, slots=True)
class ContentInfo:
    """A committed blob."""

    digest: str
    size_bytes: int
    created_at_s: float
    updated_at_s: float
    labels: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class UncommittedBlobWrite:
    """A partly written blob. `offset` bytes are stored so far; `total` is its full size, or 0 if that is unknown."""

    ref: str
    offset: int
    total: int
    expected: str
    started_at_s: float
    updated_at_s: float


class SnapshotKind(enum.StrEnum):
    """A snapshot's kind: a read-only view, active (writable), or committed (usable as a parent)."""

    UNKNOWN = "unknown"
    VIEW = "view"
    ACTIVE = "active"
    COMMITTED = "committed"


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot's metadata. `parent` is empty for the base layer."""

    name: str
    parent: str
    kind: SnapshotKind
    created_at_s: float
    updated_at_s: float
    labels: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class SnapshotUsage:
    """A snapshot's own disk usage, excluding its parents."""

    size_bytes: int
    inodes: int


@dataclass(frozen=True, slots=True)
class ImageRecord:
    """A name for an image; `target` is its manifest or index."""

    name: str
    target: Descriptor
    labels: Mapping[str, str] = field(default_factory=dict)
    created_at_s: float = 0.0
    updated_at_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Lease:
    """A containerd lease, which protects its resources from garbage collection."""

    id: str
    labels: Mapping[str, str] = field(default_factory=dict)
    created_at_s: float = 0.0


@dataclass(frozen=True, slots=True)
class LeaseResource:
    """A resource that a lease can hold. Create it with `snapshot_resource` or `content_resource`."""

    type: str
    id: str


def snapshot_resource(driver: str, key: str) -> LeaseResource:
    """Return the lease resource for a snapshot."""
    return LeaseResource(f"snapshots/{driver}", key)


def content_resource(digest: str) -> LeaseResource:
    """Return the lease resource for a blob."""
    return LeaseResource("content", digest)


@dataclass(frozen=True, slots=True)
class TaskStart:
    """Event: a container's main process has started."""

    container_id: str
    pid: int
    at_s: float


@dataclass(frozen=True, slots=True)
class TaskExit:
    """Event: a process has exited. `exec_id` is empty for the main process; `status` is as in `ProcessExit`."""

    container_id: str
    exec_id: str
    pid: int
    status: int
    at_s: float


@dataclass(frozen=True, slots=True)
class TaskOOM:
    """Event: the kernel's OOM killer has killed a process in the container."""

    container_id: str
    at_s: float


@dataclass(frozen=True, slots=True)
class TaskDelete:
    """Event: a task, or one of its exec processes, has been deleted."""

    container_id: str
    exec_id: str
    pid: int
    status: int
    at_s: float


@dataclass(frozen=True, slots=True)
class OtherEvent:
    """Any other event, identified by its `topic`, such as "/images/create"."""

    topic: str
    at_s: float


Event = TaskStart | TaskExit | TaskOOM | TaskDelete | OtherEvent
