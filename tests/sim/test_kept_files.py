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
from swarmpy.model.cluster.reboot import REBOOT_STUCK_S
from swarmpy.model.spec.service_spec import ContainerSpec, Placement, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig
from swarmpy.model.states import Availability, FileFate, KeptFiles, ModeKind, TaskState, UpdateOrder, VolumeAffinity
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import to_proto
from tests.sim.production.cluster import MANAGER, simulated_cluster
from tests.sim.production.model import ADMIN, Model, image
from tests.sim.production.rules import TaskObserver
from tests.sim.production.shop import Shop
from tests.sim.production.sick_nodes import _FAULTS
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
            fields |= {"pid": 1, "reason": ""}
        super()._set_status(process, **fields)

    def _start(self, process: Process, required) -> None:
        earlier = self.processes.get(self._assignments[process.id].continues)
        if earlier is not None and not earlier.status.state.is_stopped and self.files.get(earlier.id):
            self._set_status(process, state=TaskState.READY, reason=Reason.HELD_BY_OTHER_TASK.value)
            return
        if earlier is not None and earlier.status.state.is_stopped:
            self.files[process.id] = self.files.pop(earlier.id, set())
        super()._start(process, required)

    def tick(self) -> None:
        super().tick()
        for process in list(self.processes.values()):
            if process.status.state is TaskState.READY and process.status.reason == Reason.HELD_BY_OTHER_TASK:
                self._follow(process, self._assignments[process.id])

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
        self.node._set_status(self.process, kept_files=KeptFiles.DATA)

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

    async def restart(self) -> None:
        await self.cluster.call(ADMIN, "RestartService", ref=APP)

    async def force_update(self) -> None:
        old = self.cluster.service(APP)
        spec = to_proto(replace(old.spec, task=replace(old.spec.task, force_update=old.spec.task.force_update + 1)))
        await self.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)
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

    async def reboot(self) -> None:
        await self.cluster.wait(5)  # the node reports the files
        await self.shop.reboot(self.node.name)
        await self.shop.finish()

    async def crash_while_paused(self) -> None:
        name = self.node.name
        await self.shop.set_availability(name, Availability.PAUSE)
        await self.crash()
        await self.settle()
        await self.shop.set_availability(name, Availability.ACTIVE)

    async def step(self) -> None:
        """Run a random operation. Those that return True may move the replica."""
        operations = (self.crash, self.crash_during_election, self.fail_starts, self.update, self.lose_node, self.drain)
        operations += (self.reboot, self.crash_while_paused, self.restart, self.restart, self.force_update)
        await self.check(self.rng.choice((*operations, *[self.write] * 5)))

    async def check(self, operation) -> None:
        before = self.node
        may_move = await operation()
        await self.settle()
        if may_move and self.node is not before:
            assert self.expected <= before.rescued, operation.__name__
            self.expected.clear()
        assert self.node.files.get(self.process.id, set()) == self.expected, operation.__name__
        assert self.expected.isdisjoint(self.node.rescued), operation.__name__


def simulate(steps, seed: int = 0, *, history: int | None = None, **fields) -> None:
    async def run() -> None:
        rng, model = random.Random(seed), Model()
        async with simulated_cluster(TaskObserver(model), worker_class=FileWorker) as cluster:
            shop, limit = Shop(cluster, model), rng.choice((0, 1, 5)) if history is None else history
            await shop.change(CLUSTERS, "c", spec=ClusterSpec(task_history_limit=limit))
            update = UpdateConfig(order=rng.choice(list(UpdateOrder)))
            spec = ServiceSpec(name=APP, task=TaskSpec(container=ContainerSpec(image=image(0))), update=update)
            await shop.create(spec, APP, **fields)
            replica = Replica(shop, rng)
            await replica.settle()
            await steps(replica)

    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        runner.run(run())


def placed(**placement) -> TaskSpec:
    return TaskSpec(container=ContainerSpec(image=image(0)), placement=Placement(**placement))


ON_WORKERS = (f"node.id!={MANAGER}",)


@pytest.mark.parametrize("seed", range(8))
def test_each_file_is_in_the_task_or_rescued_unless_an_update_dropped_it(seed):
    async def steps(replica):
        for _ in range(STEPS):
            await replica.step()

    simulate(steps, seed)


@pytest.mark.parametrize("history", [0, 5])
@pytest.mark.parametrize("kind", [ModeKind.REPLICATED, ModeKind.GLOBAL])
def test_files_outlast_a_planned_reboot(kind, history):
    async def steps(replica):
        await replica.write()
        await replica.cluster.wait(5)
        assert f"{APP} will be down" in " ".join(await replica.shop.impact(replica.node.name))
        await replica.check(replica.reboot)

    fields = {"mode": ServiceMode(kind=kind), "task": placed(constraints=("node.id==w1",))}
    simulate(steps, history=history, **(fields if kind.is_global else {}))


def test_a_replica_with_data_restarts_on_its_paused_node():
    async def steps(replica):
        await replica.write()
        await replica.check(replica.crash_while_paused)

    simulate(steps)


@pytest.mark.parametrize("affinity", [None, VolumeAffinity.NONE])
def test_a_replica_moves_if_it_opts_out_or_its_rebooted_node_is_overdue(affinity):
    async def steps(replica):
        await replica.write()
        await replica.cluster.wait(5)
        (home := replica.node).boot_time_s = float("inf")
        await replica.shop.reboot(home.name)
        await replica.cluster.wait(REBOOT_STUCK_S / 2)
        assert len(replica.cluster.serving(APP)) == (1 if affinity else 0)
        await replica.cluster.wait(REBOOT_STUCK_S)
        assert replica.node is not home

    simulate(steps, task=placed(constraints=ON_WORKERS, **({"volume_affinity": affinity} if affinity else {})))


@pytest.mark.parametrize("has_data", [True, False])
def test_a_new_leader_leaves_only_a_task_with_data_on_its_faulty_node(has_data):
    async def steps(replica):
        if has_data:
            await replica.write()
        await replica.cluster.wait(5)
        home = replica.node
        await replica.cluster.stop_leader()
        home.fall_sick(_FAULTS[0], can_stop=True)
        await replica.cluster.elect_leader()
        await replica.settle()
        assert (replica.node is home) is has_data

    simulate(steps, task=placed(constraints=ON_WORKERS))
