"""Tests of the task reaper, with a real store and orchestrator."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager

from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.orchestrator.reaper import TaskReaper
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.spec.service_spec import RestartPolicy, TaskSpec
from swarmpy.model.states import NodeState, TaskState
from tests.support.clock import FakeClock
from tests.support.cluster import FakeCluster, random_source, run_control_loops, service_spec
from tests.support.store import running_store

AT_ONCE = TaskSpec(restart=RestartPolicy(delay_s=0.0))


def both(cluster: FakeCluster) -> AbstractAsyncContextManager[None]:
    store = cluster.store
    return run_control_loops(Orchestrator(store, clock=cluster.clock, random_bytes=random_source()), TaskReaper(store))


async def new_cluster(store: Store) -> FakeCluster:
    cluster = FakeCluster(store, FakeClock())
    await cluster.add_nodes("a", "b")
    return cluster


async def test_removed_tasks_and_versions_are_deleted() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        async with both(cluster):
            await cluster.create_service(service_spec(replicas=300))
            await cluster.settle()
            await cluster.update_service("web", service_spec(replicas=2))
            await cluster.settle()
            assert len(cluster.tasks("web")) == 2
            await cluster.remove_service("web")
            await cluster.settle()
            assert cluster.tasks("web") == []
            assert list(store.view().all(SERVICE_VERSIONS)) == []


async def test_removed_task_on_a_down_node_is_deleted_immediately() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        async with both(cluster):
            await cluster.create_service(service_spec(replicas=2))
            await cluster.settle()
            await cluster.change_node("a", state=NodeState.DOWN)
            await cluster.settle()
            assert [t.state for t in cluster.tasks("web") if t.node_id == "a"] == [TaskState.RUNNING]
            await cluster.remove_service("web")
            await cluster.settle()
            assert cluster.tasks("web") == []


async def test_history_limit_and_changes_to_it_are_applied() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        await cluster.limit_history(3)
        async with both(cluster):
            await cluster.create_service(service_spec(replicas=1, task=AT_ONCE))
            for _ in range(6):
                await cluster.settle()
                (alive,) = cluster.running("web")
                await cluster.end_task(alive.id)
            await cluster.settle()
            kept = cluster.tasks("web")
            assert [task.state for task in kept] == [TaskState.FAILED, TaskState.FAILED, TaskState.RUNNING]
            assert kept[-1].attempts == 6

            def change(tx: Transaction) -> None:
                (row,) = tx.all(CLUSTERS)
                tx.delete(CLUSTERS, row.id)
                tx.create(CLUSTERS, type(row)(id=row.id, spec=ClusterSpec(task_history_limit=1)))

            await store.update(change)
            await cluster.settle()
            assert [task.id for task in cluster.tasks("web")] == [kept[-1].id]


async def test_old_versions_are_deleted_once_no_task_or_rollback_needs_them() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        await cluster.limit_history(1)
        async with both(cluster):
            await cluster.create_service(service_spec(replicas=2))
            for number in range(2, 6):
                await cluster.settle()
                await cluster.update_service("web", service_spec(replicas=2, image=f"app:{number}"))
            await cluster.settle()
            for _ in ("the proof", "the monitor period"):
                await cluster.clock.advance(11)
                await cluster.settle()
            assert {task.spec_version for task in cluster.tasks("web")} == {5}
            assert sorted(version.number for version in store.view().all(SERVICE_VERSIONS)) == [4, 5]


async def test_leftovers_of_the_previous_leader_are_deleted() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        orchestrator = Orchestrator(store, clock=cluster.clock, random_bytes=random_source())
        async with run_control_loops(orchestrator):
            await cluster.create_service(service_spec(replicas=250))
            await cluster.settle()
            await cluster.remove_service("web")
            await cluster.settle()
        assert len(cluster.tasks("web")) == 250
        async with run_control_loops(TaskReaper(store)):
            await cluster.settle()
            assert list(store.view().all(TASKS)) == []
            assert list(store.view().all(SERVICE_VERSIONS)) == []
