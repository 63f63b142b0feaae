"""API operations on services: create, update, roll back, remove and list."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.clock import Clock
from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, precondition
from swarmpy.ids import RandomBytes, new_id
from swarmpy.manager.access.admission import check_spec, confine_rollback, confine_rollback_target, confine_spec
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.api.backup_checks import check_backups
from swarmpy.manager.api.cluster import require_spec_features
from swarmpy.manager.api.credentials import (
    check_credentials,
    inherited_credentials,
    stored_credentials,
    update_credentials,
)
from swarmpy.manager.api.deploy_records import amend_deploy_record, forget_service, record_deploy
from swarmpy.manager.api.paging import ResultPage, name_filter, read_page
from swarmpy.manager.api.payloads import pin_payloads, unpin_payloads
from swarmpy.manager.api.preconditions import check_version
from swarmpy.manager.api.release_checks import (
    check_canary_endpoints,
    promotion_warnings,
    rollback_warnings,
    update_warnings,
)
from swarmpy.manager.api.releases import control_update
from swarmpy.manager.api.rename_checks import check_renames
from swarmpy.manager.api.resolve import find_service
from swarmpy.manager.api.restorable import check_undo_has_effect
from swarmpy.manager.api.routes import check_routes
from swarmpy.manager.api.secret_variables import check_variables
from swarmpy.manager.api.service_checks import check_feature_level, check_ports, resolve_networks, service_warnings
from swarmpy.manager.api.update_effects import resume_update, update_job_runs
from swarmpy.manager.images.limits import check_image_exists
from swarmpy.manager.policy.autoscaling import carry_over_replicas
from swarmpy.manager.policy.history import (
    amend_history,
    archive_version,
    earlier_versions,
    inherited_source,
    version_origin,
)
from swarmpy.manager.policy.rebalance import RebalancePlan, rebalance_blocker, start_rebalance
from swarmpy.manager.policy.restored_policy import undo_warnings
from swarmpy.manager.policy.task_template import find_matching_version
from swarmpy.manager.policy.update_policy import rollback_target, storable_spec, with_cluster_defaults
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NODES, SERVICE_HISTORY, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.manager.volumes.transitions import give_up_missing_data
from swarmpy.model import features
from swarmpy.model.failures import count_restarts
from swarmpy.model.helper_services import helped_name, is_helper
from swarmpy.model.hook import HookState, is_hook_job
from swarmpy.model.restrictions import keep_restrictions
from swarmpy.model.route_claims import RouteClaims, without_conflicting_routes
from swarmpy.model.service import RegistryAuth, Service, ServiceVersion, SourceRevision, UpdateStatus, version_id
from swarmpy.model.spec import STACK_LABEL, ServiceSpec
from swarmpy.model.states import UpdateState
from swarmpy.model.task_counts import count_tasks
from swarmpy.model.template import target_ports
from swarmpy.model.validate import validate_service


class ServicesApi:
    """Creates, reads, updates and removes services."""

    def __init__(self, store: ApiStore, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes

    def version(self, service: Service) -> ServiceVersion:
        """Return the current version of a service, which is the template for its next task."""
        found = self._store.view().get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
        assert found is not None, "each service has its version"
        return found

    async def create(
        self,
        spec: ServiceSpec,
        request_id: str,
        auth: RegistryAuth | None = None,
        deploy_id: str = "",
        *,
        take_routes: bool = False,
        source: SourceRevision | None = None,
    ) -> tuple[Service, list[str]]:
        """Store a new service; return it with any warnings.

        Args:
            auth: registry credentials for pulling its image.
            take_routes: remove conflicting routes from the other services of its stack, instead of refusing them.
            source: the Git commit to show in the history.

        Raises:
            SwarmError: INVALID_ARGUMENT listing every problem in the spec; ALREADY_EXISTS for its name, a port or
                a route.
        """
        _validate(spec)
        now_s = self._clock.now()
        service_id = new_id(self._random_bytes)
        warnings: list[str] = []

        def change(tx: Transaction) -> Service:
            check_spec(tx, spec, None)
            check_image_exists(tx, spec.task.container.image)
            _check_name(tx, spec)
            warnings[:] = [*update_warnings(None, spec), *check_backups(tx, None, spec, deploy_id)]
            check_ports(tx, spec, service_id)
            check_renames(tx, spec, None, deploy_id, now_s)
            check_credentials(tx, spec, auth)
            require_spec_features(get_cluster(tx), spec)
            if take_routes:
                _release_routes(tx, spec, deploy_id, now_s)
            check_routes(tx, spec, service_id, now_s)
            wanted = confine_spec(tx, pin_payloads(tx, resolve_networks(tx, storable_spec(tx, spec))), None)
            warnings.extend(check_variables(tx, None, wanted, deploy_id))
            tx.create(SERVICE_VERSIONS, _new_version(service_id, 1, wanted, auth, now_s))
            service = Service(id=service_id, spec=wanted, created_at=now_s, updated_at=now_s, spec_revision=tx.revision)
            service = msgspec.structs.replace(service, origin=version_origin(tx, current_caller().user, source=source))
            record_deploy(tx, deploy_id, None, service, now_s)
            return tx.create(SERVICES, update_job_runs(tx, with_cluster_defaults(tx, service)))

        service = await self._store.update(change, request_id=request_id)
        return service, [*warnings, *service_warnings(self._store.view(), spec)]

    async def update(
        self,
        service_id: str,
        version: int,
        spec: ServiceSpec | None,
        request_id: str,
        auth: RegistryAuth | None = None,
        deploy_id: str = "",
        *,
        take_routes: bool = False,
        source: SourceRevision | None = None,
    ) -> tuple[Service, list[str]]:
        """Replace a service's spec, or roll back to the previous one if `spec` is None.

        Args:
            version: the service version that the change is based on.
            auth: registry credentials; None keeps the earlier ones for the image's registry. Changing only these does
                not replace running tasks.
            take_routes, source: as in `create`.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if the spec changed since `version`, INVALID_ARGUMENT, NOT_FOUND.
        """
        if spec is not None:
            _refuse_helper(spec.name)
            _validate(spec)
        now_s = self._clock.now()
        warnings: list[str] = []

        def change(tx: Transaction) -> Service:
            service = find_service(tx, service_id)
            check_version(f"service {service.name}", version, service.spec_revision)
            if spec is None:
                previous = _previous_spec(tx, service)
                warnings[:] = [*undo_warnings(tx, service.spec, previous), *rollback_warnings(service, previous)]
                restored = restore_spec(tx, service, previous, now_s, auth=auth)
                amend_deploy_record(tx, service, restored.spec)
                return restored
            # A job may have been left out of a rotation.
            wanted = storable_spec(tx, unpin_payloads(spec) if spec.mode.kind.is_job else spec)
            check_spec(tx, wanted, service)
            check_credentials(tx, wanted, auth)
            require_spec_features(get_cluster(tx), wanted)
            resolved = confine_spec(tx, pin_payloads(tx, resolve_networks(tx, wanted)), service)
            warnings[:] = _check_update(tx, service, resolved, deploy_id, now_s)
            if take_routes:
                _release_routes(tx, resolved, deploy_id, now_s)
            replaced = _replace_spec(tx, service, resolved, auth, now_s, source=source)
            if deploy_id:
                record_deploy(tx, deploy_id, service, replaced, now_s)
            else:
                amend_deploy_record(tx, service, replaced.spec)
            if wanted.mode.kind.is_job:
                return replaced
            return tx.update(SERVICES, resume_update(tx, replaced, service.spec))

        service = await self._store.update(change, request_id=request_id)
        return service, [*warnings, *service_warnings(self._store.view(), service.spec)]

    async def restart(self, ref: str, request_id: str) -> tuple[Service, list[str]]:
        """Replace all tasks of a service, or run a job again, as a forced update does."""
        now_s = self._clock.now()

        def change(tx: Transaction) -> Service:
            service = find_service(tx, ref)
            spec = pin_payloads(tx, unpin_payloads(service.spec)) if service.spec.mode.kind.is_job else service.spec
            task = msgspec.structs.replace(spec.task, force_update=spec.task.force_update + 1)
            return _replace_spec(tx, service, msgspec.structs.replace(spec, task=task), None, now_s)

        service = await self._store.update(change, request_id=request_id)
        return service, [*promotion_warnings(service), *service_warnings(self._store.view(), service.spec)]

    async def control_update(self, ref: str, action: int, request_id: str) -> Service:
        """Request a `ReleaseAction` for the service's update; see `releases.control_update`."""
        return await self._store.update(partial(control_update, ref, action, self._clock.now()), request_id=request_id)

    async def rebalance(self, ref: str, plan: Callable[[Service], RebalancePlan], request_id: str) -> Service:
        """Start moving tasks to spread them more evenly. The returned service lists the moves.

        Args:
            plan: computes the moves for a service.

        Raises:
            SwarmError: FAILED_PRECONDITION during an update or another rebalance, NOT_FOUND.
        """
        now_s = self._clock.now()

        def change(tx: Transaction) -> Service:
            service = find_service(tx, ref)
            check_feature_level(tx, "task rebalancing", features.MOVES)
            if problem := rebalance_blocker(service):
                raise precondition(f"service {service.name}: {problem}: try again later")
            moves = plan(service).moves
            return start_rebalance(tx, service, moves, now_s) if moves else service

        return await self._store.update(change, request_id=request_id)

    async def update_to_latest_payload(self, service_id: str, object_id: str, request_id: str) -> bool:
        """Update a service to the newest version of a secret or config; return whether that changed it.

        Raises:
            SwarmError: the service cannot be updated.
        """
        now_s = self._clock.now()

        def change(tx: Transaction) -> bool:
            service = tx.get(SERVICES, service_id)
            if service is None:
                return False
            wanted = pin_payloads(tx, unpin_payloads(service.spec, object_id))
            if wanted != service.spec:
                _replace_spec(tx, service, confine_spec(tx, wanted, service), None, now_s)
            return wanted != service.spec

        return await self._store.update(change, request_id=request_id)

    async def remove(
        self, ref: str, request_id: str, deploy_id: str = "", *, gives_up_missing_data: bool = False
    ) -> str:
        """Remove a service, which stops its tasks, and return its id. Raises NOT_FOUND if there is none."""
        now_s = self._clock.now()

        def change(tx: Transaction) -> str:
            service = find_service(tx, ref)
            if gives_up_missing_data:
                give_up_missing_data(tx, service)
            tx.delete(SERVICES, service.id)
            for helper in [one for one in tx.all(SERVICES) if helped_name(one.name) == service.name]:
                tx.delete(SERVICES, helper.id)
            for entry in earlier_versions(tx, service.id):
                tx.delete(SERVICE_HISTORY, entry.id)
            if deploy_id:
                record_deploy(tx, deploy_id, service, None, now_s)
            elif not is_helper(service.name):
                forget_service(tx, service)
            return service.id

        return await self._store.update(change, request_id=request_id)

    def get(self, ref: str) -> Service:
        return find_service(self._store.view(), ref)

    def list(self, wanted: pb.ServiceFilter, page: pb.Page) -> ResultPage[Service]:
        """Return one page of the services that pass the filter, without the jobs of hooks."""
        matches_names, modes = name_filter(wanted), set(wanted.modes)

        def matches(service: Service) -> bool:
            has_mode = not modes or int(service.spec.mode.kind) in modes
            return has_mode and matches_names(service) and not is_helper(service.name)

        return read_page(self._store.view(), SERVICES, page, matches)

    def status(self, service: Service) -> pb.ServiceStatus:
        """Count the service's tasks."""
        return service_status(self._store.view(), service)


