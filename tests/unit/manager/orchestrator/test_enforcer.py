"""Tests of the constraint enforcer with a real store."""

from __future__ import annotations

import asyncio

import msgspec

from swarmpy.manager.orchestrator.enforcer import ConstraintEnforcer
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.node import Capability, Node, NodeDescription
from swarmpy.model.spec.service_spec import Placement, Resources, ServiceMode, TaskSpec
from swarmpy.model.states import ModeKind, NodeState, TaskState
from tests.support.clock import FakeClock, settle
from tests.support.cluster import FakeCluster, TaskBehavior, random_source, run_control_loops, service_spec
from tests.support.store import FakeProposer, put, running_store

GIB = 2**30
IN_ZONE_A = TaskSpec(placement=Placement(constraints=("node.labels.zone==a",)))


async def new_cluster(store: Store, *names: str) -> FakeCluster:
    cluster = FakeCluster(store, FakeClock())
    await cluster.add_nodes(*names)
    for name in names:
        await cluster.change_node(name, labels={"zone": "a"})
    return cluster


def orchestrator(cluster: FakeCluster) -> Orchestrator:
    return Orchestrator(cluster.store, clock=cluster.clock, random_bytes=random_source())


async def describe(cluster: FakeCluster, name: str, memory_bytes: int) -> None:
    await say(cluster, name, NodeDescription(resources=Resources(nano_cpus=4 * 10**9, memory_bytes=memory_bytes)))


async def say(cluster: FakeCluster, name: str, description: NodeDescription) -> None:
    def change(tx: Transaction) -> Node:
        row = tx.get(NODES, name)
        assert row is not None
        return tx.update(NODES, msgspec.structs.replace(row, description=description))

    await cluster.store.update(change)


async def test_a_task_leaves_a_node_that_lost_its_label() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, "a", "b")
        await cluster.create_service(service_spec(replicas=2, task=IN_ZONE_A))
        await cluster.create_service(service_spec("free", replicas=2))
        async with run_control_loops(orchestrator(cluster), ConstraintEnforcer(store)):
            await cluster.settle()
            (victim,) = (task for task in cluster.running("web") if task.node_id == "a")
            await cluster.change_node("a", labels={"zone": "b"})
            await cluster.settle()
            stopped = next(task for task in cluster.tasks("web") if task.id == victim.id)
            assert stopped.state is TaskState.SHUTDOWN
            assert stopped.desired_reason == "node a no longer meets the constraint node.labels.zone==a"
            assert len(cluster.running("web")) == 2
            assert len(cluster.tasks("free")) == 2, "without a constraint nothing moves"


async def test_tasks_on_a_node_that_shuts_down_move_after_they_stop() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, "a", "b")
        await cluster.create_service(service_spec(replicas=1))
        async with run_control_loops(orchestrator(cluster), ConstraintEnforcer(store)):
            await cluster.settle()
            (old,) = cluster.running("web")
            going = NodeDescription(hostname=old.node_id, capabilities=(Capability.DATA_PLANE,))
            await say(cluster, old.node_id, going)
            await cluster.settle()
            assert [task.desired_reason for task in cluster.tasks("web") if task.id == old.id] == [
                f"node {old.node_id} is shutting down"
            ]
            (new,) = cluster.running("web")
            assert new.id != old.id


async def test_change_made_without_a_leader_is_found_at_startup() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, "a")
        await cluster.create_service(service_spec(replicas=1, task=IN_ZONE_A))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
        await cluster.change_node("a", labels={})
        async with run_control_loops(ConstraintEnforcer(store)):
            await cluster.settle()
        assert cluster.running("web") == []


async def test_restored_label_stops_no_task() -> None:
    log = FakeProposer()
    async with running_store(log) as store:
        cluster = await new_cluster(store, "a")
        await cluster.create_service(service_spec(replicas=1, task=IN_ZONE_A))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
        async with run_control_loops(ConstraintEnforcer(store)), asyncio.TaskGroup() as group:
            log.hold = True
            group.create_task(cluster.change_node("a", labels={}))
            await settle()
            group.create_task(cluster.change_node("a", labels={"zone": "a"}))
            await settle()
            log.commit()
            await settle()
            assert store.view().get(NODES, "a") is not None
            log.release()
            await settle()
        assert len(cluster.running("web")) == 1


async def test_a_node_that_is_down_is_left_to_the_orchestrator() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, "a")
        await cluster.create_service(service_spec(replicas=1, task=IN_ZONE_A))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
        async with run_control_loops(ConstraintEnforcer(store)):
            await cluster.change_node("a", state=NodeState.DOWN, labels={})
            await cluster.settle()
            assert [task.desired_state for task in cluster.tasks("web")] == [TaskState.RUNNING]
            await cluster.change_node("a", state=NodeState.READY)
            await cluster.settle()
            assert [task.desired_state for task in cluster.tasks("web")] == [TaskState.SHUTDOWN]


