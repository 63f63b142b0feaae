"""Scripted scenarios on the simulated cluster, with the stack of `model.py` deployed."""

from __future__ import annotations

import asyncio
import functools
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.model.cluster.node import ManagerStatus
from swarmpy.model.cluster.reboot import RebootStep
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import Availability, VolumeAffinity
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import to_proto
from tests.sim.production.cluster import SimulatedCluster, simulated_cluster
from tests.sim.production.model import ADMIN, WEB, Model, image
from tests.sim.production.operations import Operations
from tests.sim.production.rules import TaskObserver
from tests.sim.production.virtual_time import VirtualTimeLoop
from tests.sim.production.worker import TICK_S


class Shop:
    """The stack of `production/model.py`: two web replicas, a database, and three members on three nodes."""

    def __init__(self, cluster: SimulatedCluster, model: Model) -> None:
        self.cluster, self.model = cluster, model

    def nodes_of(self, service: str) -> list[str]:
        return sorted(process.node for process in self.cluster.serving(service))

    def tasks_of(self, service: str) -> list[Task]:
        tasks = list(self.cluster.store.view().find(TASKS, "service_id", self.cluster.service(service).id))
        assert tasks
        return tasks

    def step(self, name: str) -> RebootStep | None:
        return self.cluster.node(name).reboot_step

    def message(self, name: str) -> str:
        return self.cluster.node(name).reboot.message

    def rebooted(self) -> dict[str, int]:
        return {name: worker.boots - 1 for name, worker in self.cluster.workers.items() if worker.boots > 1}

    async def reboot(self, *names: str, **fields) -> None:
        await self.cluster.call(ADMIN, "RebootNodes", refs=names, **fields)

    async def cancel(self) -> None:
        await self.cluster.call(ADMIN, "CancelReboots")

    async def impact(self, *names: str) -> list[str]:
        return list((await self.cluster.call(ADMIN, "GetRebootImpact", refs=names)).warnings)

    async def conditions(self) -> set[str]:
        return {issue.condition for issue in await self.cluster.issues()}

    async def until(self, holds: Callable[[], object], always: Callable[[], object] = lambda: True) -> None:
        for _ in range(1000):
            assert always()
            if holds():
                return
            await self.cluster.wait(TICK_S)
        pytest.fail(f"stuck: {[(node.name, node.maintenance) for node in self.cluster.store.view().all(NODES)]}")

    async def finish(self, always: Callable[[], object] = lambda: True) -> None:
        await self.until(lambda: not any(node.reboot for node in self.cluster.store.view().all(NODES)), always)

    async def set_availability(self, name: str, availability: Availability) -> None:
        node = self.cluster.node(name)
        spec = to_proto(replace(node.spec, availability=availability))
        await self.cluster.call(ADMIN, "UpdateNode", node_id=name, version=node.version, spec=spec)

    async def create(self, spec: ServiceSpec, name: str, **changes) -> None:
        await self.cluster.call(ADMIN, "CreateService", spec=to_proto(replace(spec, name=name, routes=(), **changes)))
        await self.cluster.wait(15)

    async def start_canary(self) -> None:
        """Release a new image of the web service, and wait until its one canary awaits promotion."""
        old = self.cluster.service(WEB)
        task = replace(old.spec.task, container=replace(old.spec.task.container, image=image(1)))
        spec = replace(old.spec, task=task, release=RolloutPolicy(canary_tasks=1))
        await self.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=to_proto(spec))
        await self.until(lambda: self.cluster.service(WEB).release.stage is RolloutStage.AWAITING_PROMOTION)

    async def change(self, table, row_id: str, **changes) -> None:
        await self.cluster.store.update(lambda tx: tx.update(table, replace(tx.get(table, row_id), **changes)))

    async def set_affinity(self, name: str, affinity: VolumeAffinity, **changes) -> None:
        """Change a service's volume affinity, which restarts no task."""
        old = self.cluster.service(name)
        placement = replace(old.spec.task.placement, volume_affinity=affinity)
        spec = to_proto(replace(old.spec, task=replace(old.spec.task, placement=placement), **changes))
        await self.cluster.call(ADMIN, "UpdateService", service_id=old.id, version=old.version, spec=spec)

    @asynccontextmanager
    async def without_groups(self) -> AsyncIterator[None]:
        """Place sharers of a volume separately, to reach a state that a release before 0.9.0 may have left."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("swarmpy.manager.volumes.groups._group_of_several", lambda *_: None)
            yield

    async def make_managers(self, *names: str) -> None:
        """Make these nodes the Raft group. The first is the leader."""
        self.cluster.raft.voters = set(range(1, len(names) + 1))
        for number, name in enumerate(names, 1):
            await self.change(NODES, name, manager=ManagerStatus(raft_id=number, reachable=True))


def scenario(test):
    """Run a test against the stack in virtual time, and check the rules that the nodes observe."""

    async def run(**parameters) -> None:
        model = Model()
        observer = TaskObserver(model)
        async with simulated_cluster(observer) as cluster:
            observer.cluster = cluster
            await Operations(cluster, model, random.Random(0)).create_stack()
            await cluster.wait(10)
            await test(Shop(cluster, model), **parameters)
            assert not model.violations

    @functools.wraps(test)
    def wrapper(world: None, **parameters) -> None:
        with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
            runner.run(run(**parameters))

    return wrapper
