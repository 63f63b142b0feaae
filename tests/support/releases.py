"""Services in the middle of a release, for tests of what users are shown."""

from msgspec.structs import replace

from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.states import UpdateState
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutRequest, RolloutStage, RolloutStatus
from swarmpy.model.workload.service import UpdateStatus


def with_canary(service, stage=RolloutStage.AWAITING_PROMOTION, *, since=1.0, **policy):
    """Return the service at version 2, whose canaries run next to version 1."""
    return replace(
        service,
        spec=replace(service.spec, release=RolloutPolicy(**policy or {"canary_tasks": 1})),
        previous_spec=service.spec,
        spec_version=2,
        update_status=UpdateStatus(UpdateState.UPDATING, service.updated_at, message="update in progress"),
        release=RolloutStatus(2, stage, stable_version=1, since=since, unpromoted_versions=(2,)),
    )


def with_request(service, action):
    return replace(service, release_request=RolloutRequest(service.spec_version, action))


def paused_by_hand(service):
    status = replace(service.update_status, state=UpdateState.PAUSED, message="update paused by the user")
    return replace(with_request(service, RolloutAction.PAUSE), update_status=status)


def rolled_back(service, reason):
    """Return a service from `with_canary` after the managers have restored version 1, as version 3."""
    return replace(
        service,
        spec=service.previous_spec,
        previous_spec=None,
        spec_version=3,
        update_status=UpdateStatus(UpdateState.ROLLBACK_COMPLETED, service.updated_at, message="rollback completed"),
        release=RolloutStatus(3, stable_version=1, rollback_reason=reason),
    )
