"""Reconciliation of one replica slot. It has one task that is meant to run, or two while one replaces the other. Pure.

Tasks never change their spec or node, so a restart, an update and a drain all come down to the same thing: add a task
to the slot, and stop the older one at the right moment. The newest task that is meant to run is called the *head*. The
two orders of a handover differ only in that moment. With the desired states of the old task A and the head B:

    start-first                  A         B          stop-first              A         B
    B is created                 RUNNING   RUNNING    B is created            RUNNING   READY
    B has proved healthy         SHUTDOWN  RUNNING    B has pulled its image  SHUTDOWN  READY
                                                      A has stopped           SHUTDOWN  RUNNING

READY means "prepare, but do not start". So even stop-first keeps A serving while the image is pulled, and an image that
does not exist costs no outage. `departures.py` chooses the order, and `outlook.py` the moment.

Nothing records which row of this table a slot is in. That is read from the tasks, and `plan_slot` returns only the
next actions. A handover can thus be interrupted anywhere. If B crashes, its successor becomes the head
while A keeps serving; if A's node is made active again first, B is stopped and A keeps the slot.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import msgspec

from swarmpy.manager.orchestrator.actions import Action, SlotActions, StartPreparedTask, StartTask, StopTask
from swarmpy.manager.orchestrator.departures import Urgency
from swarmpy.manager.orchestrator.outlook import Awaited, SlotOutlook, TaskOutlook
from swarmpy.model.states import TaskState
from swarmpy.model.workload.restart import exited_on_its_own
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


@dataclass(slots=True)
class SlotPlan:
    """The actions to take on a slot now.

    If `waits` is set, the slot is replanned whenever its tasks change. It is also replanned at `wake_at` (wall clock).
    """

    actions: list[Action] = field(default_factory=list)
    waits: bool = False
    wake_at: float = math.inf

    @property
    def starts_task(self) -> bool:
        return any(isinstance(action, StartTask) for action in self.actions)

    def start(self, successor: StartTask, *, awaits_predecessor: bool) -> None:
        """Add a task. It is *held* at READY if it must wait for a predecessor to stop, or for its restart delay."""
        is_held = awaits_predecessor or successor.hold_until
        self.actions.append(replace(successor, desired=TaskState.READY) if is_held else successor)
        self.waits = True

    def stop(self, task: Task, reason: str) -> None:
        self.actions.append(StopTask(task.id, reason))

    def wake(self, at: float) -> None:
        self.wake_at = min(self.wake_at, at)

    def preview(self, tasks: Sequence[Task]) -> Sequence[Task]:
        """Return the tasks as they will be once this plan's stop actions are stored."""
        stops = {action.task_id: action for action in self.actions if isinstance(action, StopTask)}
        return [
            msgspec.structs.replace(task, desired_state=stop.desired, desired_reason=stop.reason)
            if (stop := stops.get(task.id)) is not None
            else task
            for task in tasks
        ]

    def to_actions(self, slot_id: SlotId, tasks: Sequence[Task]) -> SlotActions:
        """Return the plan as one atomic group of actions, recording which of `tasks` are currently meant to run."""
        return SlotActions(slot_id, frozenset(task.id for task in tasks if task.is_wanted), tuple(self.actions))


def is_free(tasks: Sequence[Task]) -> bool:
    """Return whether a slot is unused (scaled down or never filled), given its tasks oldest first."""
    return all(task.desired_state is TaskState.REMOVE for task in reversed(tasks))


def plan_slot(slot: SlotOutlook) -> SlotPlan:
    """Plan a slot in use: stop the tasks whose wait is over, then add a task or start the one that is held."""
    plan = SlotPlan()
    wanted = [record for record in slot.records if record.task.is_wanted]
    live = [record for record in wanted if record.urgency is not Urgency.LOST]
    lost = _end_waits(slot, [record for record in wanted if record.urgency is Urgency.LOST], plan)
    older = live[:-1]
    awaiting = {record.wait.awaited: record for record in older}
    if awaiting.keys() == {Awaited.CAPACITY} and slot.succession.successor:
        plan.stop(live[-1].task, "no node has capacity for it next to its predecessor")
        plan.start(slot.succession.successor, awaits_predecessor=True)
        return plan
    if kept := awaiting.get(Awaited.WITHDRAWAL):
        _cancel_handover(slot, live, kept, plan)
        live = [kept]
    else:
        live = _end_waits(slot, older, plan) + live[-1:]
    if live and _cannot_wait(slot, live):
        evicted = live.pop()
        plan.stop(evicted.task, evicted.reason)
    plan.waits = bool(lost + live[:-1])
    head = next(reversed(live), None)
    successor = _find_due_successor(slot, head)
    if exited_on_its_own(slot.newest):
        _handle_exit(slot, head, successor, plan)
    if successor:
        plan.start(successor, awaits_predecessor=head.stops_first if head else slot.is_occupied)
    elif head and plan.preview([head.task])[0].desired_state is TaskState.READY:
        _plan_release(slot, head, plan)
    return plan


