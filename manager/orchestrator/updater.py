"""Rolling updates: choosing the next slots to switch, pausing on failure, and detecting completion. Pure.

An update has no cursor, timer or running coroutine. On each pass, every slot's phase is derived from its stored tasks
(`phase.py`), and `plan_update` derives the next step from those phases. A new leader thus continues at any point, and a
scale or a lost node in the middle needs no special case. Here are three replicas, with a parallelism of 1, a delay of
10 s and a monitor period of 5 s:

    time  slot 1     slot 2     slot 3     plan
     0    OUTDATED   OUTDATED   OUTDATED   switch slot 1
     1    SWITCHING  OUTDATED   OUTDATED   nothing: the parallelism is used up; wake at the progress deadline
     4    DONE       OUTDATED   OUTDATED   nothing: the delay counts against the parallelism too; wake at 14
    14    DONE       OUTDATED   OUTDATED   switch slot 2
    28    DONE       DONE       OUTDATED   switch slot 3
    32    DONE       DONE       DONE       wake at 37, when the last task has been monitored
    37    DONE       DONE       DONE       completed

Had the new task of slot 2 been judged bad (`judge.py`), or missed the deadline, one of three slots would have
failed. If that is above the policy's failure ratio, the plan pauses the update or asks for a rollback, which is this
same procedure with the previous spec and the rollback policy.

The handover of the last old task, and the completion, also wait for the new version to prove itself (`proof.py`).

An outdated slot in which nothing runs (IDLE) is switched at once, since that interrupts nothing. Of the others, those
that are already disturbed go first, so that the update does not take a healthy replica down beside a broken one.

The stored status belongs to the current spec only while its `started_at` equals the service's `updated_at`. Any further
update by the user therefore starts a new rollout, even if the last one had paused.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from heapq import nsmallest

import msgspec

from swarmpy.manager.orchestrator.outlook import read_slot
from swarmpy.manager.orchestrator.phase import SlotUpdatePhase
from swarmpy.manager.orchestrator.rollout import RollingUpdateSlots
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.slot import SlotPlan
from swarmpy.manager.orchestrator.successors import plan_replacement
from swarmpy.manager.policy.update_policy import (
    IN_PROGRESS,
    PAUSED,
    active_policy,
    format_deadline,
    is_rollback,
    progress_deadline_s,
)
from swarmpy.model.states import FailureAction, TaskState, UpdateState
from swarmpy.model.workload.rollout_status import RolloutStatus
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


@dataclass(frozen=True, slots=True)
class UpdatePlan:
    """The next step of a rolling update.

    It has the slots to update now, any new status, the wall-clock time of the next check, and whether the update is
    done. A rollout may also change its own status, and start or stop canaries in some slots. `failure` is set if the
    update is paused or rolled back because the version is bad. `cause` is then the status message without its
    Docker-style prefix. The slots in `retry` have missed the deadline, and get a second try on another node.
    """

    switch: tuple[SlotId, ...] = ()
    status: UpdateStatus | None = None
    wake_at: float | None = None
    is_over: bool = False
    rollout_status: RolloutStatus | None = None
    start_canaries: tuple[SlotId, ...] = ()
    stop_canaries: tuple[SlotId, ...] = ()
    failure: Reason = Reason.NONE
    cause: str = ""
    retry: tuple[SlotId, ...] = ()


def plan_update(service: Service, rollout: RollingUpdateSlots, now: float) -> UpdatePlan:
    """Decide the next step of the update of `service`; `now` is in wall seconds."""
    stored = service.update_status
    is_current = stored.started_at == service.updated_at
    if is_current and stored.state in PAUSED:
        return UpdatePlan(is_over=True)
    outdated = rollout.slots(SlotUpdatePhase.IDLE) or rollout.slots(SlotUpdatePhase.OUTDATED)
    # A new template that replaces no task must still be marked completed, because clients may be waiting for that.
    is_unreported = stored.state is UpdateState.NONE and (service.spec_version > 1 or bool(service.moves))
    waiting = rollout.slots(SlotUpdatePhase.WAITING)
    is_waking = service.scales_to_zero and bool(rollout.slots(SlotUpdatePhase.SWITCHING))
    if not outdated and stored.state not in IN_PROGRESS and not (is_unreported and (waiting or is_waking)):
        return UpdatePlan(status=_completed_status(service, rollout, now) if is_unreported else None, is_over=True)
    status = UpdateStatus(
        state=UpdateState.ROLLBACK_STARTED if is_rollback(service) else UpdateState.UPDATING,
        started_at=service.updated_at,
        message=f"{_operation_name(service)} in progress",
    )
    if is_current and stored.state is UpdateState.ROLLBACK_STARTED:
        status = msgspec.structs.replace(stored, completed_at=0.0)  # keep the message, which gives the rollback's cause
    overdue = _overdue_slots(service, rollout, now)
    if is_current and stored.completed_at and not outdated:
        return _wait_for_nodes(service, rollout, overdue, now)
    reason, pause, cause = _reason_to_pause(service, rollout, overdue)
    if reason and not rollout.slots(SlotUpdatePhase.FAILED) and all(rollout.status(slot).may_retry for slot in overdue):
        return UpdatePlan(retry=tuple(sorted(overdue)), wake_at=now + progress_deadline_s(service))
    if reason:
        if active_policy(service).failure_action is FailureAction.ROLLBACK and not service.moves:
            state = UpdateState.ROLLBACK_STARTED
        else:
            state = UpdateState.ROLLBACK_PAUSED if is_rollback(service) else UpdateState.PAUSED
        paused = with_note(msgspec.structs.replace(status, state=state, message=pause), status.note)
        return UpdatePlan(status=paused, is_over=True, failure=Reason.NONE if service.moves else reason, cause=cause)
    if outdated or rollout.slots(SlotUpdatePhase.SWITCHING) - overdue:
        switch, wake_at = _next_slots(service, rollout, overdue, now)
        return UpdatePlan(switch, None if status == stored else status, wake_at)
    end_at = rollout.monitored_until(active_policy(service).monitor_s)
    if now < end_at:
        return UpdatePlan(status=None if status == stored else status, wake_at=end_at)
    if waiting and rollout.slots(SlotUpdatePhase.DONE):
        status = msgspec.structs.replace(status, completed_at=now)
    if waiting:
        return UpdatePlan(status=None if status == stored else status)
    return UpdatePlan(status=_completed_status(service, rollout, now), is_over=True)


def _wait_for_nodes(service: Service, rollout: RollingUpdateSlots, overdue: set[SlotId], now: float) -> UpdatePlan:
    """Plan an update that only waits for nodes for its remaining tasks. Task failures no longer fail the update."""
    switching = rollout.slots(SlotUpdatePhase.SWITCHING) - overdue
    if switching or rollout.slots(SlotUpdatePhase.WAITING):
        deadline_s = progress_deadline_s(service)
        return UpdatePlan(wake_at=min((rollout.since(slot) + deadline_s for slot in switching), default=None))
    return UpdatePlan(status=_completed_status(service, rollout, now), is_over=True)


def _completed_status(service: Service, rollout: RollingUpdateSlots, now: float) -> UpdateStatus:
    failed = len(rollout.slots(SlotUpdatePhase.FAILED)) + len(rollout.slots(SlotUpdatePhase.SWITCHING))
    done = f"{_operation_name(service)} completed"
    status = UpdateStatus(
        state=UpdateState.ROLLBACK_COMPLETED if is_rollback(service) else UpdateState.COMPLETED,
        started_at=service.updated_at,
        completed_at=now,
        message=f"{done}, {failed} of {rollout.total} tasks failed" if failed else done,
    )
    stored = service.update_status
    return with_note(status, stored.note if stored.started_at == service.updated_at else "")


def with_note(status: UpdateStatus, note: str) -> UpdateStatus:
    """Return a status with `note`, if there is one, added to its message."""
    return msgspec.structs.replace(status, message=f"{status.message}; {note}", note=note) if note else status


def _operation_name(service: Service) -> str:
    if service.moves:
        return "rebalance"
    return "rollback" if is_rollback(service) else "update"


def _overdue_slots(service: Service, rollout: RollingUpdateSlots, now: float) -> set[SlotId]:
    deadline_s = progress_deadline_s(service)
    return {slot for slot in rollout.slots(SlotUpdatePhase.SWITCHING) if rollout.since(slot) + deadline_s <= now}


def _reason_to_pause(service: Service, rollout: RollingUpdateSlots, overdue: set[SlotId]) -> tuple[Reason, str, str]:
    """Return the reason code, the status message and the cause for pausing or rolling back the update.

    The reason code is NONE if the update continues.
    """
    config = active_policy(service)
    failed = rollout.slots(SlotUpdatePhase.FAILED)
    failures = len(failed) + len(overdue)
    if not failures or config.failure_action is FailureAction.CONTINUE:
        return Reason.NONE, "", ""
    if failures / rollout.total <= config.max_failure_ratio:
        return Reason.NONE, "", ""
    # A rebalance has no spec to roll back to; tasks that have not moved yet stay where they are.
    rolls_back = config.failure_action is FailureAction.ROLLBACK and not service.moves
    summary = f"{_operation_name(service)} {'rolled back' if rolls_back else 'paused'}"
    slot = min(failed, key=lambda slot: (rollout.settled_at[slot], slot)) if failed else min(overdue)
    first, lateness = rollout.status(slot), "" if failed else f" was not ready within {format_deadline(service)}"
    details = "".join((lateness, first.note and f": {first.note}", first.hint and f"; {first.hint}"))
    preamble = f"{summary} due to failure or early termination of" if failed else f"{summary}:"
    message, cause = f"{preamble} task {first.task_id}{details}", f"task {slot}{details or ' has failed'}"
    return first.reason or Reason.NOT_READY_IN_TIME, message, cause


def _next_slots(
    service: Service, rollout: RollingUpdateSlots, overdue: set[SlotId], now: float
) -> tuple[tuple[SlotId, ...], float | None]:
    """Return the slots to update now, and the wall-clock time at which to recheck if no event arrives first."""
    config = active_policy(service)
    deadline_s = progress_deadline_s(service)
    wakes = [rollout.since(slot) + deadline_s for slot in rollout.slots(SlotUpdatePhase.SWITCHING) - overdue]
    outdated = rollout.slots(SlotUpdatePhase.OUTDATED)
    idle = rollout.slots(SlotUpdatePhase.IDLE)
    capacity = len(outdated)
    if config.parallelism:
        delayed: list[float] = []
        if config.delay_s > 0:
            ends = (at + config.delay_s for at in rollout.settled_at.values())
            delayed = [end for end in ends if end > now]
        switching = rollout.slots(SlotUpdatePhase.SWITCHING) - overdue
        busy = sum(not rollout.status(slot).needs_space for slot in switching) + len(delayed) + len(idle)
        capacity = max(0, config.parallelism - busy)
        if delayed and len(outdated) > capacity:
            wakes.append(min(delayed))
    # First update the slots that are already down or have two tasks, as after an interrupted update.
    chosen = nsmallest(
        capacity, outdated, key=lambda slot: (rollout.status(slot).is_kept, rollout.status(slot).is_undisturbed, slot)
    )
    switch = (*sorted(idle), *chosen)
    wake_at = min(wakes, default=math.inf)
    return switch, None if wake_at == math.inf else wake_at


def switch_slot(context: ServiceContext, tasks: Sequence[Task]) -> SlotPlan:
    """Update an outdated slot to the current service version, given its tasks oldest first.

    stop-first: the new task is prepared while the old one serves, and starts once the old one has stopped.
    start-first: the old task serves until the new one has proved healthy.
    """
    plan = SlotPlan()
    holders = context.nodes.live_tasks(tasks)
    # If two tasks are serving, keep the older task. The newer task is not trusted yet, or the older task would already
    # have been stopped. But do not prefer an older task that is leaving its node, since this pass may be stopping it.
    running = [task for task in holders if task.state is TaskState.RUNNING]
    serving = sorted((task for task in running if task.is_endpoint), key=context.nodes.is_leaving)
    kept = next(iter(serving), running[-1] if running else None)
    for task in reversed(holders):
        if task is not kept:
            plan.stop(task, context.versions.replacement_reason(task, context.service.spec_version))
    must_wait = read_slot(context, tasks).is_occupied if kept is None else context.versions.is_stop_first(kept)
    plan.start(plan_replacement(context, tasks[-1]), awaits_predecessor=must_wait)
    return plan


def retry_slot(context: ServiceContext, tasks: Sequence[Task]) -> SlotPlan:
    """Replace a slot's new task, which has missed the deadline. That counts as a failed start, so it happens once."""
    plan, head = SlotPlan(), tasks[-1]
    older = context.nodes.live_tasks(tasks[:-1])
    if head.is_wanted and older:
        reason = f"not ready within {format_deadline(context.service)}"
        plan.stop(head, ": ".join(filter(None, (reason, head.readiness_problem))))
        successor = replace(plan_replacement(context, head), restarts=head.restarts + 1)
        plan.start(successor, awaits_predecessor=any(map(context.versions.is_stop_first, older)))
    return plan
