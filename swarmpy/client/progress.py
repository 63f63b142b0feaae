"""Progress reports for clients that wait for a service to converge."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.states import TaskState, enum_name
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.slot_id import SlotId

OUTDATED: Final = "to be replaced"
"""The reason shown for a slot whose task has an outdated template."""
INITIALIZING: Final = "initializing its new volume"


class SlotProgress(Model, frozen=True):
    """The state of a slot's newest task, with the reason why it is waiting or has failed.

    `done` means that the task is ready, or has completed and will not run again. `given_up` means that the restart
    policy will start no further task. `retrying` means that `reason` belongs to the previous attempt, not to the newest
    task. `awaits_update` means that the task is outdated and has no problem of its own. `awaits_listener` means that it
    has started and has not opened its ports yet.
    """

    slot: int
    state: TaskState
    done: bool = False
    reason: str = ""
    retrying: bool = False
    node_id: str = ""
    given_up: bool = False
    awaits_update: bool = False
    awaits_listener: bool = False

    @property
    def slot_id(self) -> SlotId:
        """The slot, or the node for a global service."""
        return SlotId(self.slot) if self.slot else SlotId(node_id=self.node_id)


class Progress(Model, frozen=True):
    """A service's progress toward its spec.

    `verified` means that there is nothing left to wait for: the new tasks have passed the update's monitor period, or
    all have completed. `failure` is set once the service cannot converge. `note` is a problem that blocks the whole
    service, and `held_up` is the reason while no slot is making progress. For a job, `run` is the run number and `done`
    counts completed tasks.

    `release` has lines on the stage of a rollout and on its analysis. `awaits` is set once nothing more will happen
    until the user promotes the canaries or resumes the update. `awaits_hook` is set until the before-update command has
    succeeded. `stopping` counts the tasks of removed replicas that are still running.
    """

    service_id: str
    name: str
    wanted: int
    done: int
    slots: tuple[SlotProgress, ...] = ()
    converged: bool = False
    verified: bool = False
    failure: str = ""
    note: str = ""
    held_up: str = ""
    run: int = 0
    release: tuple[str, ...] = ()
    awaits: RolloutAction = RolloutAction.NONE
    awaits_hook: bool = False
    stopping: int = 0


def state_word(slot: SlotProgress) -> str:
    """Format a slot's state, such as `running`, `pending: no suitable node` or `trying again: exit status 1`."""
    if slot.retrying:
        return f"trying again: {slot.reason}"
    return f"{enum_name(slot.state)}: {slot.reason}" if slot.reason else enum_name(slot.state)


def trouble(slots: Iterable[SlotProgress]) -> str:
    """Return why the first unfinished slot is stuck, or "" if any slot is making progress."""
    reasons = {slot.slot_id: slot.reason for slot in slots if not slot.done and not slot.awaits_update}
    if not reasons or not all(reasons.values()):
        return ""
    first = min(reasons)
    return f"task {first}: {reasons[first]}"
