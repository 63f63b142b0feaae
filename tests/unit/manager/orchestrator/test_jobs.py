"""Tests of the orchestrator loop with jobs."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.store.store import Store
from swarmpy.model.spec.service_spec import ServiceMode
from swarmpy.model.states import Availability, ModeKind, NodeState, RunState
from swarmpy.model.workload.absence import JOB_WAIT_S
from tests.support.clock import FakeClock, run_iterations
from tests.support.cluster import FakeCluster, TaskBehavior, random_source, run_control_loops, service_spec
from tests.support.store import running_store


def orchestrator(cluster: FakeCluster, seed: int = 0) -> Orchestrator:
    return Orchestrator(cluster.store, clock=cluster.clock, random_bytes=random_source(seed))


async def new_cluster(store: Store) -> FakeCluster:
    cluster = FakeCluster(store, FakeClock())
    await cluster.add_nodes("a", "b", "c")
    return cluster


async def test_job_completes_across_leader_changes() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        cluster.workers.script = lambda task: TaskBehavior.COMPLETE
        mode = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=250, max_concurrent=40)
        job = msgspec.structs.replace(service_spec(), mode=mode)
        async with run_control_loops(orchestrator(cluster)):
            await cluster.create_service(job)
            for _ in range(20):
                await cluster.step()
                assert len(cluster.running("web")) <= 40
        async with run_control_loops(orchestrator(cluster, seed=1)):
            await cluster.settle()
            (run,) = cluster.service("web").runs
            assert (run.state, run.message) == (RunState.COMPLETE, "")
            tasks = cluster.tasks("web")
            assert sorted(task.slot for task in tasks) == list(range(1, 251)), "each once"
            revision = store.revision
            await cluster.change_node("a", availability=Availability.DRAIN)
            await cluster.settle()
            assert store.revision == revision + 1, "what is done stays done"


@pytest.mark.slow
@pytest.mark.parametrize("iterations", range(0, 16, 3))
async def test_planned_but_unwritten_completions_are_planned_again(iterations: int) -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        cluster.workers.script = lambda task: TaskBehavior.COMPLETE
        mode = ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=450)
        job = msgspec.structs.replace(service_spec(), mode=mode)
        async with run_control_loops(orchestrator(cluster)):
            await cluster.create_service(job)
            await run_iterations(iterations)
            # Its run goes on: so it is where a schedule begins the next one.
            await cluster.update_service("web", msgspec.structs.replace(job, labels={"a": "b"}))
            await cluster.settle()
            (run,) = cluster.service("web").runs
            assert (run.state, len(cluster.tasks("web"))) == (RunState.COMPLETE, 450)


async def test_run_keeps_its_initial_completion_count() -> None:
    """A change of a scheduled job is for its next run."""
    async with running_store() as store:
        cluster = await new_cluster(store)
        job = msgspec.structs.replace(
            service_spec(), mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=2)
        )
        async with run_control_loops(orchestrator(cluster)):
            await cluster.create_service(job)
            await cluster.settle()
            more = msgspec.structs.replace(job.mode, total_completions=5)
            await cluster.update_service("web", msgspec.structs.replace(job, mode=more))
            await cluster.settle()
            assert len(cluster.tasks("web")) == 2


async def test_a_global_job_waits_only_five_minutes_for_a_silent_node() -> None:
    async with running_store() as store:
        cluster = await new_cluster(store)
        cluster.workers.script = lambda task: TaskBehavior.SERVE if task.node_id == "c" else TaskBehavior.COMPLETE
        job = msgspec.structs.replace(service_spec(), mode=ServiceMode(kind=ModeKind.GLOBAL_JOB))
        async with run_control_loops(orchestrator(cluster)):
            await cluster.create_service(job)
            await cluster.settle()
            assert [task.node_id for task in cluster.running("web")] == ["c"]
            await cluster.change_node("c", state=NodeState.DOWN)
            await cluster.settle()
            assert cluster.service("web").runs[0].is_active
            await cluster.clock.advance(JOB_WAIT_S)
            await cluster.settle()
            (run,) = cluster.service("web").runs
            assert run.state is RunState.COMPLETE