def restore_spec(
    tx: Transaction,
    service: Service,
    spec: ServiceSpec,
    now_s: float,
    *,
    auth: RegistryAuth | None = None,
    restored_from: int = 0,
) -> Service:
    """Roll a service back to a spec that it had before, but keep its restrictions. Nothing is written if this raises.

    Args:
        restored_from: the version that had the spec; 0 to find it.
    """
    spec = keep_restrictions(service.spec, spec)
    check_spec(tx, spec, service)
    check_credentials(tx, spec, auth)
    require_spec_features(get_cluster(tx), spec)
    versions = tx.find(SERVICE_VERSIONS, "service_id", service.id)
    if not restored_from and (found := find_matching_version(spec, versions)):
        restored_from = found.number
    resolved = confine_rollback(tx, pin_payloads(tx, resolve_networks(tx, spec)), service)
    replaced = _replace_spec(tx, service, resolved, auth, now_s, restored_from)
    return replaced if spec.mode.kind.is_job else tx.update(SERVICES, _mark_rolling_back(replaced))


def _check_update(tx: Transaction, service: Service, spec: ServiceSpec, deploy_id: str, now_s: float) -> list[str]:
    """Check a resolved spec against the service's present one, and return the warnings."""
    check_canary_endpoints(service, spec)
    check_renames(tx, spec, service, deploy_id, now_s)
    return [
        *update_warnings(service, spec),
        *check_backups(tx, service.spec, spec, deploy_id),
        *check_variables(tx, service.spec, spec, deploy_id),
    ]


