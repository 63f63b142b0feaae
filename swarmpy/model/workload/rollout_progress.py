"""Queries on a service's rollout: its stage, its canaries, and which tasks must get no traffic."""

from __future__ import annotations

import math
from typing import Final

from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import ServiceSpec, UpdateConfig
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.workload.analysis import AnalysisVerdict
from swarmpy.model.workload.hook import HookRun, HookState
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutStage
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.util.units import format_duration

NEW_SERVICE_MONITOR_S: Final = 10.0
"""How long the tasks of a new service must stay up by default.

A server may open its port and crash seconds later, once it has loaded the application.
"""

PREPARE_GRACE_S: Final = 3600.0
"""Extra time for a new task that is being prepared and reports no problem.

Images may be large, and the node times out stalled pulls itself.
"""

STANDBY_S: Final = 30.0
"""How long the old tasks keep running after a blue-green switch."""


def rollout_stage(service: Service) -> RolloutStage:
    """Return the stage of the current version's rollout; NONE until the orchestrator has seen that version."""
    rollout_status = service.release
    return rollout_status.stage if rollout_status.spec_version == service.spec_version else RolloutStage.NONE


def stable_version(service: Service) -> int:
    """Return the version that the staged rollout in progress replaces; 0 for a new service.

    If no staged rollout is in progress, return the current version.
    """
    rollout_status = service.release
    return service.spec_version if rollout_status.stage is RolloutStage.NONE else rollout_status.stable_version


def is_update_open(service: Service) -> bool:
    """Return whether an update or a rollback has been requested and has not ended. A rebalance is neither."""
    state = service.update_status.state
    is_unseen = state is UpdateState.NONE and service.spec_version > 1
    is_open = is_unseen or state.is_paused or state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
    return is_open and not service.moves and not service.spec.mode.kind.is_job


def is_rolling_out(service: Service) -> bool:
    """Return whether an update or a rollback is in progress and not paused.

    An update is not in progress if it only waits for tasks that have no node.
    """
    status = service.update_status
    return is_update_open(service) and not status.state.is_paused and not status.completed_at


def requested_action(service: Service) -> RolloutAction:
    """Return the user's latest instruction for the current version's update."""
    request = service.release_request
    return request.action if request.spec_version == service.spec_version else RolloutAction.NONE


def awaited_action(service: Service) -> RolloutAction:
    """Return the user action that a healthy update is waiting for: RESUME, PROMOTE, or NONE if it needs no action."""
    requested = requested_action(service)
    if requested is RolloutAction.PAUSE:
        return RolloutAction.RESUME if service.update_status.state.is_paused else RolloutAction.NONE
    is_manual = awaits_promotion(service) and not service.spec.release.promote_after_s
    return RolloutAction.PROMOTE if is_manual else RolloutAction.NONE


def awaits_promotion(service: Service) -> bool:
    """Return whether the canaries are ready and wait for a timer or the user, with no other instruction pending."""
    return (
        rollout_stage(service) is RolloutStage.AWAITING_PROMOTION
        and service.update_status.state is UpdateState.UPDATING
        and requested_action(service) in (RolloutAction.NONE, RolloutAction.RESUME)
    )


def awaits_verdict(service: Service) -> bool:
    """Return whether the new version's error rate and latency are being measured, and there is no verdict yet."""
    policy = service.spec.release
    has_traffic = not policy.is_blue_green or bool(policy.canary_weight)
    return policy.has_limits and has_traffic and service.analysis_verdict is AnalysisVerdict.PENDING


def awaits_hook(service: Service) -> bool:
    """Return whether the current version waits for its before-update command.

    This includes the time before the rollout has started, when the command has not been run yet.
    """
    if service.spec.release.before_update is None:
        return False
    if service.release.spec_version == service.spec_version:
        return service.release.stage is RolloutStage.HOOK
    return service.update_status.state is UpdateState.NONE and not service.moves


def failed_hook(service: Service) -> HookRun | None:
    """Return the hook's run if its failure stopped the latest update."""
    run = service.hook_run
    if run is None or run.state is not HookState.FAILED:
        return None
    was_rolled_back = run.spec_version == service.spec_version - 1 and service.previous_spec is None
    return run if was_rolled_back or run.spec_version == service.spec_version else None


