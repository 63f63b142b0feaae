"""The stages of a rollout, and what may interrupt any update: a pause, an abort or a failed analysis. Pure.

A staged rollout puts gates in front of the rolling update of `updater.py`. Stages that its policy lacks are skipped:

    HOOK -+-> CANARY -> AWAITING_PROMOTION -+-----------> ROLLING
          |                                 +-> STANDBY --^  ^        (blue-green)
          +-> FIRST_BATCH -----------------------------------+        (limits, but no canary)

The spec is already the new one throughout. What a gate holds back is the version that slots are planned with: until the
promotion that is `stable_version`, so an old task that crashes is restarted as the old version. Here version 8 replaces
7, with a migration, one canary and a promotion after five minutes:

    stage               slots run   canaries   ends when
    HOOK                7           none       the migration has succeeded
    CANARY              7           8          the canary is ready
    AWAITING_PROMOTION  7           8          five minutes have passed, and the verdict allows it
    ROLLING             7, then 8   promoted   all slots run 8, which becomes the stable version

An abort before ROLLING therefore replaces no task: it restores the spec and stops the canary. The hook's result, the
verdict and the user's request each have their own field and writer; this module only reads them. A verdict that is
missing counts as pending, so a timed promotion waits while nothing is judging the rollout.

Slots are always planned against the stored stage. A change of stage is therefore a step of its own: it writes only the
service, and that write triggers the next pass over the slots.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.orchestrator.canaries import CanarySlots
from swarmpy.manager.orchestrator.phase import SlotUpdatePhase
from swarmpy.manager.orchestrator.rollout import RollingUpdateSlots
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.updater import UpdatePlan, plan_update
from swarmpy.manager.policy.update_policy import PAUSED, is_rollback
from swarmpy.model.states import FailureAction, UpdateState
from swarmpy.model.workload.analysis import AnalysisVerdict
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.rollout_progress import (
    STANDBY_S,
    describe_rollout,
    is_retired,
    is_update_open,
    requested_action,
)
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutStage, RolloutStatus
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

MAX_UNPROMOTED_VERSIONS: Final = 10
"""How many never-promoted versions are remembered, so that their canaries get stopped. Older canaries are long gone."""


def plan_start(context: ServiceContext, slots: Sequence[Sequence[Task]]) -> UpdatePlan:
    """Choose the first stage for a version that the orchestrator sees for the first time.

    Args:
        slots: the tasks of each slot that should have a task.
    """
    service, stored = context.service, context.service.release
    rollout_status = replace(
        stored, spec_version=service.spec_version, stage=RolloutStage.NONE, since=0.0, paused_at=0.0
    )
    if stored.stage is RolloutStage.STANDBY and slots and all(_has_standby(context, tasks) for tasks in slots):
        # Every slot still has its task from before the blue-green switch, so one write switches the traffic back.
        rollout_status = replace(
            rollout_status, min_serving_version=0, unpromoted_versions=_plus(stored, stored.spec_version)
        )
        return UpdatePlan(rollout_status=rollout_status, is_over=True)
    if is_rollback(service):
        return UpdatePlan(rollout_status=rollout_status, is_over=True)
    is_new = not stored.stable_version if stored.stage.is_gated else service.spec_version == 1 and not any(slots)
    stable = stored.stable_version if stored.stage.is_gated else context.versions.previous
    rollout_status = replace(rollout_status, stable_version=stable, rollback_reason="")
    # Skip the stages for a return to the stable template, or a change of placement alone: there is nothing to test.
    needs_test = is_new or (stable and context.versions.has_other_template(stable))
    if not needs_test or not context.versions.has_rollout_stages:
        return UpdatePlan(rollout_status=rollout_status, is_over=True)
    # Until the promotion, new tasks run the stable version, so that version must not count as retired.
    if stable:
        unpromoted = tuple(number for number in rollout_status.unpromoted_versions if number != stable)
        min_serving = min(rollout_status.min_serving_version, stable)
        rollout_status = replace(rollout_status, unpromoted_versions=unpromoted, min_serving_version=min_serving)
    if service.spec.release.before_update is not None:
        return _enter(context, rollout_status, RolloutStage.HOOK)
    return _enter(context, rollout_status, _stage_after_hook(service, rollout_status))


def plan_stage(context: ServiceContext, rollout: RollingUpdateSlots, canaries: CanarySlots) -> UpdatePlan:
    """Decide the next step of the service's update, with or without stages."""
    plan = _plan_interruption(context)
    if plan is None:
        if context.stage is RolloutStage.NONE:
            return _plan_rolling(context, rollout)
        if context.stage is RolloutStage.HOOK:
            plan = _plan_hook(context)
        elif context.stage.has_canaries:
            plan = _plan_canaries(context, canaries)
        else:
            plan = _plan_rollout(context, rollout)
    if plan.status == context.service.update_status:
        plan = dataclasses.replace(plan, status=None)
    if plan.status is None or plan.rollout_status is not None or context.stage is RolloutStage.NONE:
        return plan
    return dataclasses.replace(plan, rollout_status=_rollout_status_after(context, plan.status))