def _release_routes(tx: Transaction, spec: ServiceSpec, deploy_id: str, now_s: float) -> None:
    """Remove the routes that conflict with those of `spec` from the other services of its stack."""
    stack, claims = spec.labels.get(STACK_LABEL), RouteClaims()
    claims.add(f"service {spec.name}", spec.routes)
    for holder in [one for one in tx.all(SERVICES) if stack and one.stack == stack and one.name != spec.name]:
        if (released := without_conflicting_routes(holder.spec, claims)) is not holder.spec:
            check_spec(tx, released, holder)
            replaced = _replace_spec(tx, holder, confine_spec(tx, released, holder), None, now_s)
            record_deploy(tx, deploy_id, holder, replaced, now_s)


def _validate(spec: ServiceSpec) -> None:
    problems = validate_service(spec)
    if problems:
        raise InvalidSpecError(problems)


def _refuse_helper(name: str) -> None:
    if is_helper(name):
        role = f"job {name} runs a hook" if is_hook_job(name) else f"service {name} loads a dump"
        raise precondition(f"{role} and cannot be changed: update service {helped_name(name)} instead")


def _check_name(tx: Transaction, spec: ServiceSpec) -> None:
    taken = tx.find(SERVICES, "name", spec.name)
    for other in taken:
        raise SwarmError(
            Code.ALREADY_EXISTS, f"service {other.name} already exists: choose another name, or update that service"
        )


