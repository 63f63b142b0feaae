"""The task state machine: a pure table from observed and desired state to the next operation."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

import msgspec

from swarmpy.model.states import TaskState

NEVER: Final = float("inf")
KILL_RETRY_INTERVAL_S: Final = 5.0


class Process(enum.IntEnum):
    """The state of a task's process. UNKNOWN lasts from worker start until the executor has listed its processes."""

    UNKNOWN = enum.auto()
    ABSENT = enum.auto()
    RUNNING = enum.auto()
    EXITED = enum.auto()


class TaskGoal(enum.IntEnum):
    """The goal for a task, derived from its desired state and its health."""

    RUN = enum.auto()
    HOLD = enum.auto()  # prepared, not started
    STOP = enum.auto()
    FAIL = enum.auto()  # unhealthy: stopped without waiting for connections


class TaskStage(enum.IntEnum):
    """The lifecycle stage of a task, which together with its goal determines the next operation."""

    UNKNOWN = enum.auto()
    ASSIGNED = enum.auto()
    ACCEPTED = enum.auto()
    READY = enum.auto()
    STARTING = enum.auto()
    UNPROVEN = enum.auto()  # running, but the health check has not passed yet
    PROVEN = enum.auto()  # running and healthy, but not yet reported as RUNNING
    RUNNING = enum.auto()
    EXITED = enum.auto()
    RESTARTABLE = enum.auto()  # exited; restarted in place unless a manager acknowledges the exit first
    ENDED = enum.auto()  # in a final state, but still holding files and ports
    RELEASED = enum.auto()


class TaskOperationKind(enum.IntEnum):
    """The action that a `TaskStep` performs on a task."""

    WAIT = enum.auto()
    ACCEPT = enum.auto()
    PREPARE = enum.auto()
    START = enum.auto()
    RUN = enum.auto()
    STOP = enum.auto()  # `stop_step` chooses the actual step
    SIGNAL = enum.auto()
    KILL = enum.auto()
    FINISH = enum.auto()
    RESTART = enum.auto()  # once `restart_at_s` has come
    RELEASE = enum.auto()
    REMOVE = enum.auto()