def _plan_rolling(context: ServiceContext, rollout: RollingUpdateSlots) -> UpdatePlan:
    """Plan the rolling update.

    A failed update pauses instead of rolling back if the old version never worked and the user did not explicitly ask
    for a rollback.
    """
    service = context.service
    plan = plan_update(service, rollout, context.now)
    fails = plan.status is not None and plan.status.state is UpdateState.ROLLBACK_STARTED and not is_rollback(service)
    if fails and service.spec.update.failure_action is FailureAction.PAUSE and context.proof.has_old_version_failed():
        as_written = replace(service, spec=replace(service.spec, omitted=None))
        return plan_update(as_written, rollout, context.now)
    return plan


def _plan_interruption(context: ServiceContext) -> UpdatePlan | None:
    """Handle an abort, a failed analysis, a pause, or the end of a pause; None if there is none of these."""
    service, rollout_status, status = context.service, context.service.release, context.service.update_status
    action = requested_action(service) if is_update_open(service) else RolloutAction.NONE
    if action is RolloutAction.ABORT:
        return _roll_back(context, "aborted by request", Reason.NONE)
    is_judged = context.stage is not RolloutStage.NONE and service.spec.release.has_limits and not status.completed_at
    if is_judged and service.analysis is not None and service.analysis_verdict is AnalysisVerdict.FAILED:
        return _roll_back(context, service.analysis.message, Reason.ANALYSIS_FAILED)
    if action is RolloutAction.PAUSE:
        state, name = (
            (UpdateState.ROLLBACK_PAUSED, "rollback") if is_rollback(service) else (UpdateState.PAUSED, "update")
        )
        paused = replace(status, state=state, started_at=service.updated_at, message=f"{name} paused by request")
        return UpdatePlan(status=paused, is_over=True)
    if context.stage is RolloutStage.NONE:
        return None
    if context.versions.is_paused:
        return UpdatePlan(is_over=True)
    if rollout_status.paused_at:
        since = rollout_status.since + max(0.0, context.now - rollout_status.paused_at)
        return UpdatePlan(rollout_status=replace(rollout_status, since=since, paused_at=0.0), is_over=True)
    return None


def _plan_hook(context: ServiceContext) -> UpdatePlan:
    service = context.service
    if service.spec.release.before_update is None or service.hook_state is HookState.SUCCEEDED:
        return _enter(context, service.release, _stage_after_hook(service, service.release))
    if service.hook_run is not None and service.hook_state is HookState.FAILED:
        return _roll_back(context, service.hook_run.message, Reason.HOOK_FAILED)
    return UpdatePlan(status=_in_progress(service), is_over=True)


def _plan_canaries(context: ServiceContext, canaries: CanarySlots) -> UpdatePlan:
    """Keep the policy's number of canaries, and promote them when they are ready and approved."""
    service, policy = context.service, context.service.spec.release
    if not policy.has_canary:
        return _promote(context)
    if failure := canaries.failure(service, context.now):
        # A failed canary is never promoted, so the failure action `continue` is treated as `pause`.
        rolls_back = service.update_policy.failure_action is FailureAction.ROLLBACK
        reason = Reason.CANARY_FAILED
        return _roll_back(context, failure, reason) if rolls_back else _pause(service, failure, reason)
    start, stop = canaries.resize(service)
    if start or stop or not canaries.are_ready:
        # Promotion waits until all canaries are ready, including canaries that were added or replaced later.
        status = _in_progress(replace(service, release=replace(service.release, stage=RolloutStage.CANARY)))
        wake_at = canaries.next_deadline(service)
        return UpdatePlan(status=status, wake_at=wake_at, start_canaries=tuple(start), stop_canaries=tuple(stop))
    if context.stage is RolloutStage.CANARY:
        return _enter(context, service.release, RolloutStage.AWAITING_PROMOTION)
    if requested_action(service) is RolloutAction.PROMOTE:
        return _promote(context)
    due_at = context.stage_end(policy.promote_after_s) if policy.promote_after_s else None
    if due_at is None or context.now < due_at:
        return UpdatePlan(status=_in_progress(service), wake_at=due_at)
    if len(canaries) and _awaits_verdict(service):
        return UpdatePlan(status=_in_progress(service))
    return _promote(context)


def _promote(context: ServiceContext) -> UpdatePlan:
    """Approve the current version. For blue-green, this one write switches all endpoints."""
    service = context.service
    unpromoted = tuple(number for number in service.release.unpromoted_versions if number != service.spec_version)
    rollout_status = replace(service.release, unpromoted_versions=unpromoted)
    if service.spec.release.is_blue_green:
        return _enter(context, replace(rollout_status, min_serving_version=service.spec_version), RolloutStage.STANDBY)
    return _enter(context, rollout_status, RolloutStage.ROLLING)