def _previous_spec(tx: Transaction, service: Service) -> ServiceSpec:
    if (previous := service.previous_spec) is not None:
        check_undo_has_effect(tx, service, previous, "its previous spec")
        return previous
    if service.spec_version == 1:
        raise precondition(f"service {service.name} has no previous spec: there is nothing to roll back to")
    raise precondition(
        f"service {service.name} was already rolled back after its last update failed: there is nothing more to roll "
        "back"
    )


def _replace_spec(
    tx: Transaction,
    service: Service,
    spec: ServiceSpec,
    auth: RegistryAuth | None,
    now_s: float,
    restored_from: int = 0,
    source: SourceRevision | None = None,
) -> Service:
    _refuse_helper(service.name)
    if spec.name != service.name:
        raise invalid(f"service {service.name} cannot be renamed to {spec.name!r}: create a new service instead")
    if spec.mode.kind is not service.spec.mode.kind:
        raise invalid(f"the mode of service {service.name} cannot be changed: create a new service instead")
    if spec.task.container.image != service.spec.task.container.image:
        check_image_exists(tx, spec.task.container.image)
    check_ports(tx, spec, service.id)
    check_routes(tx, spec, service.id, now_s)
    # A hook runs only once per version, so retrying a failed one takes a new version. Scaling is not a retry.
    is_retry = service.hook_state is HookState.FAILED and spec.mode == service.spec.mode
    before = service.previous_spec
    if is_retry or spec != service.spec:  # a repeated deploy, even with new credentials, leaves the way back alone
        before = confine_rollback_target(tx, rollback_target(service, spec), service, spec)
        amend_history(tx, service, spec)
    changed = msgspec.structs.replace(
        with_cluster_defaults(tx, service), spec=spec, previous_spec=before, updated_at=now_s, spec_revision=tx.revision
    )
    if auth is not None:
        update_credentials(tx, service.id, auth)
    if is_retry or task_template(spec) != task_template(service.spec):
        source = source or inherited_source(tx, service, spec, restored_from)
        origin = version_origin(tx, current_caller().user, restored_from, source)
        changed = msgspec.structs.replace(changed, origin=origin)
        number = service.spec_version + 1
        pull_auth = auth or inherited_credentials(tx, service.id, spec)
        archive_version(tx, service)
        tx.create(SERVICE_VERSIONS, _new_version(service.id, number, spec, pull_auth, now_s))
        # The previous update's status and moves do not apply to this one, which reschedules all tasks.
        changed = msgspec.structs.replace(changed, spec_version=number, update_status=UpdateStatus(), moves=())
    elif spec.labels != service.spec.labels:
        _relabel(tx, changed)
    return tx.update(SERVICES, update_job_runs(tx, carry_over_replicas(service, changed), service.spec))


