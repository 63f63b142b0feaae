"""Tests of automatic rebalancing onto new nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest

from swarmpy.manager.scheduler.loop import Scheduler
from swarmpy.manager.scheduler.rebalancer import Rebalancer
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.states import NodeState, TaskState, UpdateState
from swarmpy.model.workload.service import Service, UpdateStatus
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import put, running_store
from tests.unit.manager.scheduler.test_loop import change, pending
from tests.unit.manager.scheduler.test_placement import make_node, make_version


class Room:
    """Two services of four tasks each, all on node a, and the loops."""

    def __init__(self, store: Store, clock: FakeClock) -> None:
        self.store = store
        self.clock = clock

    def service(self, name: str = "web") -> Service:
        found = self.store.view().get(SERVICES, name)
        assert found is not None
        return found

    def targets(self, name: str = "web") -> list[str]:
        return [move.node_id for move in self.service(name).moves]

    async def finish(self, name: str) -> None:
        """Do what the orchestrator does."""
        for move in self.service(name).moves:
            await change(self.store, TASKS, move.task_id, node_id=move.node_id)
        status = UpdateStatus(state=UpdateState.COMPLETED)
        await change(self.store, SERVICES, name, moves=(), update_status=status)
        await settle()


@asynccontextmanager
async def room(after_s: float = 60.0) -> AsyncIterator[Room]:
    async with running_store() as store:
        clock = FakeClock()
        await put(store, CLUSTERS, Cluster(id="c", spec=ClusterSpec(rebalance_after_s=after_s)))
        await put(store, NODES, make_node("a"))
        for name in ("api", "web"):
            spec = ServiceSpec(name=name, mode=ServiceMode(replicas=4))
            await put(store, SERVICES, Service(id=name, spec=spec))
            await put(store, SERVICE_VERSIONS, make_version(name))
            rows = (
                msgspec.structs.replace(pending(i, name), node_id="a", state=TaskState.RUNNING) for i in range(1, 5)
            )
            await put(store, TASKS, *rows)
        scheduler = Scheduler(store, clock)
        async with run_control_loops(scheduler, Rebalancer(store, clock, scheduler.plan_moves)):
            await clock.advance(after_s)
            yield Room(store, clock)


async def test_stable_node_receives_tasks_one_service_at_a_time() -> None:
    async with room() as r:
        await put(r.store, NODES, make_node("b"))
        await r.clock.advance(59)
        assert r.targets("api") == r.targets("web") == []
        await r.clock.advance(2)
        assert (r.targets("api"), r.targets("web")) == (["b", "b"], [])
        await r.finish("api")
        assert r.targets("web") == ["b", "b"]
        await r.finish("web")
        await r.clock.advance(600)
        assert r.targets("api") == r.targets("web") == []


async def test_flapping_node_gets_no_tasks_and_delays_no_others() -> None:
    async with room() as r:
        await put(r.store, NODES, make_node("b"), make_node("c"))
        for _ in range(3):
            await r.clock.advance(25)
            await change(r.store, NODES, "c", state=NodeState.DOWN)
            await settle()
            await change(r.store, NODES, "c", state=NodeState.READY)
            await settle()
        assert r.targets("api") == ["b", "b"]


async def test_updating_service_is_rebalanced_after_its_update() -> None:
    async with room() as r:
        await change(r.store, SERVICES, "api", update_status=UpdateStatus(state=UpdateState.UPDATING))
        await put(r.store, NODES, make_node("b"))
        await r.clock.advance(61)
        assert (r.targets("api"), r.targets("web")) == ([], ["b", "b"])
        await r.finish("web")
        await change(r.store, SERVICES, "api", update_status=UpdateStatus(state=UpdateState.COMPLETED))
        await settle()
        assert r.targets("api") == ["b", "b"]


@pytest.mark.parametrize("later", [False, True])
async def test_nothing_moves_unless_rebalancing_is_enabled(later: bool) -> None:
    async with room(0.0) as r:
        await put(r.store, NODES, make_node("b"))
        await r.clock.advance(600)
        assert r.targets("api") == []
        if later:
            await change(r.store, CLUSTERS, "c", spec=ClusterSpec(rebalance_after_s=60.0))
            await settle()
            assert r.targets("api") == ["b", "b"]
