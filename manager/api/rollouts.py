"""API operations on an update in progress: pause, resume, promote and abort.

Each operation stores a request, which the orchestrator carries out. Each error says what the user can do instead.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import invalid, precondition
from swarmpy.manager.access.admission import check_abort
from swarmpy.manager.api.resolve import find_service
from swarmpy.manager.api.restorable import check_restorable
from swarmpy.manager.api.update_effects import resume_update
from swarmpy.manager.policy.update_policy import PAUSED, is_rollback, next_updated_at
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.states import enum_name
from swarmpy.model.workload.rollout_progress import is_update_open, requested_action, rollout_stage
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutRequest, RolloutStage
from swarmpy.model.workload.service import Service


def control_update(ref: str, action_number: int, now_s: float, tx: Transaction) -> Service:
    """Store a `RolloutAction` for a service's update, and return the service.

    Raises:
        SwarmError: FAILED_PRECONDITION if the update's state does not allow the action; INVALID_ARGUMENT, NOT_FOUND.
    """
    action = next((known for known in _OBSTACLES if known == action_number), None)
    if action is None:
        raise invalid(f"unknown action {action_number} for an update: use pause, resume, promote or abort")
    service = find_service(tx, ref)
    is_aborting = requested_action(service) is RolloutAction.ABORT and service.update_status.state not in PAUSED
    if obstacle := "its update is being aborted" if is_aborting else _OBSTACLES[action](service):
        raise precondition(f"cannot {enum_name(action)} service {service.name}: {obstacle}")
    if action is RolloutAction.ABORT:
        check_abort(tx, service)
    if action is RolloutAction.ABORT and service.previous_spec is not None:
        check_restorable(tx, service.previous_spec, f"the stable version of service {service.name}")
    changed = replace(service, release_request=RolloutRequest(spec_version=service.spec_version, action=action))
    if action in (RolloutAction.RESUME, RolloutAction.PROMOTE) and _is_paused(service):
        # A new `updated_at` starts a new rollout, in which earlier failures no longer count.
        changed = replace(changed, updated_at=next_updated_at(service, now_s))
        changed = replace(resume_update(changed, service.spec), retry_revision=tx.revision)
    return tx.update(SERVICES, changed)


def _is_paused(service: Service) -> bool:
    return service.update_status.state in PAUSED or requested_action(service) is RolloutAction.PAUSE


def _has_failed(service: Service) -> bool:
    """Return whether the update was paused by a failure, and not by the user."""
    return service.update_status.state in PAUSED and requested_action(service) is not RolloutAction.PAUSE


def _pause_obstacle(service: Service) -> str:
    if not is_update_open(service):
        return "no update is in progress; to hold the next one after its first task, give it `--update-canary 1`"
    return f"it is already paused ({service.update_status.message})" if _has_failed(service) else ""


def _resume_obstacle(service: Service) -> str:
    if _is_paused(service):
        return ""
    if rollout_stage(service) is RolloutStage.AWAITING_PROMOTION:
        return f"its update is not paused, but waiting for promotion; run `swarmpy service promote {service.name}`"
    return f"its update is not paused; `swarmpy service ps {service.name}` shows its tasks"


def _promote_obstacle(service: Service) -> str:
    stage, name = rollout_stage(service), service.name
    if stage.is_gated and _has_failed(service):
        return f"{service.update_status.message}; run `swarmpy service resume {name}` or `swarmpy service abort {name}`"
    if stage is RolloutStage.AWAITING_PROMOTION:
        return ""
    is_starting = is_update_open(service) and not is_rollback(service) and stage <= RolloutStage.CANARY
    if is_starting and service.spec.release.has_canary:
        return f"its canaries are not ready yet; see `swarmpy service ps {name}`, and try again when they are"
    return "there is no canary to promote; `swarmpy service update --update-canary 1` starts one with a new version"


def _abort_obstacle(service: Service) -> str:
    name = service.name
    if not is_update_open(service):
        return f"no update is in progress; to undo the last one, run `swarmpy service rollback {name}`"
    if is_rollback(service):
        return f"it is already being rolled back; to stop that, run `swarmpy service pause {name}`"
    is_new = rollout_stage(service) is not RolloutStage.NONE and not service.release.stable_version
    if is_new or service.previous_spec is None:
        return f"there is no earlier version to return to; update it, or run `swarmpy service rm {name}`"
    return ""


_OBSTACLES: Final[Mapping[RolloutAction, Callable[[Service], str]]] = {
    RolloutAction.PAUSE: _pause_obstacle,
    RolloutAction.RESUME: _resume_obstacle,
    RolloutAction.PROMOTE: _promote_obstacle,
    RolloutAction.ABORT: _abort_obstacle,
}
