"""The actions that the orchestrator can decide on, as plain values."""

from __future__ import annotations

from dataclasses import dataclass

from swarmpy.model.states import TaskState
from swarmpy.model.workload.slot_id import SlotId


@dataclass(frozen=True, slots=True)
class StartTask:
    """Create a task. With `desired` READY, it does not start until a `StartPreparedTask`.

    `hold_until` is a wall-clock time. `after` is the creation time of the slot's newest task. The new task gets a later
    creation time, so that a slot's tasks are strictly ordered.
    """

    slot_id: SlotId
    spec_version: int
    desired: TaskState = TaskState.RUNNING
    hold_until: float = 0.0
    restarts: int = 0
    attempts: int = 0
    attempts_since: float = 0.0
    after: float = 0.0


@dataclass(frozen=True, slots=True)
class StopTask:
    """Set a task's desired state to SHUTDOWN or REMOVE.

    An empty `reason` is reserved for a task that exited on its own. Stopping a running task always requires a reason.
    """

    task_id: str
    reason: str
    desired: TaskState = TaskState.SHUTDOWN


@dataclass(frozen=True, slots=True)
class StartPreparedTask:
    """Raise a task's desired state from READY to RUNNING."""

    task_id: str


Action = StartTask | StopTask | StartPreparedTask


@dataclass(frozen=True, slots=True)
class SlotActions:
    """Actions on one replica slot that are applied atomically.

    `holders` has the ids of the slot's tasks that were meant to run when the actions were chosen.
    """

    slot_id: SlotId
    holders: frozenset[str]
    actions: tuple[Action, ...]
