"""What goes wrong: lost nodes, leaders and disks, old snapshots, corrupt data and backups that hang."""

from __future__ import annotations

from swarmpy.model.states import NodeState
from swarmpy.model.storage.volume_copy import VolumeCopy
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import NODE_NAMES
from tests.sim.production.data_operations import DataOperations
from tests.sim.production.lineage import last_write
from tests.sim.production.model import DATA
from tests.sim.production.worker import USE_SPEEDUP

UNNOTICED_ROLLBACK_S = 600 / USE_SPEEDUP
"""The manual's ten minutes: a rollback of a disk may lose this much of a running replica's writes, and no more."""

Disk = dict[str, tuple[VolumeCopy, list[int]]]
"""The record and the contents of each volume of a node."""


class Faults(Actor):
    _disk_snapshot: tuple[str, Disk, float] | None = None

    @operation(2.5)
    async def lose_node(self) -> None:
        """Cut a node off or switch it off until the manager notices, or bring the lost one back."""
        workers = [worker for worker in self.cluster.workers.values() if worker.returns_at is None]
        lost = [worker for worker in workers if not worker.is_reachable]
        worker, loses_power = lost[0] if lost else self.rng.choice(workers), self.rng.random() < 0.5
        self.model.log.append(f"{worker.name} {'returns' if lost else 'loses power' if loses_power else 'is cut off'}")
        if lost:
            worker.is_reachable = True
        else:
            self.model.note_outage(self.cluster, worker.name)
            worker.disconnect(loses_power=loses_power)
        while (self.cluster.node(worker.name).state is NodeState.DOWN) == worker.is_reachable:
            await self.cluster.wait(1)

    @operation(1.5)
    async def change_leader(self) -> None:
        await self.cluster.elect_leader()
        await self.cluster.wait(1)

    @operation(1)
    async def lose_disk(self) -> None:
        """Boot a node without the disk that has its volumes."""
        node = self.rng.choice([self.model.lineage.newest[DATA].node, self.rng.choice(NODE_NAMES)])
        if self.cluster.workers[node].is_reachable:
            self.model.log.append(f"{node} loses its disk")
            await self._reboot_with(node, {})

    @operation(1.5)
    async def roll_back_disk(self) -> None:
        """Take a snapshot of the database's disk or, if there is one, boot its node from it."""
        if self._disk_snapshot is None:
            node, contents = self.model.lineage.newest[DATA].node, self.cluster.disks.contents
            volumes = self.cluster.workers[node].volumes.items()
            disk = {name: (record, list(contents[node, name])) for name, record in volumes}
            self._disk_snapshot = node, disk, self.cluster.clock.now()
        elif self.cluster.workers[self._disk_snapshot[0]].is_reachable:
            self.model.log.append(f"the disk of {self._disk_snapshot[0]} is rolled back")
            await self._reboot_with(*self._disk_snapshot)
            self._disk_snapshot = None

    @operation(1)
    async def restore_old_snapshot(self) -> None:
        """Save the swarm's state, move the database, and restore that state."""
        cluster, model = self.cluster, self.model
        if cluster.operations() or not all(worker.has_session for worker in cluster.workers.values()):
            return
        snapshot = cluster.store.snapshot()
        if await DataOperations(cluster, model, self.rng).move(DATA):
            await cluster.wait_until(lambda: not cluster.transfers(), self.rng.choice([8, 30]))
            model.log.append("the swarm's state is restored")
            model.waits.clear()
            model.left_behind.clear()
            model.excused.add(DATA)
            model.lineage.newest[DATA].is_forgotten = True
            model.is_restoring_state = True  # tasks that it has forgotten stop
            await cluster.restore_state(snapshot)
            await cluster.wait(1)
            model.is_restoring_state = False

    @operation(1)
    async def corrupt_database(self) -> None:
        """Make a write after which the database crashes at each start. Only an earlier backup repairs that."""
        running = self.cluster.serving(self.model.database)
        if running and self.cluster.backup_store.points[DATA] and not self.model.corrupt_writes:
            self.model.good_backup = self.cluster.backup_store.points[DATA][-1].id
            await self.cluster.wait(0.5)
            self.model.log.append("the database corrupts its data")
            self.model.corrupt_writes.add(self.cluster.disks.writes[DATA][-1])
            for process in running:
                process.has_corrupt_data = True

    @operation(0.7)
    async def hang_backups(self) -> None:
        """Let the backups that start from now on hang, or work again."""
        store = self.cluster.backup_store
        store.hanging = set() if store.hanging else set(self.model.lineage.newest)
        self.model.log.append(f"backups {'hang' if store.hanging else 'work'}")

    async def _reboot_with(self, node: str, disk: Disk, taken_at: float = 0.0) -> None:
        worker, lineage = self.cluster.workers[node], self.model.lineage
        self.model.note_outage(self.cluster, node)
        worker.disconnect(loses_power=True)
        for name, newest in lineage.newest.items():
            is_recent = newest.since <= taken_at and newest.observed_at <= taken_at + UNNOTICED_ROLLBACK_S
            if name in disk and newest.node == node and is_recent:
                newest.tolerated_writes.add(last_write(disk[name][1]))
            newest.is_rolled_back |= name in disk and newest.node == node and newest.since > taken_at
        lineage.erase(node, worker.volumes)
        for name, (record, contents) in disk.items():
            worker.volumes[name], self.cluster.disks.contents[node, name] = record, list(contents)
        self.model.note_deletion(self.cluster, node)
        await self.cluster.wait(self.rng.choice([1, 8]))
        worker.is_reachable = True
        await self.cluster.wait(1)
