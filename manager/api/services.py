"""API operations on services: create, update, roll back, remove and list."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import precondition
from swarmpy.manager.access.admission import confine_spec
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.alerts.unsaved_files import check_rescue_limit
from swarmpy.manager.api.credentials import (
    stored_credentials,
)
from swarmpy.manager.api.deploy_records import amend_deploy_record, note_separate_change
from swarmpy.manager.api.paging import ResultPage, name_filter, read_page
from swarmpy.manager.api.payloads import pin_payloads, unpin_payloads
from swarmpy.manager.api.preconditions import check_version
from swarmpy.manager.api.resolve import find_service
from swarmpy.manager.api.restorable import check_undo_has_effect
from swarmpy.manager.api.rollout_checks import (
    promotion_warnings,
    rollback_warnings,
)
from swarmpy.manager.api.rollouts import control_update
from swarmpy.manager.api.saved_updates import BackupNeededError, begin_update, needs_backup, update_id, update_progress
from swarmpy.manager.api.service_checks import service_warnings
from swarmpy.manager.api.service_writes import (
    WriteOptions,
    create_service,
    refuse_helper,
    remove_service,
    replace_spec,
    restore_spec,
    update_service,
    validate,
)
from swarmpy.manager.api.update_effects import record_restart
from swarmpy.manager.policy.history import keep_rotations
from swarmpy.manager.policy.rebalance import RebalancePlan, rebalance_blocker, start_rebalance
from swarmpy.manager.policy.restored_policy import undo_warnings
from swarmpy.manager.store.interface import Transactor
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, STACK_DEPLOYS, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.checks.project_files import check_lone_rollback
from swarmpy.manager.volumes.transitions import give_up_missing_data
from swarmpy.model.deploys.deploy_run import DesiredService
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.reports.task_counts import count_tasks
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.failures import count_restarts
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import RegistryAuth, Service, ServiceVersion, SourceRevision, version_id
from swarmpy.model.workload.verdict import Baseline
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id


class ServicesApi:
    """Creates, reads, updates and removes services."""

    def __init__(
        self,
        store: Transactor,
        clock: Clock,
        random_bytes: RandomBytes,
        reports: Callable[[], Mapping[str, StatsReport]],
    ) -> None:
        self._reports = reports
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
        """Store a new service; return it with any warnings. For the options, see `WriteOptions`.

        Raises:
            SwarmError: INVALID_ARGUMENT listing every problem in the spec; ALREADY_EXISTS for its name, a port or
                a route.
        """
        validate(spec)
        now_s = self._clock.now()
        service_id = new_id(self._random_bytes)
        warnings: list[str] = []

        def change(tx: Transaction) -> Service:
            options = WriteOptions(auth, deploy_id, take_routes, source)
            service, warnings[:] = create_service(tx, service_id, spec, options, now_s)
            return service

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
        allow_regressions: bool = False,
        empty_directories: Collection[str] = (),
        skip_backup: bool = False,
    ) -> tuple[Service, list[str], str]:
        """Replace a service's spec, or roll back to the previous one if `spec` is None.

        Return the service, the warnings, and what the update still waits for: see `saved_updates.py`.

        Args:
            version: the service version that the change is based on.
            auth, deploy_id, take_routes, source, empty_directories: see `WriteOptions`.
            allow_regressions: accept the new version even if a task, a listener or a route that worked stops working.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if the spec changed since `version`, INVALID_ARGUMENT, NOT_FOUND.
        """
        if spec is not None:
            refuse_helper(spec.name)
            validate(spec)
        now_s, warnings = self._clock.now(), list[str]()

        def change(tx: Transaction) -> Service:
            service = find_service(tx, service_id)
            check_version(f"service {service.name}", version, service.spec_revision)
            if spec is None:
                previous = _previous_spec(tx, service)
                check_lone_rollback(tx, service, previous)
                restored = restore_spec(tx, service, previous, now_s, auth=auth)
                warnings[:] = undo_warnings(tx, service.spec, previous, restored.spec)
                warnings.extend(rollback_warnings(service, previous))
                amend_deploy_record(tx, service, restored.spec)
                return restored
            baseline = Baseline(allows_regressions=True) if allow_regressions else None
            options = WriteOptions(auth, deploy_id, take_routes, source, baseline, empty_directories)
            updated, warnings[:] = update_service(tx, service, spec, options, now_s)
            if updated.spec_version != service.spec_version:
                check_rescue_limit(tx, self._reports(), [service])
            if not (skip_backup or deploy_id) and needs_backup(tx, service, spec):
                desired = DesiredService(spec, auth=auth, source=source)
                raise BackupNeededError(partial(begin_update, request_id, service, desired, allow_regressions, now_s))
            return updated

        while (deploy := self._store.view().get(STACK_DEPLOYS, update_id(request_id))) is None:
            try:
                service = await self._store.update(change, request_id=request_id)
                return service, [*warnings, *service_warnings(self._store.view(), service.spec)], ""
            except BackupNeededError as needed:
                await self._store.update(needed.args[0])
        return self.get(service_id), *update_progress(deploy)

    async def restart(self, ref: str, request_id: str) -> tuple[Service, list[str]]:
        """Replace all tasks of a service with ones that keep their containers' files, or run a job again."""
        now_s = self._clock.now()

        def change(tx: Transaction) -> Service:
            service = find_service(tx, ref)
            spec = pin_payloads(tx, unpin_payloads(service.spec)) if service.spec.mode.kind.is_job else service.spec
            task = msgspec.structs.replace(spec.task, force_update=spec.task.force_update + 1)
            restarted = replace_spec(tx, service, msgspec.structs.replace(spec, task=task), None, now_s)
            record_restart(tx, restarted)
            return restarted

        service = await self._store.update(change, request_id=request_id)
        return service, [*promotion_warnings(service), *service_warnings(self._store.view(), service.spec)]

    async def control_update(self, ref: str, action: int, request_id: str) -> Service:
        """Request a `RolloutAction` for the service's update; see `rollouts.control_update`."""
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
            if wanted == service.spec:
                return False
            updated = replace_spec(tx, service, confine_spec(tx, wanted, service), None, now_s)
            rotated = set(wanted.task.container.secrets) - set(service.spec.task.container.secrets)
            if rotated:
                note_separate_change(tx, service, updated)
            # During an unfinished update, the rollback target is older than the spec that the rotation has replaced.
            if (target := updated.previous_spec) is not None and target != service.spec:
                target = keep_rotations(target, rotated, updated.spec)
                tx.update(SERVICES, msgspec.structs.replace(updated, previous_spec=target))
            return True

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
            remove_service(tx, service, deploy_id, now_s)
            return service.id

        return await self._store.update(change, request_id=request_id)

    def get(self, ref: str) -> Service:
        return find_service(self._store.view(), ref)

    def list(self, wanted: pb.ServiceFilter, page: pb.Page) -> ResultPage[Service]:
        """Return one page of the services that pass the filter, without the helpers for hooks and restores."""
        matches_names, modes = name_filter(wanted), set(wanted.modes)

        def matches(service: Service) -> bool:
            has_mode = not modes or int(service.spec.mode.kind) in modes
            return has_mode and matches_names(service) and not is_helper(service.name)

        return read_page(self._store.view(), SERVICES, page, matches)

    def status(self, service: Service) -> pb.ServiceStatus:
        """Count the service's tasks."""
        return service_status(self._store.view(), service)


def _previous_spec(tx: Transaction, service: Service) -> ServiceSpec:
    if (previous := service.previous_spec) is not None:
        check_undo_has_effect(tx, service, previous, "its previous spec")
        return previous
    if service.spec_version == 1 or service.spec.mode.kind.is_job:
        raise precondition(f"service {service.name} has no previous spec: there is nothing to roll back to")
    raise precondition(
        f"service {service.name} was already rolled back after its last update failed: there is nothing more to roll "
        "back"
    )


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
