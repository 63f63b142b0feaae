"""Decides what happens to a task whose node is down, for every component that replaces, awaits or reports such tasks.

The managers cannot tell a machine that is off from one that is cut off and still runs its tasks. A replacement may
therefore be a second copy. The more harm a second copy can do, the longer the swarm waits before replacing the task:

    the task                                         waits                           fate while it waits
    belongs to a service with `at_most_one`          until its node is known off     AWAITS_CONFIRMATION
    has its data on the node                         until the data is given up      AWAITS_DATA
    belongs to a job                                 for 5 minutes                   AWAITS_RESULT
    is on one of many nodes that fell silent         for 10 minutes, unless needed   AWAITS_NETWORK
    is any other                                     not at all

After that its fate is REPLACEABLE. That starts a replacement, but does not stop the task: if the node returns first,
the task stays (`manager/orchestrator/slot.py`). `manager/dispatcher/heartbeats.py` decides when a node is down.
"""

from __future__ import annotations

import enum
import math
from typing import Final, NamedTuple

from swarmpy.model.cluster.clock_offsets import wait_start
from swarmpy.model.cluster.node import AbsenceCause, Node
from swarmpy.model.old_formats import node_absence
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

JOB_WAIT_S: Final = 300.0
NETWORK_WAIT_S: Final = 600.0
MAX_MISSED_HEARTBEATS: Final = 3
MAX_MISSED_IN_PARTITION: Final = 15
"""Missed heartbeats tolerated when most workers go silent at once; long enough for a network switch to reboot."""


class TaskFate(enum.Enum):
    """What happens to a task, given the state of its node. The module's table explains the AWAITS_* values.

    UNAFFECTED: the task has no node, or its node is not down.
    REPLACEABLE: nothing waits for the task, but it may still run, and it continues if its node returns in time.
    LOST: its node was removed, or a user has given up its data. It must not continue.
    """

    UNAFFECTED = enum.auto()
    AWAITS_CONFIRMATION = enum.auto()
    AWAITS_DATA = enum.auto()
    AWAITS_RESULT = enum.auto()
    AWAITS_NETWORK = enum.auto()
    REPLACEABLE = enum.auto()
    LOST = enum.auto()


class FateDecision(NamedTuple):
    """What happens to a task whose node may be down. Unless something changes, it is valid until Unix time `until`."""

    fate: TaskFate
    until: float = math.inf

    @property
    def is_given_up(self) -> bool:
        """Whether the swarm continues as if the task had stopped."""
        return self.fate in (TaskFate.REPLACEABLE, TaskFate.LOST)

    @property
    def is_waiting(self) -> bool:
        """Whether the task's node is down, and the swarm waits for it."""
        return not self.is_given_up and self.fate is not TaskFate.UNAFFECTED


class SlotData(enum.Enum):
    """Whether a task's slot depends on data on the task's node. ABANDONED means that a user has given that data up."""

    NONE = enum.auto()
    REQUIRED = enum.auto()
    ABANDONED = enum.auto()


UNAFFECTED: Final = FateDecision(TaskFate.UNAFFECTED)


def may_run_tasks(node: Node | None) -> bool:
    """Return whether a node may be running tasks: it is neither removed (None) nor known to be off."""
    return node is not None and ((absence := node_absence(node)) is None or absence.cause is not AbsenceCause.OFF)


def awaits_confirmation(service: Service | None, task: Task, node: Node | None) -> bool:
    """Return whether an `at_most_one` task may still run on a down node, so that it must not be replaced yet.

    `service` is None if it was removed.
    """
    is_only_copy = task.at_most_one if service is None else service.at_most_one
    return is_only_copy and node is not None and node.is_down and _may_run(task, node)


def rule_on_task(
    service: Service,
    task: Task,
    node: Node | None,
    now: float,
    *,
    data: SlotData = SlotData.NONE,
    is_needed: bool = False,
    jumped_at: float = 0.0,
) -> FateDecision:
    """Decide whether the swarm waits for a task or replaces it, given the state of the task's node.

    The task must not have been reported as stopped.

    Args:
        node: the task's node; None if that was removed.
        now: the Unix time.
        is_needed: the service needs this replica: its other replicas are all unreachable, or are failing requests.
        jumped_at: when the caller's wall clock last jumped, or 0. The wait for the node starts again then.
    """
    if not task.node_id:
        return UNAFFECTED
    if node is None:
        return FateDecision(TaskFate.LOST)
    if (absence := node_absence(node)) is None:
        return UNAFFECTED
    if awaits_confirmation(service, task, node):
        return FateDecision(TaskFate.AWAITS_CONFIRMATION)
    if data is not SlotData.NONE:
        return FateDecision(TaskFate.AWAITS_DATA if data is SlotData.REQUIRED else TaskFate.LOST)
    if not _may_run(task, node):
        return FateDecision(TaskFate.REPLACEABLE)
    since = wait_start(absence.since, jumped_at, now)
    if service.spec.mode.kind.is_job:
        return _wait(TaskFate.AWAITS_RESULT, since, JOB_WAIT_S, now)
    if task.is_wanted and absence.cause is AbsenceCause.NETWORK and not is_needed:
        return _wait(TaskFate.AWAITS_NETWORK, since, NETWORK_WAIT_S, now)
    return FateDecision(TaskFate.REPLACEABLE)


def _may_run(task: Task, node: Node) -> bool:
    """Return whether a task may be running on its node.

    A task may have started without reporting it, unless its desired state is READY, which forbids it to start.
    """
    return task.occupies_node and task.desired_state is not TaskState.READY and may_run_tasks(node)


def _wait(fate: TaskFate, since: float, duration_s: float, now: float) -> FateDecision:
    """Return `fate` until the node has been down for `duration_s`. Setting the clock back at most doubles the wait."""
    until = since + duration_s
    if since - duration_s < now < until:
        return FateDecision(fate, until)
    return FateDecision(TaskFate.REPLACEABLE)