def _relabel(tx: Transaction, service: Service) -> None:
    """Copy the service's labels to its current version, for future tasks to use. Running tasks are not replaced."""
    version = tx.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
    assert version is not None, "each service has its version"
    tx.update(SERVICE_VERSIONS, msgspec.structs.replace(version, labels=service.spec.labels))


def _mark_rolling_back(service: Service) -> Service:
    """Mark a service as rolling back, so that it uses its rollback policy and its status shows a rollback."""
    status = UpdateStatus(
        state=UpdateState.ROLLBACK_STARTED, started_at=service.updated_at, message="rollback requested"
    )
    return msgspec.structs.replace(service, update_status=status)


def task_template(spec: ServiceSpec) -> tuple[object, ...]:
    """Return the parts of a spec that define a task. Specs with equal templates have interchangeable tasks."""
    return (spec.task, target_ports(spec))


def service_status(view: StoreView, service: Service) -> pb.ServiceStatus:
    view = unfiltered(view)  # whoever sees the service sees its tasks
    tasks = view.find(TASKS, "service_id", service.id)
    counts = count_tasks(service, tasks, lambda node_id: view.get(NODES, node_id), lambda: view.all(NODES))
    return pb.ServiceStatus(
        desired=counts.desired,
        running=counts.running,
        ready=counts.ready,
        completed=counts.completed,
        restarts=count_restarts(tasks),
        login_registries=sorted(stored_credentials(view, service.id)),
    )


def _new_version(
    service_id: str, number: int, spec: ServiceSpec, pull_auth: RegistryAuth | None, now_s: float
) -> ServiceVersion:
    return ServiceVersion(
        id=version_id(service_id, number),
        service_id=service_id,
        number=number,
        name=spec.name,
        labels=spec.labels,
        task=spec.task,
        ports=target_ports(spec),
        created_at=now_s,
        pull_auth=pull_auth,
    )
