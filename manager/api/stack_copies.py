"""The checks and the start of a copy of one stack's backups into another stack. Pure.

A copy is carried out like a rollback with data, with the additions in `manager/deploys/copying.py`.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from swarmpy.errors import invalid, not_found, precondition
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.api.credentials import inherited_credentials
from swarmpy.manager.deploys.ordering import begin_deploy
from swarmpy.manager.policy.deployers import readers
from swarmpy.manager.policy.drill import isolated_stacks, isolation_gap
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.policy.undo import has_run_once
from swarmpy.manager.store.tables import STACK_DEPLOYS, STAGED_SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_users import stack_services
from swarmpy.manager.volumes.transfers import requests
from swarmpy.manager.volumes.users import volume_users
from swarmpy.manager.volumes.written_data import WrittenData, cluster_status, status_of, written_data
from swarmpy.model.deploys.deploy_run import DeployPhase, DeployRun, DesiredService, StagedService, staged_id
from swarmpy.model.deploys.stack_deploy import DeployedService, DeployTicket, StackDeploy
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.backup import BackupStatus, Omission, RestoredBackup
from swarmpy.model.storage.backup_history import mark_shrunk
from swarmpy.model.storage.backup_scope import is_dumped_cluster
from swarmpy.model.storage.dump_commands import dump_commands, uses_built_in_commands
from swarmpy.model.storage.restore_point import DataRestore
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.rollout_progress import is_rolling_out
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import is_database

Place = tuple[str, str]
"""A volume's name or a directory's path, and the id of its node."""


class StackData:
    """The volumes and directories that a stack writes to. The constructor raises NOT_FOUND if it has no services."""

    def __init__(self, view: StoreView, stack: str) -> None:
        self._view, self.stack, self.services = view, stack, stack_services(view, stack)
        if not self.services:
            raise not_found(f"nothing found in stack: {stack}")
        self.writers: dict[Place, list[tuple[Service, WrittenData]]] = {}
        for service in self.services:
            for data in written_data(view, service):
                if data.omission is not Omission.SYSTEM_PATH:
                    self.writers.setdefault((data.source, data.claim.node_id), []).append((service, data))

    def status(self, place: Place) -> BackupStatus | None:
        service, data = self.writers[place][0]
        status = cluster_status(self._view, service.name) if data.name == service.name else None
        return status or status_of(self._view, data.claim)

    def names(self, place: Place) -> list[str]:
        """Return what the data is called in any stack from the same file: by its volume, and by each mount."""
        prefix = f"{self.stack}_"
        mounts = (f"{data.claim.replica}:{data.record.target}" for _, data in self.writers[place])
        return [name.removeprefix(prefix.casefold()).removeprefix(prefix) for name in (place[0], *mounts)]

    def find(self, names: Sequence[str]) -> Place | None:
        """Return the data with the first of the names that is unambiguous here."""
        found = ([place for place in self.writers if name in self.names(place)] for name in names)
        return next((places[0] for places in found if len(places) == 1), None)


class StackCopy:
    """Plans and starts the copy of the stack `source`'s data to the stack `target`.

    Attributes:
        backup_names: for each of the target's volumes and directories that gets a backup, the name of those backups.
    """

    def __init__(self, view: StoreView, source: str, target: str, *, isolates: bool) -> None:
        if source == target:
            raise invalid(f"name two stacks: `swarmpy volume restore` gives stack {target} its own backups")
        self._view, self._source, self._target = view, StackData(view, source), StackData(view, target)
        self._isolates = isolates or target in isolated_stacks(view)
        self._matches = {place: self._source.find(self._target.names(place)) for place in self._target.writers}
        self.backup_names: dict[Place, str] = {}
        for place, match in self._matches.items():
            status = self._source.status(match) if match else None
            if status is not None and status.latest is not None and not status.left_out:
                self.backup_names[place] = status.volume
        if not self.backup_names:
            raise precondition(f"stack {source} has no backup of any data that {target} has: see `swarmpy backup ls`")

    def checked_transfers(self, backups: Mapping[str, RestoredBackup], *, force: bool) -> tuple[VolumeTransfer, ...]:
        """Return a restore for each node, still without its id, given the chosen backups by name.

        Raises FAILED_PRECONDITION unless the copy can start.
        """
        source, target = self._source.stack, self._target.stack
        if not backups.keys() >= set(self.backup_names.values()):
            raise precondition("the stacks have changed meanwhile: repeat the command")
        if problem := next(self._problems(), ""):
            raise precondition(f"cannot copy the data of {source} to {target}: {problem}")
        if not force and (sign := next(self._signs_of_swap(backups), "")):
            raise precondition(f"this would REPLACE the data of {target}, but {sign}: add --force if you mean that")
        by_node: dict[str, dict[str, RestoredBackup]] = {}
        for (volume, node_id), name in self.backup_names.items():
            by_node.setdefault(node_id, {})[volume] = self._for_target(backups[name], (volume, node_id))
        restore = VolumeTransfer(kind=TransferKind.RESTORE)
        transfers = (
            replace(restore, volumes=tuple(own), backups=tuple(own.values()), node_id=node_id, old_node_id=node_id)
            for node_id, own in by_node.items()
        )
        return tuple(requests.check(self._view, transfer) for transfer in transfers)

    def effects(self, backups: Mapping[str, RestoredBackup]) -> Iterator[str]:
        """Yield what the admin should know, apart from the data that is replaced."""
        source, target, services = self._source.stack, self._target.stack, self._target.services
        yield f"{target} stops while the data is swapped, and its present data is kept until you remove it"
        for place in sorted(self._target.writers.keys() - self.backup_names.keys()):
            yield f"{place[0]} stays as it is, since {source} has no backup that matches it"
        for place in sorted(self._source.writers.keys() - self._matches.values()):
            if (status := self._source.status(place)) is None or status.volume not in self.backup_names.values():
                yield f"{place[0]} is not copied, since {target} has nothing that matches it"
        for place, name in self.backup_names.items():
            spec, is_dump = _as_loader(self._main_writer(place)[0]), backups[name].point.is_stream
            if (is_dump or is_database(spec)) and not (is_dump and uses_built_in_commands(spec.backup)):
                yield f"{spec.name} gets the users and passwords of {source}, since only a built-in dump keeps its own"
            elif is_dump:
                yield f"{spec.name} gets no passwords, so a role that the application created cannot log in there"
        if migrations := [service.name for service in self._restarted() if self._migrates(service)]:
            yield f"these jobs and before-update commands run again: {', '.join(migrations)}"
        yield f"besides admins, these have access to {target}: {', '.join(readers(self._view, target)) or 'no one'}"
        addresses = [route.address for service in services for route in service.spec.routes]
        ports = (port.published for service in services for port in service.spec.endpoint.ports)
        if addresses := [*addresses, *(f"port {port}" for port in ports if port)]:
            yield f"the copied data is served at {', '.join(addresses)}"
        if self._isolates:
            yield f"{target} reaches nothing outside the swarm, until `swarmpy stack end-isolation {target}`"
        else:
            yield f"{target} is NOT isolated, so it can mail or bill the customers of {source}"

    def start(
        self, tx: Transaction, deploy_id: str, transfers: Sequence[VolumeTransfer], caller: Principal, now_s: float
    ) -> StackDeploy:
        """Store the deploy and its transfers."""
        source, target, services = self._source.stack, self._target.stack, self._restarted()
        for index, service in enumerate(services):
            earlier = (
                other.name
                for other in services[:index]
                if self._migrates(service) or self._migrates(other) or is_database(other.spec)
            )
            # Only a dump's loader is made from this spec. The service itself is restarted as it is.
            auth, row_id = inherited_credentials(tx, service.id, service.spec), staged_id(deploy_id, service.name)
            desired = DesiredService(_as_loader(service), tuple(earlier), auth=auth)
            tx.create(STAGED_SERVICES, StagedService(row_id, deploy_id, target, service.name, desired))
        for transfer in transfers:
            requests.create(tx, replace(transfer, deploy_id=deploy_id), now_s)
        restore = DataRestore(tuple(transfer.id for transfer in transfers), source=source, isolates=self._isolates)
        deploy = StackDeploy(
            id=deploy_id,
            stack=target,
            ticket=DeployTicket(tx.revision - 1, now_s),
            user=caller.user,
            subject=f"copy the data of stack {source}",
            services=tuple(DeployedService(service.name) for service in services),
            created_at=now_s,
            updated_at=now_s,
            run=DeployRun(DeployPhase.RESTORING, caller.token_id, caller.source, restore=restore),
        )
        return begin_deploy(tx, deploy)

    def _for_target(self, backup: RestoredBackup, place: Place) -> RestoredBackup:
        """Return a backup with the target's labels, so that the target still owns its volume, and its service."""
        service, data = self._main_writer(place)
        if backup.point.is_stream and dump_commands(_as_loader(service)) is None:
            raise precondition(
                f"the backup of {backup.volume} is a dump, which {service.name} cannot load: give it the same `backup` "
                f"settings as in stack {self._source.stack}"
            )
        return replace(
            backup,
            labels=data.record.fixed_labels,
            service_id=service.id if backup.point.is_stream else "",
            directory=data.source if data.source.startswith("/") else "",
        )

    def _main_writer(self, place: Place) -> tuple[Service, WrittenData]:
        """Return the database among the services that write to the target's data, or else any of them."""
        writers = self._target.writers[place]
        return min(writers, key=lambda writer: (not dump_commands(writer[0].spec), not is_database(writer[0].spec)))

    def _problems(self) -> Iterator[str]:
        target = self._target.stack
        if any(deploy.is_active for deploy in stack_deploys(self._view, target)):
            yield f"it is being deployed: try again after `swarmpy stack wait {target}`"
        for service in self._target.services:
            if is_rolling_out(service) or service.hook_state is HookState.RUNNING:
                yield f"{service.name} is being updated: try again when that has ended"
            if is_dumped_cluster(service.spec):
                yield f"{service.name} is a cluster: deploy it as a single server in {target}"
            if self._isolates and (gap := isolation_gap(self._view, target, service.effective_spec.task)):
                yield f"{service.name}: {gap} cannot be isolated: change that, or add --no-isolation"
        copied: dict[tuple[str, str], set[bool]] = {}
        for (volume, node_id), writers in self._target.writers.items():
            is_copied = (volume, node_id) in self.backup_names
            for service, data in writers:
                copied.setdefault((service.name, data.record.target), set()).add(is_copied)
            # Even without a backup to restore, the copy could delete the files that its data no longer lists.
            for task, version in volume_users(self._view, (volume,)):
                if version.labels.get(STACK_LABEL) != target and task.node_id == node_id:
                    yield f"{version.name} mounts {volume} too: give {target} a volume or directory of its own"
        for name, path in (mount for mount, results in copied.items() if len(results) > 1):
            yield f"only some replicas of {name} would get a backup for {path}: give both stacks as many replicas"

    def _signs_of_swap(self, backups: Mapping[str, RestoredBackup]) -> Iterator[str]:
        """Yield the reasons to think that the target is the original, and the source its copy."""
        source, target, isolated = self._source.stack, self._target.stack, isolated_stacks(self._view)
        if source in isolated and target not in isolated:
            yield f"{source} is an isolated copy, and {target} is not"
        for deploy in self._view.all(STACK_DEPLOYS):
            if deploy.copied_stack == target and target not in isolated:
                yield f"{deploy.stack} has got its data from {target}"
        for place, name in self.backup_names.items():
            status = self._target.status(place)
            if status and status.latest and mark_shrunk((status.latest, backups[name].point), ())[-1].shrunk_from_bytes:
                yield f"{place[0]} would shrink to under a tenth, and its backups would need `swarmpy backup accept`"

    def _restarted(self) -> list[Service]:
        """Return the services to start on the copied data: the databases, and then the order of the latest deploy.

        Scheduled jobs wait for their time, and a job that no deploy has made is not repeated.
        """
        deploys = sorted(stack_deploys(self._view, self._target.stack), key=lambda deploy: deploy.is_partial)
        names = dict.fromkeys(entry.name for deploy in deploys for entry in deploy.services)
        order = {name: index for index, name in enumerate(names)}
        services = (
            service
            for service in self._target.services
            if service.spec.mode.schedule is None and (service.name in order or not self._is_one_off(service))
        )
        return sorted(services, key=lambda service: (not is_database(service.spec), order.get(service.name, math.inf)))

    def _is_one_off(self, service: Service) -> bool:
        return service.spec.mode.is_one_off or has_run_once(self._view, service)

    def _migrates(self, service: Service) -> bool:
        return service.spec.release.before_update is not None or self._is_one_off(service)


def _as_loader(service: Service) -> ServiceSpec:
    """Return a service's spec for loading a dump. One without dumps of its own gets the built-in commands, if any."""
    spec = service.spec
    return spec if dump_commands(spec) else replace(spec, backup=BackupPolicy(mode=BackupMode.DUMP))