class TaskStepInputs(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The inputs of the task state machine. Times are monotonic seconds.

    `healthy` is true once the health check has passed, or if there is none. `drained` means that no connection can
    reach the task any more, and `drain_until_s` is the deadline for draining. `signalled_s` and `killed_s` are None
    until the signal is sent. `retry_at_s` delays the next operation after a temporary error. `briefly_paused` means
    that a backup or a commit has frozen the process, which therefore cannot shut down. `restart_at_s` is None unless
    the process has exited and awaits a restart in place.
    """

    state: TaskState
    desired: TaskState
    process: Process
    removed: bool = False
    acknowledged: bool = False
    released: bool = False
    healthy: bool = True
    failing: bool = False
    drained: bool = True
    drain_until_s: float = 0.0
    signalled_s: float | None = None
    killed_s: float | None = None
    grace_s: float = 0.0
    retry_at_s: float = 0.0
    briefly_paused: bool = False
    restart_at_s: float | None = None


class TaskStep(msgspec.Struct, frozen=True, gc=False):
    """The next operation. For WAIT, `until_s` is the monotonic time at which to re-evaluate the task."""

    operation: TaskOperationKind
    until_s: float = NEVER


_RUN_OR_HOLD: Final = (TaskGoal.RUN, TaskGoal.HOLD)
_STOP_OR_FAIL: Final = (TaskGoal.STOP, TaskGoal.FAIL)

TRANSITIONS: Final[Mapping[tuple[TaskStage, TaskGoal], TaskOperationKind]] = MappingProxyType(
    {
        **{(TaskStage.UNKNOWN, goal): TaskOperationKind.WAIT for goal in TaskGoal},
        **{(TaskStage.ASSIGNED, goal): TaskOperationKind.ACCEPT for goal in _RUN_OR_HOLD},
        **{(TaskStage.ASSIGNED, goal): TaskOperationKind.FINISH for goal in _STOP_OR_FAIL},
        **{(TaskStage.ACCEPTED, goal): TaskOperationKind.PREPARE for goal in _RUN_OR_HOLD},
        **{(TaskStage.ACCEPTED, goal): TaskOperationKind.FINISH for goal in _STOP_OR_FAIL},
        (TaskStage.READY, TaskGoal.RUN): TaskOperationKind.START,
        (TaskStage.READY, TaskGoal.HOLD): TaskOperationKind.WAIT,
        **{(TaskStage.READY, goal): TaskOperationKind.FINISH for goal in _STOP_OR_FAIL},
        **{(TaskStage.STARTING, goal): TaskOperationKind.START for goal in _RUN_OR_HOLD},
        **{(TaskStage.STARTING, goal): TaskOperationKind.FINISH for goal in _STOP_OR_FAIL},
        **{(TaskStage.UNPROVEN, goal): TaskOperationKind.WAIT for goal in _RUN_OR_HOLD},
        **{(TaskStage.PROVEN, goal): TaskOperationKind.RUN for goal in _RUN_OR_HOLD},
        **{(TaskStage.RUNNING, goal): TaskOperationKind.WAIT for goal in _RUN_OR_HOLD},
        **{
            (stage, goal): TaskOperationKind.STOP
            for stage in (TaskStage.UNPROVEN, TaskStage.PROVEN, TaskStage.RUNNING)
            for goal in _STOP_OR_FAIL
        },
        **{(TaskStage.EXITED, goal): TaskOperationKind.FINISH for goal in TaskGoal},
        **{(TaskStage.RESTARTABLE, goal): TaskOperationKind.RESTART for goal in (*_RUN_OR_HOLD, TaskGoal.FAIL)},
        (TaskStage.RESTARTABLE, TaskGoal.STOP): TaskOperationKind.FINISH,
        **{(TaskStage.ENDED, goal): TaskOperationKind.RELEASE for goal in TaskGoal},
        **{(TaskStage.RELEASED, goal): TaskOperationKind.WAIT for goal in TaskGoal},
    }
)
assert len(TRANSITIONS) == len(TaskStage) * len(TaskGoal), "every stage and goal has an operation"


def next_step(inputs: TaskStepInputs, now_s: float) -> TaskStep:
    """Return what to do next for a task, given the monotonic time."""
    stage = task_stage(inputs)
    operation = TRANSITIONS[stage, task_goal(inputs)]
    if operation is TaskOperationKind.STOP:
        chosen = stop_step(inputs, now_s)
    elif operation is TaskOperationKind.RESTART and inputs.restart_at_s is not None and now_s < inputs.restart_at_s:
        chosen = TaskStep(TaskOperationKind.WAIT, inputs.restart_at_s)
    elif stage is TaskStage.RELEASED and inputs.removed and inputs.acknowledged:
        chosen = TaskStep(TaskOperationKind.REMOVE)
    else:
        chosen = TaskStep(operation)
    if chosen.operation is not TaskOperationKind.WAIT and now_s < inputs.retry_at_s:
        return TaskStep(TaskOperationKind.WAIT, inputs.retry_at_s)
    return chosen


def task_goal(inputs: TaskStepInputs) -> TaskGoal:
    """Return the task's goal. A job's desired state COMPLETE means that it should run."""
    if inputs.removed or inputs.desired >= TaskState.SHUTDOWN:
        return TaskGoal.STOP
    if inputs.failing:
        return TaskGoal.FAIL
    return TaskGoal.HOLD if inputs.desired < TaskState.RUNNING else TaskGoal.RUN


def task_stage(inputs: TaskStepInputs) -> TaskStage:
    """Return the task's stage. A running process counts as started even if the reported state lags behind."""
    if inputs.state.is_stopped:
        return TaskStage.RELEASED if inputs.released else TaskStage.ENDED
    if inputs.process is Process.UNKNOWN:
        return TaskStage.UNKNOWN
    if inputs.process is Process.EXITED:
        return TaskStage.EXITED if inputs.restart_at_s is None else TaskStage.RESTARTABLE
    if inputs.process is Process.RUNNING:
        if inputs.state == TaskState.RUNNING:
            return TaskStage.RUNNING
        return TaskStage.PROVEN if inputs.healthy else TaskStage.UNPROVEN
    if inputs.state >= TaskState.STARTING:
        return TaskStage.STARTING
    if inputs.state == TaskState.READY:
        return TaskStage.READY
    return TaskStage.ACCEPTED if inputs.state >= TaskState.ACCEPTED else TaskStage.ASSIGNED


def stop_step(inputs: TaskStepInputs, now_s: float) -> TaskStep:
    """Return the next step in stopping a process: drain connections, signal, wait the grace period, SIGKILL.

    SIGKILL is repeated because a process may join the group between the kill and its exit.
    """
    if inputs.briefly_paused and inputs.killed_s is None:
        return TaskStep(TaskOperationKind.WAIT)
    if inputs.signalled_s is None:
        waits = task_goal(inputs) is TaskGoal.STOP and not inputs.failing and not inputs.drained
        if waits and now_s < inputs.drain_until_s:
            return TaskStep(TaskOperationKind.WAIT, inputs.drain_until_s)
        return TaskStep(TaskOperationKind.SIGNAL)
    due_s = inputs.signalled_s + inputs.grace_s if inputs.killed_s is None else inputs.killed_s + KILL_RETRY_INTERVAL_S
    return TaskStep(TaskOperationKind.KILL) if now_s >= due_s else TaskStep(TaskOperationKind.WAIT, due_s)
