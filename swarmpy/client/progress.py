"""How far a service has come, as those see it who wait for it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.place import Place
from swarmpy.model.states import TaskState, word

OUTDATED: Final = "to be replaced"
"""The reason of a slot whose task is of an older template."""


class SlotProgress(Model, frozen=True):
    """Where the newest task of a slot is, and in words what it waits for or died of.

    `done` is what the spec asks for: a task that is ready, or one that completed and is not to run again. `given_up`:
    the slot will not get there, as the restart policy starts no other task. `retrying` says that the reason is the
    last try's, and the newest task another one.
    """

    slot: int
    state: TaskState
    done: bool = False
    reason: str = ""
    retrying: bool = False
    node_id: str = ""
    given_up: bool = False

    def __post_init__(self) -> None:
        """Also accept the positional arguments of release 0.2.0, which had `given_up` before `reason`."""
        first: Any = self.reason
        if isinstance(first, bool):
            shifted = {"reason": self.retrying or "", "retrying": bool(self.node_id), "node_id": self.given_up or ""}
            for name, value in {**shifted, "given_up": first}.items():
                msgspec.structs.force_setattr(self, name, value)

    @property
    def place(self) -> Place:
        """What the tasks hold for their service."""
        return Place(self.slot) if self.slot else Place(node_id=self.node_id)


class Progress(Model, frozen=True):
    """How far a service has come.

    `verified` says that nothing is left to wait for: the manager has watched the new tasks for as long as the update's
    policy asks, or all have completed. `failure` is set once the service will not get there; `note` says what holds
    all of it up; `held_up` what it waits for while nothing of it is on its way. `run` is the number of a job's run,
    where `done` counts the tasks that have completed.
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


def state_word(slot: SlotProgress) -> str:
    """Return what a person reads of a slot: `running`, `pending: no suitable node`, `trying again: exit status 1`."""
    if slot.retrying:
        return f"trying again: {slot.reason}"
    return f"{word(slot.state)}: {slot.reason}" if slot.reason else word(slot.state)


def trouble(slots: Iterable[SlotProgress]) -> str:
    """Return what the first slot waits for that is not done; an empty string if one is on its way."""
    reasons = {slot.place: slot.reason for slot in slots if not slot.done and slot.reason != OUTDATED}
    if not reasons or not all(reasons.values()):
        return ""
    first = min(reasons)
    return f"task {first}: {reasons[first]}"
