"""Tests of the orchestrator loop with a real store and a fake clock."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.orchestrator.proof import DEFAULT_UPTIME_S
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import (
    Availability,
    FailureAction,
    ModeKind,
    NodeState,
    TaskState,
    UpdateOrder,
    UpdateState,
)
from tests.support.clock import FakeClock, settle
from tests.support.cluster import FakeCluster, TaskBehavior, random_source, run_control_loops, service_spec
from tests.support.store import FakeProposer, put, running_store

NODES = ("a", "b", "c")


def orchestrator(cluster: FakeCluster, seed: int = 0) -> Orchestrator:
    return Orchestrator(cluster.store, clock=cluster.clock, random_bytes=random_source(seed))


async def new_cluster(store: Store, nodes: Sequence[str] = NODES) -> FakeCluster:
    cluster = FakeCluster(store, FakeClock())
    await cluster.add_nodes(*nodes)
    return cluster


async def test_a_service_is_started_scaled_and_removed() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        async with run_control_loops(orchestrator(cluster)):
            await cluster.create_service(service_spec(replicas=450))
            await cluster.settle()
            assert [task.slot for task in cluster.running("web")] == list(range(1, 451))
            await cluster.update_service("web", service_spec(replicas=3))
            await cluster.settle()
            assert [task.slot for task in cluster.running("web")] == [1, 2, 3]
            await cluster.remove_service("web")
            await cluster.settle()
            assert {task.desired_state for task in cluster.tasks("web")} == {TaskState.REMOVE}
            assert all(task.state is TaskState.SHUTDOWN for task in cluster.tasks("web"))


async def test_global_service_follows_nodes_and_can_be_rolled_back() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1.0)
        first = service_spec(update=update)
        first = msgspec.structs.replace(first, mode=ServiceMode(kind=ModeKind.GLOBAL))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.create_service(first)
            await cluster.settle()
            assert [task.node_id for task in cluster.running("web")] == ["a", "b", "c"]
            await cluster.add_nodes("d")
            await cluster.change_node("a", labels={"x": "y"}, availability=Availability.DRAIN)
            await cluster.remove_node("b")
            await cluster.settle()
            assert [task.node_id for task in cluster.running("web")] == ["c", "d"]
            cluster.workers.script = lambda task: TaskBehavior.FAIL if task.spec_version == 2 else TaskBehavior.SERVE
            broken = msgspec.structs.replace(first.task, container=ContainerSpec(image="app:2"))
            await cluster.update_service("web", msgspec.structs.replace(first, task=broken))
            await cluster.settle()
            await cluster.clock.advance(first.rollback.monitor_s)
            assert cluster.service("web").update_status.state is UpdateState.ROLLBACK_COMPLETED
            assert {(task.node_id, task.spec_version) for task in cluster.running("web")} == {("c", 3), ("d", 1)}


async def test_tasks_of_the_only_node_stay_until_another_can_take_them() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        for name in ("b", "c"):
            await cluster.remove_node(name)
        await cluster.create_service(service_spec(replicas=2))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            before = cluster.tasks("web")
            await cluster.change_node("a", state=NodeState.DOWN)
            await cluster.settle()
            assert [task for task in cluster.tasks("web") if task.node_id] == before
            await cluster.add_nodes("d")
            await cluster.settle()
            assert [task.node_id for task in cluster.running("web") if task.is_wanted] == ["d", "d"]


async def test_a_converged_service_causes_no_writes() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        await cluster.create_service(service_spec(replicas=20))
        async with run_control_loops(orchestrator(cluster)):
            await settle()
            created_at = store.revision
            steps = 0
            while await cluster.step():
                steps += 1
                await settle()
            assert len(cluster.running("web")) == 20
            assert store.revision - created_at == steps, "all of them the cluster's"
        async with run_control_loops(orchestrator(cluster, 1)):
            await settle()
            assert store.revision - created_at == steps


async def test_restart_delay_survives_a_leader_change() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        delayed = TaskSpec(restart=RestartPolicy(delay_s=10.0))
        await cluster.create_service(service_spec(replicas=1, task=delayed))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            await cluster.end_task(cluster.running("web")[0].id)
            await cluster.settle()
            await cluster.clock.advance(4)
        failed, held = cluster.tasks("web")
        assert (failed.state, failed.desired_state, failed.desired_reason) == (
            TaskState.FAILED,
            TaskState.SHUTDOWN,
            "",
        )
        assert (held.state, held.desired_state) == (TaskState.READY, TaskState.READY)
        async with run_control_loops(orchestrator(cluster, 1)):
            await cluster.clock.advance(5.9)
            await cluster.settle()
            assert cluster.running("web") == []
            await cluster.clock.advance(0.2)
            await cluster.settle()
            assert [task.id for task in cluster.running("web")] == [held.id]


async def test_refilled_slot_waits_for_its_last_task_to_stop() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        await cluster.create_service(service_spec(replicas=1))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            (old,) = cluster.running("web")
            cluster.workers.script = lambda task: TaskBehavior.HANG_ON_STOP if task.id == old.id else TaskBehavior.SERVE
            await cluster.update_service("web", service_spec(replicas=0))
            await cluster.settle()
            await cluster.update_service("web", service_spec(replicas=1))
            await cluster.settle()
            assert [task.state for task in cluster.tasks("web")] == [TaskState.RUNNING, TaskState.READY]
            await cluster.end_task(old.id, TaskState.SHUTDOWN)
            await cluster.settle()
            assert [task.state for task in cluster.tasks("web")] == [TaskState.SHUTDOWN, TaskState.RUNNING]


async def test_task_stopping_on_a_lost_node_is_not_waited_for() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        await cluster.create_service(service_spec(replicas=1))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            (old,) = cluster.running("web")
            cluster.workers.script = lambda task: TaskBehavior.HANG_ON_STOP if task.id == old.id else TaskBehavior.SERVE
            for replicas in (0, 1):
                await cluster.update_service("web", service_spec(replicas=replicas))
                await cluster.settle()
            assert cluster.running("web") == [old] or not cluster.running("web")
            await cluster.change_node(old.node_id, state=NodeState.DOWN)
            await cluster.settle()
            assert [task.id != old.id for task in cluster.running("web")] == [True]


@pytest.mark.parametrize("order", list(UpdateOrder))
async def test_update_waits_only_for_the_proof_and_the_monitor_period(order: UpdateOrder) -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        update = UpdateConfig(order=order)
        await cluster.create_service(service_spec(replicas=10, update=update))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            await cluster.update_service("web", service_spec(replicas=10, update=update, image="app:2"))
            await cluster.settle()
            assert [task.slot for task in cluster.running("web") if task.spec_version == 1] == [10]
            await cluster.clock.advance(DEFAULT_UPTIME_S + 0.001)
            await cluster.settle()
            assert [task.spec_version for task in cluster.running("web")] == [2] * 10
            if order is UpdateOrder.STOP_FIRST:  # the last task has only now started
                assert cluster.service("web").update_status.state is UpdateState.UPDATING
                await cluster.clock.advance(update.monitor_s)
            status = cluster.service("web").update_status
            assert (status.state, status.message) == (UpdateState.COMPLETED, "update completed")
            assert status.completed_at == pytest.approx(cluster.clock.now(), abs=0.01)


async def test_paused_update_resumes_with_the_next_update() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, NODES[:1])  # so that a failed task gets no second try
        cluster.workers.script = lambda task: TaskBehavior.FAIL if task.spec_version == 2 else TaskBehavior.SERVE
        slow = TaskSpec(restart=RestartPolicy(delay_s=60.0))
        await cluster.create_service(service_spec(replicas=3, task=slow))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            await cluster.update_service(
                "web", service_spec(replicas=3, task=slow, image="app:2", update=UpdateConfig(monitor_s=6))
            )
            await cluster.settle()
            status = cluster.service("web").update_status
            assert status.state is UpdateState.PAUSED
            assert status.message.startswith("update paused due to failure or early termination of task")
            assert len(cluster.running("web")) == 2
            await cluster.update_service("web", service_spec(replicas=3, task=slow, image="app:3"))
            await cluster.settle()
            await cluster.clock.advance(DEFAULT_UPTIME_S + 0.001)
            await cluster.settle()
            assert [task.spec_version for task in cluster.running("web")] == [3, 3, 3]


async def test_rollback_uses_its_own_policy_and_status() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, NODES[:1])  # so that a failed task gets no second try
        task = TaskSpec(restart=RestartPolicy(delay_s=60.0))
        rollback = UpdateConfig(parallelism=0, monitor_s=2.0)

        def spec(image: str) -> ServiceSpec:
            made = service_spec(replicas=4, task=task, update=UpdateConfig(delay_s=100.0, monitor_s=6), image=image)
            return msgspec.structs.replace(made, rollback=rollback)

        await cluster.create_service(spec("app:2"))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            await cluster.update_service("web", spec("app:1"), rollback=True)
            await cluster.settle()
            assert [task.spec_version for task in cluster.running("web")] == [2, 2, 2, 2]
            assert cluster.service("web").update_status.state is UpdateState.ROLLBACK_STARTED
            await cluster.clock.advance(rollback.monitor_s)
            status = cluster.service("web").update_status
            assert (status.state, status.message) == (UpdateState.ROLLBACK_COMPLETED, "rollback completed")

            cluster.workers.script = lambda task: TaskBehavior.FAIL if task.spec_version == 3 else TaskBehavior.SERVE
            await cluster.update_service("web", spec("app:0"), rollback=True)
            await cluster.settle()
            status = cluster.service("web").update_status
            assert status.state is UpdateState.ROLLBACK_PAUSED
            assert status.message.startswith("rollback paused due to failure")


async def test_failing_update_is_rolled_back_if_configured() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store, NODES[:1])  # so that a failed task gets no second try
        cluster.workers.script = lambda task: TaskBehavior.FAIL if task.spec_version == 2 else TaskBehavior.SERVE
        update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=6)
        task = TaskSpec(restart=RestartPolicy(delay_s=60.0))
        good = service_spec(replicas=3, task=task, update=update)
        await cluster.create_service(good)
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            bad = service_spec(replicas=3, task=task, update=update, image="app:2")
            await cluster.update_service("web", bad)
            await cluster.settle()
            service = cluster.service("web")
            assert (service.spec, service.spec_version) == (good, 3)
            assert service.previous_spec is None, "another rollback must not bring the failed one back"
            assert service.update_status.message.startswith("update rolled back due to failure or early termination")
            assert len(cluster.running("web")) == 3
            await cluster.clock.advance(good.rollback.monitor_s)
            assert cluster.service("web").update_status.state is UpdateState.ROLLBACK_COMPLETED

            # A later change has taken the place of what there was before: then a person has to look.
            cluster.workers.script = lambda task: TaskBehavior.FAIL if task.spec_version == 4 else TaskBehavior.SERVE
            await cluster.update_service("web", bad)
            await cluster.update_service("web", msgspec.structs.replace(bad, labels={"a": "b"}))
            await cluster.settle()
            status = cluster.service("web").update_status
            assert (status.state, "no previous spec to roll back to" in status.message) == (UpdateState.PAUSED, True)


async def test_update_without_tasks_completes_immediately() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        await cluster.create_service(service_spec(replicas=0))
        async with run_control_loops(orchestrator(cluster)):
            await settle()
            assert cluster.service("web").update_status.state is UpdateState.NONE
            await cluster.update_service("web", service_spec(replicas=0, image="app:2"))
            await settle()
            assert cluster.service("web").update_status.state is UpdateState.COMPLETED


async def test_node_changes_move_tasks() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        await cluster.create_service(service_spec(replicas=6))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            await cluster.change_node("a", state=NodeState.DOWN)
            await cluster.settle()
            assert {task.node_id for task in cluster.running("web") if task.desired_state == TaskState.RUNNING} == {
                "b",
                "c",
            }
            assert len(cluster.running("web")) == 6
            await cluster.change_node("b", availability=Availability.DRAIN)
            for _ in range(40):
                await settle()
                assert len(cluster.running("web")) == 6, "a drained task serves until its successor does"
                await cluster.step()
            assert {task.node_id for task in cluster.running("web")} == {"c"}


async def test_drained_task_is_stopped_if_its_successors_fail() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        once_more = TaskSpec(restart=RestartPolicy(delay_s=0.0, max_attempts=1))
        await cluster.create_service(service_spec(replicas=1, task=once_more))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.settle()
            (served,) = cluster.running("web")
            cluster.workers.script = lambda task: TaskBehavior.SERVE if task.id == served.id else TaskBehavior.FAIL
            await cluster.change_node(served.node_id, availability=Availability.DRAIN)
            await cluster.settle()
            states = [task.state for task in cluster.tasks("web")]
            assert states == [TaskState.SHUTDOWN, TaskState.FAILED, TaskState.FAILED]
            assert cluster.tasks("web")[0].desired_reason == f"node {served.node_id} is drained"


async def test_loop_restarts_after_its_watch_falls_behind() -> None:
    log = FakeProposer()
    store = Store(log, history_changes=30)
    log.attach(store.apply)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(store.run())
        cluster = await new_cluster(store)
        async with run_control_loops(orchestrator(cluster)):
            await cluster.create_service(service_spec(replicas=100))
            await cluster.settle()
            assert len(cluster.running("web")) == 100
            for task in cluster.running("web")[:60]:
                await cluster.end_task(task.id)
            await cluster.settle()
            assert len(cluster.running("web")) == 100
        running.cancel()


async def test_losing_the_log_ends_the_loop() -> None:
    log = FakeProposer()
    async with running_store(log) as store:
        cluster = await new_cluster(store)
        await cluster.create_service(service_spec())
        log.hold = True
        with pytest.raises(ExceptionGroup) as caught:
            async with run_control_loops(orchestrator(cluster)):
                log.fail()
                await settle()
        (error,) = caught.value.exceptions
        assert isinstance(error, SwarmError)
        assert error.code is Code.UNAVAILABLE


async def test_restarts_and_failure_times_follow_a_replica_until_its_version_changes() -> None:
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        cluster = await new_cluster(store)
        async with run_control_loops(orchestrator(cluster)):
            await cluster.create_service(service_spec(replicas=1))
            await cluster.settle()
            await cluster.rewrite_statuses("web", crash_times=(1.0,), oom_times=(2.0,))
            await cluster.end_task(cluster.running("web")[0].id)
            await cluster.settle()
            await cluster.change_node(cluster.running("web")[0].node_id, availability=Availability.DRAIN)
            await cluster.settle()
            (moved,) = cluster.running("web")
            assert (moved.total_restarts, moved.crash_times, moved.oom_times) == (1, (1.0,), (2.0,))
            changed = TaskSpec(container=ContainerSpec(command=("other",)))
            await cluster.update_service("web", msgspec.structs.replace(service_spec(replicas=1), task=changed))
            await cluster.settle()
            (updated,) = cluster.running("web")
            assert (updated.total_restarts, updated.crash_times, updated.oom_times) == (0, (), ())
