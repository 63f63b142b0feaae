"""Enumerations with their wire numbers. Numbers are stored and sent; they are never reused."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Final


class TaskState(enum.IntEnum):
    """A task's lifecycle state. States only ever increase."""

    NEW = 0
    PENDING = 64
    ASSIGNED = 192
    ACCEPTED = 256
    PREPARING = 320
    READY = 384
    STARTING = 448
    RUNNING = 512
    COMPLETE = 576
    SHUTDOWN = 640
    FAILED = 704
    REJECTED = 768
    REMOVE = 800
    ORPHANED = 832

    @property
    def is_stopped(self) -> bool:
        """Whether the task has stopped for good."""
        return self > _RUNNING


_RUNNING: Final = TaskState.RUNNING  # Python 3.11 is slow to read a member from its enum class


class NodeState(enum.IntEnum):
    """A node's status in the dispatcher.

    UNKNOWN is the grace period after swarmpyd has stopped and left its tasks running, which users see as "Restarting".
    The node keeps its tasks and gets no new ones.
    """

    UNKNOWN = 0
    DOWN = 1
    READY = 2


class Availability(enum.IntEnum):
    """Whether a node accepts new tasks (ACTIVE), only keeps its current ones (PAUSE), or runs none (DRAIN)."""

    ACTIVE = 0
    PAUSE = 1
    DRAIN = 2


class NodeRole(enum.IntEnum):
    WORKER = 0
    MANAGER = 1


class Runtime(enum.IntEnum):
    """Whether a task runs as a container or as a plain host process."""

    CONTAINER = 0
    PROCESS = 1


class ModeKind(enum.IntEnum):
    REPLICATED = 0
    GLOBAL = 1
    REPLICATED_JOB = 2
    GLOBAL_JOB = 3

    @property
    def is_job(self) -> bool:
        """Whether tasks run to completion and are not restarted after they succeed."""
        return self in _JOB_MODES

    @property
    def is_global(self) -> bool:
        """Whether the mode runs one task on each eligible node."""
        return self in (ModeKind.GLOBAL, ModeKind.GLOBAL_JOB)


_JOB_MODES: Final = (ModeKind.REPLICATED_JOB, ModeKind.GLOBAL_JOB)


class RunState(enum.IntEnum):
    """The state of a job run. FAILED means that a task gave up; REPLACED that a newer run stopped it."""

    ACTIVE = 0
    COMPLETE = 1
    FAILED = 2
    REPLACED = 3


class ConcurrencyPolicy(enum.IntEnum):
    """The policy for a scheduled run while an earlier one is active: skip it, run both, or replace the earlier one."""

    FORBID = 0
    ALLOW = 1
    REPLACE = 2


class HealthAction(enum.IntEnum):
    """The consequence of a failed health check. See `swarmpy.model.workload.health_policy`."""

    FAIL = 0  # stopped, and counted as a crash; also the value of every task that is not unhealthy
    RESTART = 1  # stopped, and restarted without using up an attempt
    REPLACE = 2  # runs until its successor is healthy
    KEEP = 3


class KeptFiles(enum.IntEnum):
    """What a replica's container holds for its next task. See `swarmpy.model.storage.written_files`."""

    NONE = 0  # also if the node has not searched the container yet
    FROM_STARTS = 1  # files without recognized data: logs, caches, and what starts have written
    DATA = 2


class FileFate(enum.IntEnum):
    """What a node does with a container's own files once its task has stopped."""

    NONE = 0  # the task is a job, has done its work or was removed, so only its databases are rescued
    KEEP = 1  # they wait for the replica's next task
    RESCUE = 2  # the replica has left them behind; data is rescued, and the other files are set aside
    DISCARD = 3  # an update gives the replica fresh files, so only its databases are rescued


class RestartCondition(enum.IntEnum):
    ANY = 0
    ON_FAILURE = 1
    NONE = 2


class FailureAction(enum.IntEnum):
    PAUSE = 0
    CONTINUE = 1
    ROLLBACK = 2


class UpdateOrder(enum.IntEnum):
    STOP_FIRST = 0
    START_FIRST = 1


class Defaults(enum.IntEnum):
    """The defaults for services that omit update and placement settings: swarmpy's (SAFE) or Docker's (DOCKER)."""

    UNSPECIFIED = 0
    SAFE = 1
    DOCKER = 2


class PlacementStrategy(enum.IntEnum):
    """The choice among eligible nodes: the one with the fewest tasks (SPREAD) or the fullest one (BINPACK)."""

    SPREAD = 0
    BINPACK = 1


class VolumeAffinity(enum.IntEnum):
    """The policy for a task that cannot be scheduled on the node with its slot's local volumes.

    PREFER starts it on another node and REQUIRE makes it wait. NONE ignores volumes in placement. DEFAULT is REQUIRE
    for per-slot volumes and PREFER for others.
    """

    DEFAULT = 0
    PREFER = 1
    REQUIRE = 2
    NONE = 3


class UpdateState(enum.IntEnum):
    NONE = 0
    UPDATING = 1
    PAUSED = 2
    COMPLETED = 3
    ROLLBACK_STARTED = 4
    ROLLBACK_PAUSED = 5
    ROLLBACK_COMPLETED = 6

    @property
    def is_paused(self) -> bool:
        return self in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)


class EndpointMode(enum.IntEnum):
    VIP = 0
    DNSRR = 1


class NetworkDriver(enum.IntEnum):
    """A network's scope: all nodes (OVERLAY), a single node (BRIDGE), or each node's LAN (MACVLAN)."""

    OVERLAY = 0
    BRIDGE = 1
    MACVLAN = 2


class MountType(enum.IntEnum):
    BIND = 0
    VOLUME = 1
    TMPFS = 2


class NamespaceMode(enum.IntEnum):
    """Whether a container has its own namespace (the default) or the host's. NONE is IPC without /dev/shm."""

    DEFAULT = 0
    PRIVATE = 1
    HOST = 2
    NONE = 3


_T = TaskState

TRANSITION_OWNERS: Final[Mapping[tuple[TaskState, TaskState], str]] = {
    (_T.NEW, _T.PENDING): "allocator",
    (_T.PENDING, _T.ASSIGNED): "scheduler",
    **{
        (before, after): "worker"
        for before in (_T.ASSIGNED, _T.ACCEPTED, _T.PREPARING, _T.READY, _T.STARTING, _T.RUNNING)
        for after in (
            _T.ACCEPTED,
            _T.PREPARING,
            _T.READY,
            _T.STARTING,
            _T.RUNNING,
            _T.COMPLETE,
            _T.SHUTDOWN,
            _T.FAILED,
            _T.REJECTED,
        )
        if after > before
    },
    **{
        (before, _T.ORPHANED): "dispatcher"
        for before in (_T.ASSIGNED, _T.ACCEPTED, _T.PREPARING, _T.READY, _T.STARTING, _T.RUNNING)
    },
    **{(before, _T.SHUTDOWN): "orchestrator" for before in (_T.NEW, _T.PENDING)},
}
"""The component that performs each state transition. The orchestrator shuts down tasks that were never assigned."""

assert all(old < new for old, new in TRANSITION_OWNERS), "task state never moves back"


def enum_name(value: enum.IntEnum) -> str:
    """Return an enum member's user-facing name, such as `start-first`, `running` or `on-failure`."""
    return value.name.lower().replace("_", "-")