def _plan_rollout(context: ServiceContext, rollout: RollingUpdateSlots) -> UpdatePlan:
    """Run the rolling update, but hold it back in the stages STANDBY and FIRST_BATCH."""
    service = context.service
    plan = plan_update(service, rollout, context.now)
    status = plan.status or service.update_status
    if plan.retry or status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_STARTED):
        return plan
    if context.stage is RolloutStage.ROLLING:
        if status.state is UpdateState.UPDATING:
            status = replace(status, message=describe_rollout(service))
        return dataclasses.replace(plan, status=status)
    if context.stage is RolloutStage.STANDBY:
        end_at = context.stage_end(STANDBY_S)
        if context.now < end_at:
            return UpdatePlan(plan.switch, _in_progress(service), min(end_at, plan.wake_at or end_at))
    elif _awaits_verdict(service):
        switch = _first_batch(service, rollout, plan.switch)
        if switch or plan.wake_at is not None or rollout.slots(SlotUpdatePhase.DONE):  # otherwise no task can be judged
            return UpdatePlan(switch, _in_progress(service), plan.wake_at)
    return _enter(context, service.release, RolloutStage.ROLLING)


def _first_batch(service: Service, rollout: RollingUpdateSlots, switch: Sequence[SlotId]) -> tuple[SlotId, ...]:
    """Return the slots to update now, such that no more than one batch is updated in total.

    The batch is at most half of the slots, so that old tasks remain to compare the new tasks with.
    """
    half = max(1, rollout.total // 2)
    size = min(service.spec.update.parallelism or half, half)
    begun = (SlotUpdatePhase.SWITCHING, SlotUpdatePhase.DONE, SlotUpdatePhase.FAILED)
    idle = rollout.slots(SlotUpdatePhase.IDLE)
    capacity = max(0, size - len(idle) - sum(len(rollout.slots(phase)) for phase in begun))
    return (*sorted(idle), *[slot for slot in switch if slot not in idle][:capacity])


def _stage_after_hook(service: Service, rollout_status: RolloutStatus) -> RolloutStage:
    policy = service.spec.release
    if rollout_status.stable_version and policy.has_canary:
        return RolloutStage.CANARY
    return RolloutStage.FIRST_BATCH if rollout_status.stable_version and policy.has_limits else RolloutStage.ROLLING


def _enter(context: ServiceContext, rollout_status: RolloutStatus, stage: RolloutStage) -> UpdatePlan:
    service = context.service
    if stage is RolloutStage.CANARY:
        rollout_status = replace(rollout_status, unpromoted_versions=_plus(rollout_status, service.spec_version))
    rollout_status = replace(rollout_status, stage=stage, since=context.now)
    return UpdatePlan(
        status=_in_progress(replace(service, release=rollout_status)), rollout_status=rollout_status, is_over=True
    )


def _rollout_status_after(context: ServiceContext, status: UpdateStatus) -> RolloutStatus | None:
    """Return the `RolloutStatus` to store together with a new update status; None if it stays the same."""
    rollout_status = context.service.release
    if status.state in PAUSED and not rollout_status.paused_at:
        return replace(rollout_status, paused_at=context.now)
    if status.state is UpdateState.ROLLBACK_STARTED:
        return replace(rollout_status, rollback_reason=status.message)
    if status.state in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED):
        return replace(rollout_status, stage=RolloutStage.NONE, stable_version=rollout_status.spec_version, since=0.0)
    return None


def _roll_back(context: ServiceContext, reason: str, failure: Reason) -> UpdatePlan:
    """Restore the stable spec, or pause if there is none."""
    service = context.service
    is_new = context.stage is not RolloutStage.NONE and not service.release.stable_version
    if is_new or not context.versions.previous:
        return _pause(service, reason, failure)
    message = f"update rolled back: {reason}"
    status = UpdateStatus(state=UpdateState.ROLLBACK_STARTED, started_at=service.updated_at, message=message)
    rollout_status = None if context.stage is RolloutStage.NONE else replace(service.release, rollback_reason=reason)
    return UpdatePlan(status=status, rollout_status=rollout_status, is_over=True, failure=failure)


def _pause(service: Service, reason: str, failure: Reason) -> UpdatePlan:
    status = UpdateStatus(state=UpdateState.PAUSED, started_at=service.updated_at, message=f"update paused: {reason}")
    return UpdatePlan(status=status, is_over=True, failure=failure)


def _in_progress(service: Service) -> UpdateStatus:
    return UpdateStatus(state=UpdateState.UPDATING, started_at=service.updated_at, message=describe_rollout(service))


def _awaits_verdict(service: Service) -> bool:
    return service.spec.release.has_limits and not service.analysis_verdict.allows_rollout


def _has_standby(context: ServiceContext, tasks: Sequence[Task]) -> bool:
    """Return whether a slot has a ready task from before the blue-green switch that matches the current template."""
    service = context.service
    return any(
        task.is_endpoint
        and is_retired(service, task)
        and task.spec_version not in service.release.unpromoted_versions
        and not context.nodes.is_lost(task)
        and not context.versions.is_outdated(task)
        for task in tasks
    )


def _plus(rollout_status: RolloutStatus, number: int) -> tuple[int, ...]:
    """Return the rollout's unpromoted versions with `number` added, dropping the oldest beyond the limit."""
    return (*rollout_status.unpromoted_versions, number)[-MAX_UNPROMOTED_VERSIONS:]
