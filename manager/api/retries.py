"""Resumption of a paused or partly failed service update when the service is updated again."""

from __future__ import annotations

from typing import Final

import msgspec

from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model import features
from swarmpy.model.release_progress import requested_action
from swarmpy.model.release_status import ReleaseAction
from swarmpy.model.service import Service, UpdateStatus
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import UpdateState

_RESUMED: Final = {
    UpdateState.PAUSED: (UpdateState.UPDATING, "update resumed"),
    UpdateState.ROLLBACK_PAUSED: (UpdateState.ROLLBACK_STARTED, "rollback resumed"),
}


def resume_update(view: StoreView, service: Service, before: ServiceSpec) -> Service:
    """Return a just-updated service with any paused update resumed and its failed slots marked for retry.

    The status changes in the same write, or a polling client would mistake the old pause for its own result. Slots are
    retried only for what may be a deploy: an update of a stack's service, or one that changes nothing.

    An update that the user has paused stays paused.
    """
    if service.update_status.state in _RESUMED and requested_action(service) is not ReleaseAction.PAUSE:
        state, message = _RESUMED[service.update_status.state]
        status = UpdateStatus(state=state, started_at=service.updated_at, message=message)
        service = msgspec.structs.replace(service, update_status=status)
    is_deploy = bool(service.stack) or service.spec == before
    if is_deploy and get_cluster(view).feature_level >= features.RETRIES:
        service = msgspec.structs.replace(service, retry_revision=service.spec_revision)
    return service