def _end_waits(slot: SlotOutlook, records: Sequence[TaskOutlook], plan: SlotPlan) -> list[TaskOutlook]:
    """Stop the tasks whose wait is over, and return the others."""
    waiting = []
    for record in records:
        if record.wait.until <= slot.now:
            plan.stop(record.task, record.wait.reason)
        else:
            waiting.append(record)
            plan.wake(record.wait.until)
    return waiting


def _cancel_handover(slot: SlotOutlook, live: Sequence[TaskOutlook], kept: TaskOutlook, plan: SlotPlan) -> None:
    """Stop the replacements of `kept`. They stay in the history only if one has failed or has another version."""
    reason = f"task {kept.task.id} keeps the slot"
    later = [record.task for record in slot.records[slot.records.index(kept) + 1 :]]
    if any(task.spec_version != kept.task.spec_version or exited_on_its_own(task) for task in later):
        later = []
    plan.actions += [StopTask(task.id, reason, TaskState.REMOVE) for task in later]
    for record in live:
        if record.task not in (kept.task, *later):
            plan.stop(record.task, reason)


def _cannot_wait(slot: SlotOutlook, live: Sequence[TaskOutlook]) -> bool:
    """Return whether the head must leave, and has either not taken over yet or no successor to wait for."""
    head, has_given_up = live[-1], slot.newest.is_settled and not slot.succession.is_retry
    return head.urgency is Urgency.NOW and (len(live) > 1 or head.wait.awaited is Awaited.NOTHING or has_given_up)


def _find_due_successor(slot: SlotOutlook, head: TaskOutlook | None) -> StartTask | None:
    """Return the task to add now: the restart of a task that has just exited, or a successor for the head.

    An outdated head gets its first successor from the update (`updater.py`), and only the restarts from here.
    """
    succession, urgency = slot.succession, head.urgency if head else Urgency.NOW
    if succession.is_retry or not exited_on_its_own(slot.newest):
        is_due = urgency is Urgency.NOW
    else:
        is_due = urgency is not Urgency.NEVER and not slot.newest.is_settled and not succession.not_before
    return succession.successor if is_due else None


def _handle_exit(slot: SlotOutlook, head: TaskOutlook | None, successor: StartTask | None, plan: SlotPlan) -> None:
    """Mark the newest task's exit as handled. If that task gets no `successor`, decide whether the head stops too."""
    newest, succession = slot.newest, slot.succession
    if head and head.urgency is Urgency.NEVER and not succession.has_completed:
        # Without a reason, the slot would look as if its restart policy had given up, and `head` would not be replaced.
        plan.stop(newest, f"task {head.task.id} keeps the slot")
    elif newest.is_settled:
        return
    elif succession.not_before:
        plan.wake(succession.not_before)
    else:
        plan.stop(newest, "")
        if head and not successor and (head.urgency is Urgency.NOW or succession.has_completed):
            plan.stop(head.task, head.reason or f"replaced by task {newest.id}, which completed")


def _plan_release(slot: SlotOutlook, head: TaskOutlook, plan: SlotPlan) -> None:
    """Start the held head once its restart delay is over and the tasks that it must not overlap have stopped."""
    start_at = head.holds_head_until
    for record, task in zip(slot.records, plan.preview([record.task for record in slot.records]), strict=True):
        if not task.is_wanted:
            start_at = max(start_at, record.holds_head_until)
            plan.waits |= record.holds_head_until > 0
        elif record.stops_first and record is not head:
            return
    if start_at <= slot.now:
        plan.actions.append(StartPreparedTask(head.task.id))
    else:
        plan.wake(start_at)