async def test_newest_tasks_leave_a_node_that_has_shrunk() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, "a")
        await describe(cluster, "a", 8 * GIB)
        reserving = TaskSpec(reservations=Resources(memory_bytes=2 * GIB))
        await cluster.create_service(service_spec(replicas=4, task=reserving))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
        async with run_control_loops(ConstraintEnforcer(store)):
            await describe(cluster, "a", 5 * GIB)
            await cluster.settle()
        left = cluster.running("web")
        assert [task.slot for task in left] == [1, 2]
        reasons = {t.desired_reason for t in cluster.tasks("web") if t.desired_state is TaskState.SHUTDOWN}
        assert reasons == {"node a no longer has enough memory"}


async def test_prepared_successor_shares_its_predecessors_reservation() -> None:
    """Nodes say something new of themselves often: of routes that come with a container's network, for one."""
    async with running_store() as store:
        cluster = await new_cluster(store, "a")
        await describe(cluster, "a", 2 * GIB)
        reserving = TaskSpec(reservations=Resources(memory_bytes=2 * GIB))
        await cluster.create_service(service_spec(replicas=1, task=reserving))
        async with run_control_loops(orchestrator(cluster), ConstraintEnforcer(store)):
            await cluster.settle()
            cluster.workers.script = lambda task: TaskBehavior.NEVER_PREPARED
            await cluster.update_service("web", service_spec(replicas=1, task=reserving, image="app:2"))
            await cluster.settle()
            before = cluster.tasks("web")
            assert [(task.node_id, task.desired_state) for task in before] == [
                ("a", TaskState.RUNNING),
                ("a", TaskState.READY),
            ]
            await cluster.change_node("a", labels={"zone": "a", "new": "1"})
            await cluster.settle()
            assert cluster.tasks("web") == before


async def test_job_run_is_checked_against_its_own_template() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, "a")
        mode = ServiceMode(kind=ModeKind.GLOBAL_JOB)
        job = msgspec.structs.replace(service_spec(task=IN_ZONE_A), mode=mode)
        await cluster.create_service(job)
        async with run_control_loops(orchestrator(cluster), ConstraintEnforcer(store)):
            await cluster.settle()
            # As with a schedule: the new template is for the next run.
            elsewhere = msgspec.structs.replace(job.task, placement=Placement(constraints=("node.labels.zone==b",)))
            await cluster.update_service("web", msgspec.structs.replace(job, task=elsewhere))
            await cluster.change_node("a", labels={"zone": "a", "new": "1"})
            await cluster.settle()
            (task,) = cluster.running("web")
            assert (task.node_id, task.spec_version, len(cluster.tasks("web"))) == ("a", 1, 1)


async def test_full_scan_is_not_restarted_by_concurrent_writes() -> None:
    async with running_store(history_changes=10) as store:
        await new_cluster(store, *(f"n{number}" for number in range(20)))
        looks = 0

        async def write_between_looks() -> None:
            nonlocal looks
            looks += 1
            if looks <= 20:
                await put(store, NODES, *list(store.view().all(NODES))[:1])

        async with run_control_loops(ConstraintEnforcer(store, write_between_looks)):
            await settle()
        assert looks == 20


async def test_a_constraint_that_was_removed_stops_no_task() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, "a")
        await cluster.change_node("a", labels={"zone": "a", "new": "1"})
        await cluster.create_service(service_spec(replicas=1, task=IN_ZONE_A))
        async with run_control_loops(orchestrator(cluster), ConstraintEnforcer(store)):
            await cluster.settle()
            before = cluster.tasks("web")
            renamed = TaskSpec(placement=Placement(constraints=("node.labels.new==1",)))
            await cluster.update_service("web", service_spec(replicas=1, task=renamed))
            await cluster.settle()
            await cluster.change_node("a", labels={"new": "1"})
            await cluster.settle()
            assert cluster.tasks("web") == before
            await cluster.change_node("a", labels={"zone": "a"})
            await cluster.settle()
            assert cluster.tasks("web")[0].desired_reason == "node a no longer meets the constraint node.labels.new==1"


async def test_new_constraint_is_left_to_the_rolling_update() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, "a")
        await cluster.create_service(service_spec(replicas=2))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
        elsewhere = TaskSpec(placement=Placement(constraints=("node.labels.zone==b",)))
        await cluster.update_service("web", service_spec(replicas=2, task=elsewhere))
        async with run_control_loops(ConstraintEnforcer(store)):
            await cluster.settle()
        assert len(cluster.running("web")) == 2
