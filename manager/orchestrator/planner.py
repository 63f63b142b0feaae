"""Plans a service one slot at a time, so that the caller can yield to the event loop between slots."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from swarmpy.manager.orchestrator.actions import SlotActions, StartTask, StopTask
from swarmpy.manager.orchestrator.departures import Urgency, find_departure
from swarmpy.manager.orchestrator.lanes import SlotLanes, mark_former_exits, plan_canary_lane, split_slot, stop_retired
from swarmpy.manager.orchestrator.members import MemberGuard
from swarmpy.manager.orchestrator.modes import Slots, desired_states
from swarmpy.manager.orchestrator.outlook import read_slot
from swarmpy.manager.orchestrator.progress import ServiceProgressTracker
from swarmpy.manager.orchestrator.runs import plan_job_slot
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.slot import SlotPlan, is_free, plan_slot
from swarmpy.model.placement.desired_slots import DesiredSlot, DesiredSlotState
from swarmpy.model.states import TaskState
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


@dataclass(frozen=True, slots=True)
class SlotReconcileResult:
    """The result of reconciling one slot.

    `groups` holds the actions. With `waits`, the slot is reconciled again whenever its tasks change. It is also
    reconciled at the wall-clock time `wake_at` and, with `awaits_data`, when a node or a volume claim changes.
    """

    slot_id: SlotId
    groups: tuple[SlotActions, ...] = ()
    waits: bool = False
    wake_at: float = math.inf
    awaits_data: bool = False


def reconcile_slots(
    context: ServiceContext, slots: Slots, progress: ServiceProgressTracker, members: MemberGuard | None = None
) -> Iterator[SlotReconcileResult]:
    """Yield a plan for each existing or desired slot of a service."""
    for slot, desired in desired_states(context, slots).items():
        yield reconcile_slot(context, progress, slot, slots.get(slot, ()), desired, members)


def reconcile_slot(
    context: ServiceContext,
    progress: ServiceProgressTracker | None,
    slot: SlotId,
    tasks: Sequence[Task],
    desired: DesiredSlot,
    members: MemberGuard | None = None,
) -> SlotReconcileResult:
    """Plan one slot, given its tasks oldest first, and report its state to `progress`.

    `members` is set for a service whose replicas each have their own volume. It keeps a replica running while another
    replica is missing.
    """
    is_held = desired.state is DesiredSlotState.HELD
    if context.versions.awaits_first_stage:
        if progress is not None:
            progress.record(context, slot, tasks, SlotPlan() if is_held else None)
        return SlotReconcileResult(slot)
    lanes = split_slot(context.service, tasks)
    if not is_held:
        if progress is not None:
            progress.record(context, slot, tasks, None)
        groups = tuple(vacate_slot(slot, tasks, desired))
        if desired.state is DesiredSlotState.LEFT:
            groups = _leave_slot(context, slot, lanes)
        stops = desired.state is DesiredSlotState.EMPTY and (bool(groups) or any(map(context.nodes.is_stopping, tasks)))
        return SlotReconcileResult(slot, groups, stops, *context.next_ruling(tasks))
    is_new = is_free(lanes.main)
    if not is_new:
        plan = _plan_used_slot(context, lanes.main)
        if members is not None:
            plan = members.guard(slot, lanes.main, plan)
    elif context.versions.desired(slot.iteration):
        plan = _plan_first_task(context, slot, lanes.main)
    else:
        plan = SlotPlan()
    if lanes.canaries or lanes.retired:
        plan = _with_rollout_lanes(context, lanes, plan)
    if len(tasks) > 1 and not context.is_job:
        plan.actions += mark_former_exits(lanes)
    if progress is not None and (
        not is_new or context.stage is not RolloutStage.NONE or context.versions.monitors_new_slots
    ):
        progress.record(context, slot, tasks, plan)
    ruling_at, awaits_data = context.next_ruling(tasks)
    groups = (lanes.to_actions(slot, plan),) if plan.actions else ()
    return SlotReconcileResult(slot, groups, plan.waits, min(plan.wake_at, ruling_at), awaits_data)


def _plan_used_slot(context: ServiceContext, tasks: Sequence[Task]) -> SlotPlan:
    if context.is_job:
        return plan_job_slot(context, tasks)
    newest = tasks[-1]
    is_alone = newest.desired_state is TaskState.RUNNING and [task for task in tasks if task.is_wanted] == [newest]
    if is_alone and find_departure(context, newest).urgency <= Urgency.IN_TURN:
        return SlotPlan()  # most slots are at rest, and need no records
    if kept := _find_exited_kept_task(tasks):
        return _plan_exit_of_kept_task(context, tasks, kept)
    return plan_slot(read_slot(context, tasks))


def _find_exited_kept_task(tasks: Sequence[Task]) -> Task | None:
    """Return the task that had kept the slot when its replacements were stopped, if it has just exited on its own.

    The store's revisions tell the order of these events, since the clocks of the tasks' nodes may differ.
    """
    if not tasks[-1].desired_reason or any(task.is_wanted for task in tasks):
        return None
    last_changed = max(tasks, key=lambda task: task.version)
    return last_changed if last_changed.desired_state <= TaskState.RUNNING else None


def _plan_exit_of_kept_task(context: ServiceContext, tasks: Sequence[Task], kept: Task) -> SlotPlan:
    """Apply the restart policy to `kept`, as if it were the slot's newest task.

    If it gets no restart, the newer tasks are removed. The slot would otherwise still seem to need a replacement.
    """
    plan = plan_slot(read_slot(context, sorted(tasks, key=lambda task: task is kept)))
    if not plan.starts_task:
        reason = f"task {kept.id} kept the slot"
        plan.actions += [StopTask(task.id, reason, TaskState.REMOVE) for task in tasks[tasks.index(kept) + 1 :]]
    return plan


def _plan_first_task(context: ServiceContext, slot: SlotId, tasks: Sequence[Task]) -> SlotPlan:
    """Plan the first task of a free slot. It waits for any recently removed task in that slot to stop."""
    waits = any(context.nodes.is_stopping(task) for task in tasks)
    desired = TaskState.READY if waits else TaskState.RUNNING
    after = tasks[-1].created_at if tasks else 0.0
    return SlotPlan([StartTask(slot, context.versions.desired(slot.iteration), desired, after=after)], waits)


def _with_rollout_lanes(context: ServiceContext, lanes: SlotLanes, main: SlotPlan) -> SlotPlan:
    """Return the plan for a slot's own tasks, combined with those for its canaries and retired tasks."""
    canary = plan_canary_lane(context, lanes.canaries)
    actions = [*main.actions, *canary.actions, *stop_retired(context, lanes.retired)]
    return SlotPlan(actions, main.waits or canary.waits, min(main.wake_at, canary.wake_at))


def _leave_slot(context: ServiceContext, slot: SlotId, lanes: SlotLanes) -> tuple[SlotActions, ...]:
    """Return the actions for a slot that keeps its own task but gets no new one. Its canary moves to another slot."""
    stops = [StopTask(task.id, "its node accepts no new tasks") for task in lanes.canaries if task.is_wanted]
    stops += stop_retired(context, lanes.retired)
    return (SlotActions(slot, frozenset(), tuple(stops)),) if stops else ()


def vacate_slot(slot: SlotId, tasks: Sequence[Task], desired: DesiredSlot) -> Iterator[SlotActions]:
    """Yield the actions for a slot that should have no task.

    Its tasks are stopped, or removed if the slot itself is going away.
    """
    for task in tasks:
        if desired.state is DesiredSlotState.GONE and task.desired_state is not TaskState.REMOVE:
            yield SlotActions(slot, frozenset(), (StopTask(task.id, desired.reason, TaskState.REMOVE),))
        elif desired.state is DesiredSlotState.EMPTY and task.is_wanted:
            yield SlotActions(slot, frozenset(), (StopTask(task.id, desired.reason),))