def is_canary(service: Service, task: Task) -> bool:
    """Return whether a task runs the current version, and that version has not been promoted."""
    return task.spec_version == service.spec_version and task.spec_version in service.release.unpromoted_versions


def is_retired(service: Service, task: Task) -> bool:
    """Return whether a task is the canary of an abandoned rollout, or was left behind by a blue-green switch."""
    rollout_status, number = service.release, task.spec_version
    is_abandoned = number != service.spec_version and number in rollout_status.unpromoted_versions
    return is_abandoned or number < rollout_status.min_serving_version


def is_withheld(service: Service, task: Task) -> bool:
    """Return whether a task must get none of the service's traffic, even if it is ready.

    That is true for the canaries of an abandoned rollout, for old tasks after a blue-green switch, and for blue-green
    canaries without a weight. It is also true while a deploy tests whether its stack works without this service, before
    pruning it.
    """
    policy = service.spec.release
    is_standby = is_canary(service, task) and policy.is_blue_green and not policy.canary_weight
    return service.is_out_of_traffic or is_retired(service, task) or is_standby


def canary_count(policy: RolloutPolicy, replicas: int) -> int:
    """Return the number of canaries for a service with this many replicas. A share is rounded up."""
    share = math.ceil(round(policy.canary_ratio * replicas, 6))  # 0.07 * 100 is slightly above 7
    return min(replicas, policy.canary_tasks or share)


def promotion_time(service: Service) -> float | None:
    """Return the Unix time at which waiting canaries are due for promotion; None if no timer is running."""
    rollout_status, after_s = service.release, service.spec.release.promote_after_s
    is_running = rollout_stage(service) is RolloutStage.AWAITING_PROMOTION and not rollout_status.paused_at
    return rollout_status.since + after_s if after_s and is_running else None


def is_held_for_verdict(service: Service) -> bool:
    """Return whether the rollout needs a verdict on error rate and latency to advance to its next stage by itself."""
    stage = rollout_stage(service)
    return service.spec.release.has_limits and (stage.has_canaries or stage is RolloutStage.FIRST_BATCH)


def pending_message(service: Service) -> str:
    """Return the reason if the rollout is held up because its error rate and latency analysis failed; otherwise ""."""
    analysis = service.analysis
    if analysis is None or analysis.spec_version != service.spec_version or not is_held_for_verdict(service):
        return ""
    return analysis.message if analysis.verdict is AnalysisVerdict.PENDING else ""


def describe_rollout(service: Service) -> str:
    """Return one line on the stage of the staged rollout in progress; empty if there is none."""
    number, stable, policy = service.spec_version, service.release.stable_version, service.spec.release
    promotion = f"after {format_duration(policy.promote_after_s)}" if policy.promote_after_s else "by hand"
    stage = {
        RolloutStage.NONE: "",
        RolloutStage.HOOK: f"running the before-update command of version {number}",
        RolloutStage.CANARY: f"starting the canaries of version {number} next to version {stable}",
        RolloutStage.AWAITING_PROMOTION: f"the canaries of version {number} are waiting for promotion {promotion}",
        RolloutStage.STANDBY: f"switched to version {number}; version {stable} stays for {format_duration(STANDBY_S)}",
        RolloutStage.FIRST_BATCH: f"comparing the first tasks of version {number} with version {stable}",
        RolloutStage.ROLLING: f"rolling out version {number}",
    }[rollout_stage(service)]
    return f"{stage}; {pending}" if (pending := pending_message(service)) else stage


def first_monitor_s(spec: ServiceSpec) -> float:
    """Return how long the tasks of a new service must stay up for its deploy to succeed."""
    return NEW_SERVICE_MONITOR_S if spec.update.monitor_s == UpdateConfig().monitor_s else spec.update.monitor_s


def prepare_grace_s(service: Service, task: Task) -> float:
    """Return the extra time that a new task gets for its preparation. A deadline set by the user allows none."""
    is_preparing = task.state is TaskState.PREPARING and not task.not_ready_reason
    return PREPARE_GRACE_S if is_preparing and not service.spec.release.deadline_s else 0.0
