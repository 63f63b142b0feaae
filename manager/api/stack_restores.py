"""The checks and the start of a rollback with data, which `manager/deploys/restoring.py` then carries out. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from swarmpy.errors import not_found, precondition
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.api.credentials import inherited_credentials
from swarmpy.manager.api.dependents import format_names
from swarmpy.manager.api.deploy_records import latest_deploy
from swarmpy.manager.api.removed_services import check_removed_services
from swarmpy.manager.api.restorable import check_restorable
from swarmpy.manager.deploys.ordering import begin_deploy, supersede_running
from swarmpy.manager.policy.history import kept_versions, spec_to_restore
from swarmpy.manager.policy.restore_points import latest_point, stack_deploys
from swarmpy.manager.policy.restored_policy import undo_warnings
from swarmpy.manager.policy.undo import has_run_once
from swarmpy.manager.store.tables import BACKUPS, NODES, SERVICES, STAGED_SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_users import DataUsers, stack_services
from swarmpy.manager.volumes.transfers import requests
from swarmpy.manager.volumes.transfers.claims import affected_users
from swarmpy.manager.volumes.users import is_lost
from swarmpy.model.deploys.deploy_run import DeployPhase, DeployRun, DesiredService, StagedService, staged_id
from swarmpy.model.deploys.restrictions import keep_restrictions
from swarmpy.model.deploys.stack_deploy import DeployedService, DeployTicket, StackDeploy
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.backup import RestoredBackup
from swarmpy.model.storage.backup_scope import dumped_mounts
from swarmpy.model.storage.dump_commands import dump_commands
from swarmpy.model.storage.restore_point import DataRestore, RestorePoint, SavedService, StackRestorePlan
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.template import lasting_template
from swarmpy.model.workload.update_defaults import is_database


def find_point(view: StoreView, stack: str) -> RestorePoint:
    """Return a stack's latest restore point. Raises NOT_FOUND or FAILED_PRECONDITION."""
    if (point := latest_point(view, stack)) is not None:
        return point
    if not stack_services(view, stack):
        raise not_found(f"nothing found in stack: {stack}")
    if any(deploy.restore is not None and not deploy.copied_stack for deploy in stack_deploys(view, stack)[:1]):
        raise precondition(f"stack {stack} was already rolled back with its data: see `swarmpy stack history {stack}`")
    raise precondition(f"no recent deploy of stack {stack} has made a backup: {by_hand(stack)}")


def by_hand(stack: str, volume: str = "VOLUME") -> str:
    return (
        f"run `swarmpy stack rollback {stack}` for the images, and `swarmpy volume restore --backup ID {volume}` with "
        f"a backup from `swarmpy backup ls {volume}`"
    )


def _deployed_versions(view: StoreView, stack: str, point: RestorePoint) -> set[tuple[str, int]]:
    """Return the name and new spec version of each service that a deploy with the restore point `point` changed."""
    versions: set[tuple[str, int]] = set()
    for deploy in stack_deploys(view, stack):
        own_point = deploy.run.restore_point if deploy.run else None
        if own_point and own_point.deploy_number == point.deploy_number:
            versions.update((entry.name, entry.spec_version) for entry in deploy.services if entry.is_changed)
    return versions


def _restorable_part(view: StoreView, point: RestorePoint) -> RestorePoint:
    """Return a restore point without the backups that need no restore, or have no place to go.

    A directory returns with the one around it, if both were saved together. The copy that a global service had on a
    lost node is of no use on another node, which has its own.
    """
    backups, omitted = [], list(point.omitted)
    for backup in point.backups:
        status, owner = view.get(BACKUPS, backup.volume), view.get(SERVICES, backup.service_id)
        is_global = owner is not None and owner.spec.mode.kind.is_global
        if status is not None and is_global and all(map(is_lost, view.find(NODES, "name", status.node))):
            omitted.append(status.name)
        elif not any(_contains(other, backup) for other in point.backups):
            backups.append(backup)
    return replace(point, backups=tuple(backups), omitted=tuple(omitted))


def _contains(outer: RestoredBackup, inner: RestoredBackup) -> bool:
    is_inside = bool(outer.directory) and inner.directory.startswith(f"{outer.directory}/")
    return is_inside and outer.point.run == inner.point.run and not (outer.point.is_stream or inner.point.is_stream)


