"""A model-based test of a replica's own files, under random writes, crashes, outages, drains, deploys and elections.

The nodes are simulated: they do with the files what the leader's assignments say, as the real ones do.
"""

from __future__ import annotations

import asyncio
import itertools
import random

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec, UpdateConfig
from swarmpy.model.states import Availability, FileFate, KeptFiles, TaskState, UpdateOrder
from swarmpy.rpc.convert import to_proto
from tests.sim.production.cluster import MANAGER, simulated_cluster
from tests.sim.production.model import ADMIN, Model, image
from tests.sim.production.rules import TaskObserver
from tests.sim.production.shop import Shop
from tests.sim.production.virtual_time import VirtualTimeLoop
from tests.sim.production.worker import Process, Worker

APP = "app"
STEPS = 25


class FileWorker(Worker):
    """A node that knows the files of each container, and those that it has rescued."""

    def __init__(self, *args) -> None:
        super().__init__(*args)
        self.files: dict[str, set[int]] = {}
        self.rescued: set[int] = set()

    def _set_status(self, process: Process, **fields) -> None:
        if "state" in fields and self.files.get(process.id):
            fields["kept_files"] = KeptFiles.DATA
        if fields.get("state") is TaskState.RUNNING:
            fields["pid"] = 1
        super()._set_status(process, **fields)

    def _start(self, process: Process, required) -> None:
        earlier = self.processes.get(self._assignments[process.id].continues)
        if earlier is not None and earlier.status.state.is_stopped:
            self.files[process.id] = self.files.pop(earlier.id, set())
        super()._start(process, required)

    def _follow(self, process: Process, task: pb.AssignedTask) -> None:
        super()._follow(process, task)
        self._release(process)

    def _forget_if_withdrawn(self, process: Process) -> None:
        self._release(process)
        super()._forget_if_withdrawn(process)

    def _release(self, process: Process) -> None:
        if process.status.state.is_stopped:
            fate = self._assignments[process.id].file_fate
            if fate == FileFate.RESCUE or (fate == FileFate.KEEP and not process.is_assigned):
                self.rescued |= self.files.get(process.id, set())


class Replica:
    """One replica. `expected` has the files that it has written since its last update or move."""

    def __init__(self, shop: Shop, rng: random.Random) -> None:
        self.shop, self.cluster, self.rng, self.numbers = shop, shop.cluster, rng, itertools.count(1)
        self.expected: set[int] = set()

    @property
    def process(self) -> Process:
        (process,) = self.cluster.serving(APP)
        return process

    @property
    def node(self) -> FileWorker:
        return self.cluster.workers[self.process.node]

    async def settle(self) -> None:
        await self.cluster.wait(40)
        await self.shop.until(lambda: len(self.cluster.serving(APP)) == 1)

    async def deploy(self, name: str) -> None:
        old = self.cluster.service(APP)
        task = replace(old.spec.task, container=replace(old.spec.task.container, image=name))
        spec = to_proto(replace(old.spec, task=task))
        await self.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)

    async def write(self) -> None:
        self.expected.add(number := next(self.numbers))
        self.node.files.setdefault(self.process.id, set()).add(number)

    async def crash(self) -> None:
        self.node.crash(self.process)

    async def crash_during_election(self) -> None:
        await self.cluster.stop_leader()
        self.node.crash(self.process)
        await self.cluster.elect_leader()

    async def fail_starts(self) -> None:
        node = self.node
        node.start_faults[APP] = "crash"
        node.crash(self.process)
        await self.cluster.wait(self.rng.uniform(5, 300))
        node.start_faults.clear()

    async def update(self) -> None:
        await self.deploy(image(next(self.numbers)))
        self.expected.clear()

    async def lose_node(self) -> bool:
        node = self.node
        if node.name != MANAGER:
            node.disconnect(loses_power=self.rng.random() < 0.7)
            await self.cluster.wait(self.rng.choice((1, 120)))
            if self.rng.random() < 0.3 and any(other.node != node.name for other in self.cluster.serving(APP)):
                await self.deploy(image(next(self.numbers)))
                await self.cluster.wait(40)
            node.is_reachable = True
        return True

    async def drain(self) -> bool:
        name = self.node.name
        await self.shop.set_availability(name, Availability.DRAIN)
        await self.cluster.wait(40)
        await self.shop.set_availability(name, Availability.ACTIVE)
        return True

    async def step(self) -> None:
        """Run a random operation. Those that return True may move the replica."""
        operations = (self.crash, self.crash_during_election, self.fail_starts, self.update, self.lose_node, self.drain)
        operation, before = self.rng.choice((*operations, *[self.write] * 4)), self.node
        may_move = await operation()
        await self.settle()
        if may_move and self.node is not before:
            assert self.expected <= before.rescued, operation.__name__
            self.expected.clear()
        assert self.node.files.get(self.process.id, set()) == self.expected, operation.__name__
        assert self.expected.isdisjoint(self.node.rescued), operation.__name__


async def run(seed: int) -> None:
    rng, model = random.Random(seed), Model()
    async with simulated_cluster(TaskObserver(model), worker_class=FileWorker) as cluster:
        shop = Shop(cluster, model)
        await shop.change(CLUSTERS, "c", spec=ClusterSpec(task_history_limit=rng.choice((0, 1, 5))))
        update = UpdateConfig(order=rng.choice(list(UpdateOrder)))
        await shop.create(
            ServiceSpec(name=APP, task=TaskSpec(container=ContainerSpec(image=image(0))), update=update), APP
        )
        replica = Replica(shop, rng)
        await replica.settle()
        for _ in range(STEPS):
            await replica.step()


@pytest.mark.parametrize("seed", range(8))
def test_each_file_is_in_the_task_or_rescued_unless_an_update_dropped_it(seed):
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        runner.run(run(seed))
