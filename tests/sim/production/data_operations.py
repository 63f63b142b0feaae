"""What users do with data: moves, backups, restores, imports, renames and removals."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from swarmpy.manager.store.tables import BACKUP_TARGETS
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.spec.service_spec import ServiceMode
from swarmpy.model.states import Availability, NodeState
from swarmpy.model.storage.backup_target import TargetAccess, TargetCredentials
from swarmpy.model.storage.volume_transfer import VolumeTransfer, staging_name
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.security.recovery_key import new_recovery_key
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import MANAGER, NODE_NAMES
from tests.sim.production.model import ADMIN, DATA, DATABASE, OPERATOR, RENAMED_DATABASE, image
from tests.sim.production.project_files import with_files
from tests.sim.production.terminal import run_command
from tests.sim.production.worker import is_bad

TARGET = "main"
ACCESS = TargetAccess(
    url="s3://127.0.0.1/backups",
    credentials=TargetCredentials(username="id", password="secret"),
    recovery_key=new_recovery_key(bytes),
)


class DataOperations(Actor):
    async def add_target(self) -> None:
        await self._call(ADMIN, "Backups/AddTarget", name=TARGET, access=to_proto(ACCESS))

    @operation(6)
    async def move_volume(self) -> None:
        await self.move(self.rng.choice([DATA, DATA, *sorted(self.model.lineage.newest)]))

    async def move(self, volume: str) -> VolumeTransfer | None:
        """Move a volume to another node. The copy may be slow."""
        source = self.model.lineage.newest[volume].node
        node = self.rng.choice([name for name in NODE_NAMES if name != source])
        self.cluster.disks.durations_s["copy"] = self.rng.choice([1.0, 1.0, 5.0, 12.0])
        if self.rng.random() < 0.3:
            self.cluster.disks.faults["final copy"] = self._damage_copy
        has_no_source = self._is_down(source) or not self._has_data(volume)
        may_refuse = has_no_source or self._has_obstacle(volume, node)
        return await self._start("Transfers/MoveVolume", volume, may_refuse, name=volume, to_node=node)

    async def _damage_copy(self) -> None:
        """Drop the last write from the copy that has just been completed, as a faulty rsync could.

        That happens once to a copy, since a move is right to fail if every pass is damaged.
        """
        disks = self.cluster.disks
        if disks.last_copy not in disks.damaged:
            disks.damaged.add(disks.last_copy)
            del disks.contents[disks.last_copy][-1:]

    @operation(0.5)
    async def decline_restore(self) -> None:
        """Start a restore over live data on a terminal, and answer no."""
        if self.cluster.backup_store.points[DATA] and self.cluster.serving(self.model.database):
            earlier = {transfer.id for transfer in self.cluster.transfers()}
            result = await run_command(self.cluster, "volume", "restore", DATA, answer="n")
            is_started = any(transfer.id not in earlier for transfer in self.cluster.transfers())
            assert result.status and not is_started, f"rule 10: a restore began without a yes: {result.output}"

    @operation(1)
    async def cancel_transfer(self) -> None:
        if transfers := self.cluster.transfers():
            transfer = self.rng.choice(transfers)
            is_too_late = transfer.is_in_place and transfer.holds_tasks
            await self._call(ADMIN, "Transfers/CancelTransfer", may_refuse=is_too_late, name=transfer.volumes[0])

    @operation(4)
    async def back_up(self) -> None:
        """Request a backup or a read-back."""
        if names := self.model.backed_up(self.cluster):
            name, work = self.rng.choice(names), self.rng.choice(["backup", "backup", "backup", "trial"])
            volumes = self.model.volumes_of(self.cluster, name)
            has_no_backup = not all(self.cluster.backup_store.points[one] for one in volumes)
            may_refuse = (work == "trial" and has_no_backup) or not all(map(self._has_data, volumes))
            has_not_started = name == self.model.database and not self.cluster.serving(name)  # as after a rename
            may_refuse = may_refuse or has_not_started or self._is_target_read_only()
            if await self._call(OPERATOR, "Backups/RunBackups", may_refuse=may_refuse, ref=name, work=work):
                self.model.note_start(self.cluster, f"backup of {name}")

    @operation(3)
    async def restore(self) -> None:
        """Restore the latest backup of volumes that belong together, in place or on another node."""
        points = self.cluster.backup_store.points
        if volumes := [
            one for one in sorted(self.model.lineage.newest) if all(map(points.get, self.model.kept_with(one)))
        ]:
            await self.restore_volume(self.rng.choice(volumes), node=self.rng.choice(["", "", *NODE_NAMES]))

    async def restore_volume(self, volume: str, *, node: str = "", backup: str = "") -> VolumeTransfer | None:
        home = self.model.lineage.newest[volume].node
        may_refuse = self._has_obstacle(volume, node or home) or (not backup and self._would_upgrade(volume))
        fields = {"volumes": self.model.kept_with(volume), "node": node, "backup": backup}
        return await self._start("Restores/RestoreVolumes", volume, may_refuse, **fields)

    @operation(2)
    async def import_volume(self) -> None:
        """Replace the database's data with an archive's."""
        node = self.rng.choice([self.model.lineage.newest[DATA].node, self.rng.choice(NODE_NAMES)])
        if not self.cluster.workers[node].is_reachable:
            return
        transfer_id = f"{(number := self.model.next_number())}upload"
        self.model.archives[transfer_id] = -number
        self.cluster.disks.put(node, staging_name(DATA, transfer_id), [-number])
        fields = {"name": DATA, "node": node, "transfer_id": transfer_id}
        await self._start("Transfers/ImportVolume", DATA, self._has_obstacle(DATA, node), **fields)

    @operation(1)
    async def rename_database(self) -> None:
        """Deploy the database under its other name. The user may forget the old service."""
        model, old = self.model, self.cluster.service(self.model.database)
        name = RENAMED_DATABASE if old.name == DATABASE else DATABASE
        create = partial(self._call, ADMIN, "CreateService", spec=to_proto(replace(old.spec, name=name)))
        model.disturb(self.cluster, DATA)
        model.doomed.clear()
        is_guarded = self.cluster.clock.now() > old.created_at + 15
        is_created = is_guarded and self.rng.random() < 0.5 and await create(may_refuse=True)
        await self.cluster.wait(self.rng.choice([0, 1]))
        await self._call(ADMIN, "RemoveService", ref=old.name)
        if not is_created:
            await self.cluster.wait(self.rng.choice([0, 3]))
            container = replace(old.spec.task.container, image=image(model.next_number()))  # the old files may be gone
            spec = replace(old.spec, name=name, task=replace(old.spec.task, container=container))
            await create(spec=to_proto(await with_files(self.cluster, model, spec)))
        model.services[model.services.index(old.name)] = name
        model.waits.pop(old.name, None)
        model.left_behind.discard(old.name)

    @operation(1.5)
    async def prune(self) -> None:
        """Remove a node's unused volumes, perhaps while the database is scaled to zero. That gives no data up."""
        spec = self.cluster.service(self.model.database).spec
        node = self.rng.choice([self.model.lineage.newest[DATA].node, self.rng.choice(NODE_NAMES)])
        if is_stopped := self.rng.random() < 0.5:
            self.model.doomed.clear()  # a deploy succeeds if no replica is wanted
            await self._update(OPERATOR, replace(spec, mode=ServiceMode(replicas=0)))
            await self.cluster.wait(1)
        if self.cluster.workers[node].is_reachable:
            self.model.log.append(f"{node} is pruned")
            self.model.lineage.erase(node, self.cluster.workers[node].volumes.keys() - self.cluster.disks.in_use(node))
            self.model.note_deletion(self.cluster, node)
        if is_stopped:
            await self.cluster.wait(self.rng.choice([0, 1]))
            await self._update(OPERATOR, replace(self.cluster.service(spec.name).spec, mode=spec.mode))

    @operation(0.5)
    async def remove_volume(self) -> None:
        """Scale the database to zero and remove its volume by name, after which it may start empty."""
        spec, node = self.cluster.service(self.model.database).spec, self.model.lineage.newest[DATA].node
        self.model.doomed.clear()
        await self._update(OPERATOR, replace(spec, mode=ServiceMode(replicas=0)))
        await self.cluster.wait(1)
        worker = self.cluster.workers[node]
        if worker.is_reachable and DATA in worker.volumes and DATA not in self.cluster.disks.in_use(node):
            self.model.log.append(f"{DATA} is removed from {node}")
            self.model.lineage.give_up([DATA])
            self.model.lineage.erase(node, [DATA], gives_up_data=True)
            self.model.note_deletion(self.cluster, node)
        await self._update(OPERATOR, replace(self.cluster.service(spec.name).spec, mode=spec.mode))

    @operation(1)
    async def release(self) -> None:
        """Let the database start without its data, if it waits for that."""
        name = self.model.database
        if not self.cluster.serving(name):
            was_given_up = self.model.lineage.newest[DATA].is_given_up
            self.model.lineage.give_up([DATA])
            if await self._call(ADMIN, "ReleaseService", may_refuse=True, ref=name):
                self.model.disturb(self.cluster, DATA)
            else:
                self.model.lineage.newest[DATA].is_given_up = was_given_up

    @operation(1)
    async def acknowledge_data(self) -> None:
        """Each call may free a group of services to move, and to leave data behind again."""
        for issue in await self.cluster.issues():
            if issue.condition == Condition.DATA_LEFT_BEHIND:
                self.model.left_behind.discard(issue.name)
                await self._call(OPERATOR, "AcknowledgeData", ref=issue.name)

    async def _start(self, method: str, volume: str, may_refuse: object, **fields) -> VolumeTransfer | None:
        if (response := await self._call(ADMIN, method, may_refuse=may_refuse, **fields)) is None:
            return None
        transfer = from_proto(response.transfer, VolumeTransfer)
        self.model.note_start(self.cluster, f"transfer {transfer.id}")
        if self.cluster.operations().keys().isdisjoint(("reboots", "conversion", "upgrade")):
            self.model.older_than_restarts.add(transfer.id)
        if may_refuse or self._is_broken(volume):
            self.model.disturbed.add(transfer.id)
        return transfer

    def _has_obstacle(self, volume: str, node: str) -> bool:
        """Return whether the model knows a reason why a node cannot get a volume's data."""
        is_busy = any(volume in transfer.volumes for transfer in self.cluster.transfers())
        is_closed = self._is_down(node) or self.cluster.node(node).spec.availability is not Availability.ACTIVE
        specs = [self.cluster.service(name).spec for name in self.model.users_of(self.cluster, volume)]
        is_excluded = node == MANAGER and any(spec.task.placement.constraints for spec in specs)
        has_other_copy = self.model.gave_up_data and volume in self.cluster.workers[node].volumes
        needs_repair = bool(self.cluster.node(node).description.program_faults)
        return is_busy or is_closed or is_excluded or has_other_copy or needs_repair

    def _would_upgrade(self, volume: str) -> bool:
        """Return whether a dump would be loaded into an unproven new image, which needs its backup's id."""
        service = self.cluster.service(self.model.database)
        spec, previous = service.spec, service.previous_spec or service.spec
        is_dumped = volume == DATA and spec.backup is not None and spec.backup.mode is BackupMode.DUMP
        is_new = spec.task.container.image != previous.task.container.image
        return is_dumped and is_new and not (service.current_verdict and service.current_verdict.is_proven)

    def _is_broken(self, volume: str) -> bool:
        """Return whether the service cannot start, so that it could not load a dump either."""
        specs = (self.cluster.service(name).spec for name in self.model.users_of(self.cluster, volume))
        return any(is_bad(spec.task.container.image) for spec in specs)

    def _is_down(self, node: str) -> bool:
        return not self.cluster.workers[node].is_reachable or self.cluster.node(node).state is NodeState.DOWN

    def _has_data(self, volume: str) -> bool:
        lineage = self.model.lineage
        kept = {name: lineage.newest[name] for name in self.model.kept_with(volume)}
        return all(
            lineage.is_in_place(name) and not (newest.is_given_up or newest.is_forgotten or newest.is_rolled_back)
            for name, newest in kept.items()
        )

    def _is_target_read_only(self) -> bool:
        return any(target.is_read_only for target in self.cluster.store.view().all(BACKUP_TARGETS))
