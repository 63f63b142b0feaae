"""The services that a stack's latest deploy has removed, and whether its rollback can create them again. Pure.

No one knows whether the earlier versions of the other services need a removed service, so it always returns with them.
That is impossible if another service has taken its place, since a rollback removes nothing:

    before the deploy       after it           a rollback
    web, worker             web                creates worker again
    web, postgres (data)    web, db (data)     is refused, since the volume would have two writers
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from swarmpy.compose.plan import takes_data, without_ports
from swarmpy.errors import precondition
from swarmpy.manager.access.admission import check_spec
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.deploy_records import latest_deploy
from swarmpy.manager.api.restorable import missing_object
from swarmpy.manager.policy.restored_policy import with_rotations_since
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Role
from swarmpy.model.deploys.history import DeployChange, DeployRecord
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.changes.renames import exclusive_mounts, has_same_command, has_same_image, may_be_second_copy


def check_removed_services(view: StoreView, records: Sequence[DeployRecord], *, force: bool) -> dict[str, ServiceSpec]:
    """Return the specs with which a rollback creates the removed services among `records`, by name.

    Raises:
        SwarmError: FAILED_PRECONDITION if a service cannot be created, unless `force` is set; PERMISSION_DENIED.
    """
    specs = {}
    for record in records:
        if record.change is not DeployChange.REMOVED or _reason_to_leave_out(view, record):
            continue
        if not (obstacle := _obstacle(view, record)):
            specs[record.name] = recreated_spec(view, record)
            check_spec(view, specs[record.name], None)
        elif not force:
            raise precondition(
                f"stack {record.stack} was not rolled back: the deploy removed service {record.name}, which cannot be "
                f"created again because {obstacle}. Deploy the earlier Compose file with --prune, or add --force to "
                "roll back without that service, which also discards any changes since the deploy"
            )
    return specs


def reason_to_stay_removed(view: StoreView, record: DeployRecord) -> str:
    """Return why a rollback does not create a removed service again, or an empty string if it does."""
    if reason := _reason_to_leave_out(view, record):
        return reason
    return (obstacle := _obstacle(view, record)) and f"the deploy removed it, and {obstacle}"


def recreated_spec(view: StoreView, record: DeployRecord) -> ServiceSpec:
    """Return a removed service's spec without its before-update command, which would rerun an old migration."""
    assert record.before is not None
    spec = with_rotations_since(view, record.before, record.revision)
    return replace(spec, release=replace(spec.release, before_update=None))


def _reason_to_leave_out(view: StoreView, record: DeployRecord) -> str:
    if view.find(SERVICES, "name", record.name):
        return "it has been created again already"
    if record.before is None or record.before.mode.is_one_off:
        return "the deploy removed it; deploy the earlier Compose file to create it again"
    return ""


def _obstacle(view: StoreView, record: DeployRecord) -> str:
    spec = recreated_spec(view, record)
    if not current_caller().may(Role.DEPLOYER, record.stack):
        return "creating a service needs the deployer role"
    for other in latest_deploy(view, record.stack):
        if (service := view.get(SERVICES, other.id)) is not None and _replaces(service.spec, other, spec):
            return f"{other.name} has taken its place"
    if missing := missing_object(view, spec):
        return f"{missing} was removed"
    if (spec.at_most_one or exclusive_mounts(spec)) and _has_stopping_tasks(view, record.stack):
        return "a removed service that may use its data has not stopped yet"
    return ""


def _replaces(present: ServiceSpec, record: DeployRecord, removed: ServiceSpec) -> bool:
    """Return whether the deploy has given a service the data, the port or the work of a removed service."""
    if record.change is not DeployChange.CREATED:
        has_shared = record.is_undone or (record.before is not None and takes_data(record.before, removed))
        return takes_data(present, removed) and not has_shared
    is_renamed = has_same_image(present, removed) and has_same_command(present, removed)
    has_port = without_ports(present, [port for port in removed.endpoint.ports if port.published]) is not None
    return is_renamed or has_port or takes_data(present, removed) or may_be_second_copy(removed, present)


def _has_stopping_tasks(view: StoreView, stack: str) -> bool:
    owners = {version.service_id for version in view.all(SERVICE_VERSIONS) if version.labels.get(STACK_LABEL) == stack}
    removed = (service_id for service_id in owners if view.get(SERVICES, service_id) is None)
    return any(task.occupies_node for service_id in removed for task in view.find(TASKS, "service_id", service_id))