class StackRestore:
    """Plans and starts the rollback of a stack to a restore point. The constructor raises if that is not possible.

    Args:
        force: roll back even if services have changed since the deploy that made the restore point.
    """

    def __init__(self, view: StoreView, stack: str, point: RestorePoint, *, force: bool) -> None:
        point = _restorable_part(view, point)
        self._view, self._stack, self._point = view, stack, point
        self._saved = {saved.name: saved for saved in point.services}
        self._users = DataUsers(view, point.services)
        self._deployed = _deployed_versions(view, stack, point)
        changed = {name for name, _ in self._deployed}
        owners = [self._owner(backup) for backup in point.backups]
        self._held = [
            service
            for service in stack_services(view, stack)
            if service.name in changed or any(self._users.may_use(service.effective_spec, owner) for owner in owners)
        ]
        self._earlier = {
            service.name: spec for service in self._held if (spec := self._earlier_spec(service)) is not None
        }
        self._records = {record.name: record for record in latest_deploy(view, stack) if record.name in self._saved}
        self._recreated = check_removed_services(view, list(self._records.values()), force=force)
        self._check(force=force)

    def backups(self) -> list[RestoredBackup]:
        """Return the backups to restore.

        A backup's service id is set only if the service's earlier spec has a restore command to load a database dump.
        """
        specs = {service.id: self._earlier.get(service.name, service.spec) for service in self._held}
        loaders = {key for key, spec in specs.items() if dump_commands(spec)}
        return [
            backup if backup.service_id in loaders else replace(backup, service_id="") for backup in self._point.backups
        ]

    def keeps_volumes(self, backup: RestoredBackup) -> bool:
        """Return whether the earlier spec of a dump's service has its data in the same volumes as the present one."""
        service = self._view.get(SERVICES, backup.service_id)
        specs = () if service is None else (service.spec, self._earlier.get(service.name, service.spec))
        return len({tuple(record.source for record in dumped_mounts(spec)) for spec in specs}) == 1

    def plan(self, transfers: Sequence[VolumeTransfer]) -> StackRestorePlan:
        """Describe what the rollback will do.

        The stopped services include those outside the stack that mount its volumes.
        """
        users = (user for transfer in transfers for user in affected_users(self._view, transfer))
        running = {user.version.name for user in users if user.task.is_wanted}
        stopped = tuple(sorted(running | {service.name for service in self._held}))
        images = {name: spec.task.container.image for name, spec in (self._earlier | self._recreated).items()}
        return StackRestorePlan(self._point, images, stopped, tuple(self._warnings()))

    def start(
        self, tx: Transaction, deploy_id: str, transfers: Sequence[VolumeTransfer], caller: Principal, now_s: float
    ) -> StackDeploy:
        """Store the deploy and its transfers, and stop any deploy of the stack that is still running."""
        specs = self._recreated | {
            service.name: self._earlier.get(service.name, service.spec)
            for service in self._held
            if self._is_restarted(service)
        }
        restore = DataRestore(tuple(transfer.id for transfer in transfers), tuple(service.id for service in self._held))
        deploy = StackDeploy(
            id=deploy_id,
            stack=self._stack,
            ticket=DeployTicket(tx.revision - 1, now_s),
            user=caller.user,
            subject=f"roll back with data to before deploy {self._point.deploy_number}",
            services=tuple(map(DeployedService, specs)),
            created_at=now_s,
            updated_at=now_s,
            run=DeployRun(DeployPhase.RESTORING, caller.token_id, caller.source, restore=restore),
        )
        supersede_running(tx, deploy, now_s)
        if running := next((other for other in stack_deploys(tx, self._stack) if other.is_active), None):
            raise precondition(
                f"deploy {running.number} is running and has removed services: cancel it or wait for it, then try again"
            )
        for service in self._held:
            if (spec := specs.get(service.name)) is None:
                continue
            desired = DesiredService(spec, self._after(spec, specs), auth=inherited_credentials(tx, service.id, spec))
            row_id = staged_id(deploy_id, service.name)
            tx.create(STAGED_SERVICES, StagedService(row_id, deploy_id, self._stack, service.name, desired))
        for name, spec in self._recreated.items():
            desired, auth = DesiredService(spec, self._after(spec, specs)), self._records[name].before_auth
            row_id = staged_id(deploy_id, name)
            tx.create(STAGED_SERVICES, StagedService(row_id, deploy_id, self._stack, name, desired, spec, auth))
        for transfer in transfers:
            requests.create(tx, replace(transfer, deploy_id=deploy_id), now_s)
        return begin_deploy(tx, deploy)

    def _owner(self, backup: RestoredBackup) -> Service:
        if (service := self._view.get(SERVICES, backup.service_id)) is None:
            raise precondition(
                f"the service that had {backup.label} was removed, and a rollback cannot recreate it: deploy "
                "the earlier files, and run "
                f"`swarmpy volume restore --backup {backup.point.short_id} {backup.volume}`"
            )
        return service

    def _earlier_spec(self, service: Service) -> ServiceSpec | None:
        """Return a service's spec at the restore point; None if it is unchanged, or the service was created later."""
        if (saved := self._saved.get(service.name)) is None:
            return None
        spec = self._find_spec(service, saved)
        return None if lasting_template(spec) == lasting_template(service.spec) else spec

    def _find_spec(self, service: Service, saved: SavedService) -> ServiceSpec:
        """Return the spec that a service had at the restore point.

        After many retried deploys, that version may have left the service's history. The oldest later version with the
        same image is then used.
        """
        entries = reversed(kept_versions(self._view, service))
        specs = [spec_to_restore(self._view, service, entry) for entry in entries if entry.number >= saved.spec_version]
        for spec in filter(None, (*specs, service.previous_spec)):
            if spec.task.container.image == saved.image:
                return spec
        raise precondition(
            f"version {saved.spec_version} of service {service.name} is no longer kept: deploy the earlier files, and "
            "restore the backups with `swarmpy volume restore`"
        )

    def _check(self, *, force: bool) -> None:
        changed = []
        for service in self._held:
            if service.hook_run is not None and service.hook_run.state is HookState.RUNNING:
                raise precondition(
                    f"the before-update command of {service.name} is running: try again when it has finished"
                )
            if service.name in self._earlier:
                check_restorable(self._view, self._earlier[service.name], f"service {service.name}")
                if not self._is_from_update(service):
                    changed.append(service.name)
        if changed and not force:
            raise precondition(
                f"{format_names('service', changed)} changed after deploy {self._point.deploy_number}, which made the "
                f"latest backups: see `swarmpy stack history {self._stack}`, and add --force to discard those changes "
                "and all writes since that deploy"
            )

    def _is_from_update(self, service: Service) -> bool:
        entries = kept_versions(self._view, service)
        deployed = (entry for entry in entries if (service.name, entry.number) in self._deployed)
        return any(lasting_template(entry.spec) == lasting_template(service.spec) for entry in deployed)

    def _is_restarted(self, service: Service) -> bool:
        """Return whether the rollback starts a service again.

        A job or another run-once service is started again only if the rollback changes its spec. Starting it with the
        newer spec could run that version's migration on the restored data.
        """
        return service.name in self._earlier or not (service.spec.mode.kind.is_job or has_run_once(self._view, service))

    def _after(self, spec: ServiceSpec, specs: Mapping[str, ServiceSpec]) -> tuple[str, ...]:
        """Return the services that must start before this one.

        Databases start first even without a declared dependency.
        """
        if is_database(spec):
            return self._saved[spec.name].after if spec.name in self._saved else ()
        databases = (name for name, other in specs.items() if is_database(other))
        unrelated = {name for name in databases if spec.name not in self._users.dependencies(name)}
        return tuple(sorted(unrelated | (self._users.dependencies(spec.name) & specs.keys())))

    def _warnings(self) -> Iterator[str]:
        for service in self._held:
            if service.name not in self._saved:
                yield f"{service.name} is newer than the backups, and stays: remove it first if it would migrate them"
            elif earlier := self._earlier.get(service.name):
                warnings = undo_warnings(self._view, service.spec, earlier, keep_restrictions(service.spec, earlier))
                yield from (f"{service.name}: {warning}" for warning in warnings)
        existing = {service.name for service in stack_services(self._view, self._stack)}
        for name in sorted(self._saved.keys() - existing - self._recreated.keys()):
            yield f"{name} has been removed since, and is not created again"
