"""Tests of stored timestamps after wall-clock jumps and outages."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.manager.orchestrator.departures import HANDOVER_TIMEOUT_S
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.model.spec.rollout import DEFAULT_DEADLINE_S
from swarmpy.model.spec.service_spec import RestartPolicy, UpdateConfig
from swarmpy.model.states import Availability, UpdateOrder, UpdateState
from swarmpy.util.clock import WALL_POLL_INTERVAL_S
from tests.support.clock import FakeClock, settle
from tests.support.cluster import FakeCluster, TaskBehavior, random_source, run_control_loops, service_spec
from tests.support.store import running_store


def orchestrator(cluster: FakeCluster, seed: int = 0) -> Orchestrator:
    return Orchestrator(cluster.store, clock=cluster.clock, random_bytes=random_source(seed))


async def test_clock_set_back_delays_no_restart_or_update() -> None:
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.add_nodes("a", "b", "c")
        delayed = msgspec.structs.replace(service_spec().task, restart=RestartPolicy(delay_s=5.0))
        await cluster.create_service(service_spec("held", replicas=1, task=delayed))
        update = UpdateConfig(delay_s=10.0, monitor_s=5.0)
        await cluster.create_service(service_spec(replicas=2, update=update))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            (task,) = cluster.running("held")
            await cluster.end_task(task.id)
            await cluster.update_service("web", service_spec(replicas=2, update=update, image="app:2"))
            await cluster.settle()
            assert not cluster.running("held")
            cluster.clock.shift_wall_clock(-900.0)
            for _ in range(4):
                await cluster.clock.advance(WALL_POLL_INTERVAL_S)
                await cluster.settle()
            assert len(cluster.running("held")) == 1
            assert cluster.service("web").update_status.state is UpdateState.COMPLETED


@pytest.mark.parametrize("by_s", [-900.0, 900.0])
async def test_handover_timeout_survives_clock_jumps(by_s: float) -> None:
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.add_nodes("a", "b")
        await cluster.create_service(service_spec(replicas=1, update=UpdateConfig(order=UpdateOrder.START_FIRST)))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            (old,) = cluster.running("web")
            cluster.workers.script = lambda task: TaskBehavior.SERVE if task.id == old.id else TaskBehavior.NEVER_READY
            await cluster.change_node(old.node_id, availability=Availability.DRAIN)
            await cluster.settle()
            cluster.clock.shift_wall_clock(by_s)
            await cluster.clock.advance(HANDOVER_TIMEOUT_S / 2)
            await cluster.settle()
            assert cluster.running("web") == [old]
            await cluster.clock.advance(HANDOVER_TIMEOUT_S)
            await cluster.settle()
            assert cluster.running("web") == []


async def test_outage_during_an_update_does_not_fail_its_tasks() -> None:
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.add_nodes("a", "b", "c")
        await cluster.create_service(service_spec())
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            await cluster.update_service("web", service_spec(image="app:2"))
            await settle()
            await cluster.step()
        await cluster.clock.advance(6 * DEFAULT_DEADLINE_S)
        async with run_control_loops(orchestrator(cluster, seed=1)):
            for _ in range(3):
                await cluster.settle()
                await cluster.clock.advance(UpdateConfig().monitor_s)
            assert cluster.service("web").update_status.state is UpdateState.COMPLETED


async def test_an_update_is_resumed_by_a_leader_whose_clock_is_behind() -> None:
    """What failed before was created later than the update is asked for now, by the clocks."""
    async with running_store() as store:
        cluster = FakeCluster(
            store, FakeClock(), lambda task: TaskBehavior.FAIL if task.spec_version == 2 else TaskBehavior.SERVE
        )
        await cluster.add_nodes("a", "b")
        await cluster.create_service(service_spec())
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            await cluster.update_service("web", service_spec(image="app:2"))
            await cluster.settle()
            assert cluster.service("web").update_status.state is UpdateState.PAUSED
        cluster.clock.shift_wall_clock(-900.0)
        cluster.workers.script = lambda task: TaskBehavior.SERVE
        async with run_control_loops(orchestrator(cluster, seed=1)):
            await cluster.update_service("web", service_spec(image="app:2", replicas=4))
            await cluster.settle()
            await cluster.clock.advance(UpdateConfig().monitor_s)
            assert cluster.service("web").update_status.state is UpdateState.COMPLETED


async def test_update_is_not_stuck_on_tasks_created_in_the_future() -> None:
    async with running_store() as store:
        cluster = FakeCluster(
            store, FakeClock(), lambda task: TaskBehavior.NEVER_READY if task.spec_version == 2 else TaskBehavior.SERVE
        )
        await cluster.add_nodes("a", "b")
        cluster.clock.shift_wall_clock(86_400.0)
        await cluster.create_service(service_spec())
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
        cluster.clock.shift_wall_clock(-86_400.0)
        async with run_control_loops(orchestrator(cluster, seed=1)):
            await cluster.update_service("web", service_spec(image="app:2"))
            await cluster.settle()
            await cluster.clock.advance(DEFAULT_DEADLINE_S - WALL_POLL_INTERVAL_S)
            assert cluster.service("web").update_status.state is UpdateState.UPDATING
            await cluster.clock.advance(6 * WALL_POLL_INTERVAL_S)
            assert cluster.service("web").update_status.state is UpdateState.PAUSED
