"""Tests of waiting for a service to converge."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from functools import partial

import msgspec
import pytest

from swarmpy.client import Client
from swarmpy.client.progress import Progress, state_word
from swarmpy.client.results import Change
from swarmpy.client.service_wait import ServiceWait, wait_for_verdict
from swarmpy.client.tracker import ProgressTracker
from swarmpy.client.waiting import tasks_gone
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Placement,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import (
    Availability,
    ModeKind,
    NodeState,
    RestartCondition,
    Runtime,
    TaskState,
    UpdateState,
)
from swarmpy.model.workload.service import Service, ServiceVersion, UpdateStatus
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState, VersionVerdict
from tests.support.control import NOW, FakeCluster, by_hand, complete, run_tasks

TEMPLATE = TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(args=("sleep", "1")))
GOOD = VersionVerdict(1, VerdictState.GOOD, updated_at=NOW)


def make_service(replicas: int = 2, **fields: object) -> Service:
    spec = ServiceSpec(name="web", task=TEMPLATE, mode=ServiceMode(replicas=replicas))
    return msgspec.structs.replace(Service(id="s", spec=spec, version=5, updated_at=NOW), **fields)


def make_task(slot: int, state: TaskState = TaskState.RUNNING, **fields: object) -> Task:
    task = Task(id=f"t{slot}", service_id="s", spec_version=1, slot=slot, version=6, state=state, ready=True)
    return msgspec.structs.replace(task, **fields)


def ended(slot: int, state: TaskState = TaskState.COMPLETE, **fields: object) -> Task:
    """Return a task that ended by itself; what follows has been decided."""
    return make_task(slot, state, **{"ready": False, "desired_state": TaskState.SHUTDOWN, **fields})


def restarting(condition: RestartCondition, *, attempts: int = 0, replicas: int = 1, **fields: object) -> Service:
    task = msgspec.structs.replace(TEMPLATE, restart=RestartPolicy(condition=condition, max_attempts=attempts))
    service = make_service(replicas, **fields)
    return msgspec.structs.replace(service, spec=msgspec.structs.replace(service.spec, task=task))


def progress_of(service: Service, *tasks: Task, rollback: bool = False) -> Progress:
    state = ProgressTracker(service, rollback=rollback)
    state.reset(service, tasks)
    return state.progress()


def test_every_slot_must_run_and_be_ready() -> None:
    assert not progress_of(make_service()).converged
    assert not progress_of(make_service(), make_task(1)).converged
    assert progress_of(make_service(), make_task(1), make_task(2)).converged
    unready = make_task(2, ready=False, not_ready_reason="GET /healthz answered 503")
    half = progress_of(make_service(), make_task(1), unready)
    assert (half.done, half.converged, half.slots[1].reason) == (1, False, "GET /healthz answered 503")


def test_a_task_that_is_kept_on_a_down_node_is_not_done() -> None:
    service = make_service(1)
    state = ProgressTracker(service)
    state.reset(service, [make_task(1, node_id="n")], [Node(id="n", spec=NodeSpec(name="db"), state=NodeState.DOWN)])
    assert (state.progress().converged, state.progress().slots[0].reason) == (False, "node db is down")


def test_extra_slot_blocks_convergence_until_it_has_stopped() -> None:
    tasks = [make_task(1), make_task(2), make_task(3)]
    assert not progress_of(make_service(), *tasks).converged
    leaving = make_task(3, desired_state=TaskState.REMOVE)
    progress = progress_of(make_service(), make_task(1), make_task(2), leaving)
    assert (progress.converged, progress.stopping, progress.held_up) == (False, 1, "task 3 has not stopped")
    stopped = msgspec.structs.replace(leaving, state=TaskState.SHUTDOWN)
    assert progress_of(make_service(), make_task(1), make_task(2), stopped).converged


def test_an_update_has_not_converged_while_the_managers_keep_an_old_task() -> None:
    service, old, new = make_service(1, spec_version=2), make_task(1, id="old"), make_task(1, spec_version=2)
    assert (progress_of(service, old, new).done, progress_of(service, old, new).converged) == (1, False)
    assert progress_of(service, msgspec.structs.replace(old, desired_state=TaskState.SHUTDOWN), new).converged


def test_scaling_to_zero_waits_for_the_last_task_unless_its_node_is_down() -> None:
    service, leaving = make_service(0, verdict=GOOD), make_task(1, desired_state=TaskState.REMOVE, node_id="n")
    state = ProgressTracker(service)
    for node_state, is_done in ((NodeState.READY, False), (NodeState.DOWN, True)):
        state.reset(service, [leaving], [Node(id="n", spec=NodeSpec(), state=node_state)])
        assert (state.progress().converged, state.progress().verified) == (is_done, is_done)


def test_a_command_that_keeps_exiting_with_0_holds_the_service_up() -> None:
    state = ProgressTracker(make_service(1), now=NOW)
    state.reset(make_service(1), [ended(1, id="t0", status_at=NOW), make_task(1, TaskState.READY, created_at=NOW)])
    assert state.progress().held_up.startswith("task 1: exited with code 0")


def test_global_service_converges_with_a_task_on_each_eligible_node() -> None:
    nodes = [Node(id=name, state=NodeState.READY) for name in ("a", "b")]
    service = make_service()
    spec = msgspec.structs.replace(service.spec, mode=ServiceMode(kind=ModeKind.GLOBAL))
    state = ProgressTracker(service)
    there = make_task(0, pinned_to="a", node_id="a")
    state.reset(msgspec.structs.replace(service, spec=spec), [there], nodes)
    assert (state.progress().done, state.progress().wanted, state.progress().converged) == (1, 2, False)
    waiting = make_task(0, TaskState.PENDING, id="t2", pinned_to="b", ready=False, pending_reason="not ready")
    state.apply([Change(object=waiting)])
    assert [(str(slot.slot_id), slot.reason) for slot in state.progress().slots] == [("a", ""), ("b", "not ready")]
    drained = msgspec.structs.replace(nodes[1], spec=NodeSpec(availability=Availability.DRAIN))
    state.apply([Change(object=drained)])
    assert state.progress().converged


def test_slot_reasons_cover_pending_failed_and_retrying() -> None:
    waiting = make_task(1, TaskState.PENDING, ready=False, pending_reason="no suitable node")
    assert progress_of(make_service(1), waiting).slots[0].reason == "no suitable node"
    failed = ended(1, TaskState.FAILED, error="exit status 3")
    assert progress_of(make_service(1), failed).slots[0].reason == "exit status 3"
    again = make_task(1, TaskState.STARTING, id="next", ready=False, created_at=NOW + 1)
    assert state_word(progress_of(make_service(1), failed, again).slots[0]) == "trying again: exit status 3"
    assert progress_of(make_service(1, allocation_problem="no port is free")).note == "no port is free"


def test_service_with_completed_tasks_is_complete() -> None:
    for condition in (RestartCondition.NONE, RestartCondition.ON_FAILURE):
        progress = progress_of(restarting(condition, verdict=GOOD), ended(1))
        assert (progress.done, progress.verified, progress.failure) == (1, True, "")
        assert state_word(progress.slots[0]) == "complete"
    two = restarting(RestartCondition.NONE, replicas=2)
    assert not progress_of(two, ended(1), make_task(2, ready=False)).converged
    assert not progress_of(two, ended(1)).converged, "the second is still to come"
    half = progress_of(two, ended(1), make_task(2))
    assert (half.converged, half.verified) == (True, False), "the other one is to prove itself"


def test_exhausted_restart_policy_is_a_failure() -> None:
    service = restarting(RestartCondition.NONE)
    failed = ended(1, TaskState.FAILED, error="exited with code 3: no such table")
    assert progress_of(service, failed).failure == (
        "service web: task 1 will not be restarted (restart condition none): exited with code 3: no such table"
    )
    used_up = restarting(RestartCondition.ANY, attempts=2, replicas=2)
    progress = progress_of(used_up, failed, make_task(2, ready=False))
    assert (progress.failure, progress.slots[0].reason) == ("", failed.error), "the other one is still on its way"
    failure = progress_of(used_up, failed, make_task(2)).failure
    assert failure.startswith("service web: task 1 will not be restarted (restart attempts exhausted: 2): ")
    # What was stopped with its node will not be restarted either, if it may run only once.
    drained = ended(1, TaskState.SHUTDOWN, desired_reason="node w1 is drained")
    assert progress_of(service, drained).failure.endswith("(restart condition none): node w1 is drained")
    assert progress_of(used_up, drained, make_task(2)).failure == ""


def test_failed_replacement_is_a_failure_though_the_old_task_serves() -> None:
    service = restarting(RestartCondition.ANY, attempts=1, spec_version=2)
    failed = ended(1, TaskState.FAILED, id="new", spec_version=2, created_at=NOW + 1, error="exit status 3")
    assert progress_of(service, make_task(1), failed).failure.endswith("exit status 3")
    assert progress_of(service, ended(1)).failure == "", "an update brings it again"
    kept = progress_of(make_service(1), make_task(1), ended(1, TaskState.REJECTED, id="new", created_at=NOW + 1))
    assert state_word(kept.slots[0]) == "running", "an update that was rolled back has left it alone"
    again = make_task(1, id="again", spec_version=2, created_at=NOW + 2)
    assert progress_of(service, make_task(1, desired_state=TaskState.SHUTDOWN), failed, again).converged


def test_service_is_stuck_only_if_no_slot_makes_progress() -> None:
    stuck = make_task(1, TaskState.PENDING, ready=False, pending_reason="no suitable node")
    assert progress_of(make_service(), stuck, make_task(2)).held_up == "task 1: no suitable node"
    assert progress_of(make_service(), stuck, make_task(2, TaskState.PREPARING, ready=False)).held_up == ""
    assert progress_of(make_service(), make_task(1), make_task(2)).held_up == ""
    assert progress_of(make_service(allocation_problem="no port is free")).held_up == "no port is free"
    # An update may leave its tasks where they are for as long as its delay is.
    assert progress_of(make_service(spec_version=2), make_task(1), make_task(2)).held_up == ""


def test_old_tasks_are_outdated_unless_only_placement_changed() -> None:
    service = make_service(1, spec_version=2)
    old = progress_of(service, make_task(1))
    assert (old.converged, old.slots[0].reason) == (False, "to be replaced")
    for template, stays in (
        (msgspec.structs.replace(TEMPLATE, placement=Placement(constraints=("node.role==worker",))), True),
        (msgspec.structs.replace(TEMPLATE, force_update=1), False),
    ):
        state = ProgressTracker(service)
        state.reset(service, [make_task(1)])
        assert set(state.unknown_versions()) == {1}
        state.learn(ServiceVersion(id="s.1", service_id="s", number=1, name="web", task=template))
        assert state.progress().converged is stays


def test_task_that_a_new_constraint_rules_out_is_not_done_while_its_successor_waits() -> None:
    service = make_service(1, spec_version=2)
    waiting = {"ready": False, "desired_state": TaskState.READY, "pending_reason": "waits for node a"}
    state = ProgressTracker(service)
    state.reset(
        service, [make_task(1), make_task(1, TaskState.PENDING, id="new", spec_version=2, created_at=NOW, **waiting)]
    )
    state.learn(ServiceVersion(id="s.1", service_id="s", number=1, name="web", task=TEMPLATE))
    assert (state.progress().converged, state.progress().held_up) == (False, "task 1: waits for node a")


def test_pause_or_rollback_fails_only_the_current_update() -> None:
    paused = UpdateStatus(state=UpdateState.PAUSED, started_at=NOW, message="update paused due to t1")
    state = ProgressTracker(make_service(1))
    state.apply([Change(object=make_service(1, version=6, update_status=paused))])
    assert state.progress().failure == "service web: update paused due to t1"
    assert progress_of(make_service(1, update_status=paused)).failure == "", "it was so before the update"
    earlier = msgspec.structs.replace(paused, started_at=NOW - 60)
    state.apply([Change(object=make_service(1, version=7, update_status=earlier))])
    assert state.progress().failure == ""
    back = UpdateStatus(state=UpdateState.ROLLBACK_COMPLETED, started_at=NOW, message="t1 failed")
    for rollback, failure in ((False, "service web was rolled back: t1 failed"), (True, "")):
        state = ProgressTracker(make_service(1), rollback=rollback)
        state.apply([Change(object=make_service(1, version=8, update_status=back))])
        assert state.progress().failure == failure


def test_stale_and_unrelated_changes_are_ignored() -> None:
    state = ProgressTracker(make_service(1))
    state.reset(make_service(1), [make_task(1)])
    other = make_task(1, TaskState.FAILED, id="x", service_id="other")
    state.apply([Change(object=make_service(9, version=4)), Change(object=make_task(1, TaskState.NEW, version=2))])
    state.apply([Change(object=other)])
    assert state.progress().converged
    state.apply([Change(object=make_task(1), removed=True)])
    assert not state.progress().converged
    state.apply([Change(object=make_service(1), removed=True)])
    assert state.progress().failure == "service web was removed"


async def test_converge_follows_the_tasks(client: Client, cluster: FakeCluster) -> None:
    cluster.settle = by_hand
    service = (await client.services.create(make_service().spec)).service
    seen: list[tuple[int, bool]] = []

    def show(progress: Progress) -> None:
        seen.append((progress.done, progress.converged))
        if len(progress.slots) < progress.wanted:
            cluster.run_task(cluster.services[service.id], len(progress.slots) + 1)
        elif not progress.verified:
            complete(cluster, cluster.services[service.id])

    await client.converge(service, show=show)
    assert seen[0] == (0, False)
    assert seen[-1] == (2, True)


async def test_converge_starts_over_when_the_watch_is_compacted(client: Client, cluster: FakeCluster) -> None:
    cluster.settle, cluster.refused_watches = run_tasks, 2
    service = (await client.services.create(make_service().spec)).service

    def show(progress: Progress) -> None:
        if not cluster.refused_watches:
            complete(cluster, cluster.services[service.id])

    async with asyncio.timeout(10):
        assert (await client.converge(service, show=show)).verified
    assert sum(method == "Watch" for method, _ in cluster.calls) == 3


async def test_converge_raises_the_update_failure(client: Client, cluster: FakeCluster) -> None:
    cluster.settle = by_hand
    service = (await client.services.create(make_service().spec)).service

    def remove(progress: Progress) -> None:
        if not progress.failure:
            cluster.remove("web")

    with pytest.raises(SwarmError, match="service web was removed"):
        await client.converge(service, show=remove)


async def test_converge_times_out_without_progress(client: Client, cluster: FakeCluster) -> None:
    cluster.settle = by_hand
    service = (await client.services.create(make_service(1).spec)).service
    began = cluster.run_task(service, 1, state=TaskState.STARTING, ready=False)

    def crash(progress: Progress) -> None:
        """Have the task run for a moment each time, so that the service looks converged in between."""
        task = max(cluster.tasks.values(), key=lambda task: task.created_at)
        if task.state is TaskState.RUNNING:
            cluster.stop_task(task, "", state=TaskState.FAILED, error="exit status 3")
            cluster.run_task(service, 1, state=TaskState.STARTING, ready=False)
        elif task is not began or len(cluster.tasks) == 1:
            cluster.put(msgspec.structs.replace(task, state=TaskState.RUNNING, ready=True))

    with pytest.raises(SwarmError, match=r"web has made no progress for .* \(task 1: exit status 3\)"):
        async with asyncio.timeout(10):
            await wait_for_verdict(client, ProgressTracker(service), crash, patience_s=0.2)


@pytest.mark.parametrize("is_removal", [False, True])
async def test_a_wait_ends_after_two_failed_checks_for_a_leader(client, cluster, monkeypatch, is_removal):
    monkeypatch.setattr("swarmpy.client.service_wait.LEADER_CHECK_INTERVAL_S", 0.01)
    cluster.settle = run_tasks
    service = (await client.services.create(make_service().spec)).service
    outcomes = ["a short outage", "", "no leader", "still no leader"]
    group, name = (client.tasks, "snapshot") if is_removal else (client.services, "get")
    read, shown = getattr(group, name), []

    async def read_with_outages(argument):
        if shown and (message := outcomes.pop(0) if outcomes else ""):
            raise SwarmError(Code.UNAVAILABLE, message)
        return await read(argument)

    monkeypatch.setattr(group, name, read_with_outages)
    wait = partial(tasks_gone, client, [service.id]) if is_removal else partial(client.converge, service)
    with pytest.raises(SwarmError, match="still no leader"):
        await asyncio.wait_for(wait(show=shown.append), 30)


async def test_tasks_gone_waits_for_the_last_one(client: Client, cluster: FakeCluster) -> None:
    service = (await client.services.create(make_service(3).spec)).service
    tasks = list(cluster.tasks.values())
    left: list[int] = []

    def show(count: int) -> None:
        left.append(count)
        if count:
            cluster.put(tasks[count - 1], removed=True)

    async with asyncio.timeout(10):
        await tasks_gone(client, [service.id], show=show)
        await tasks_gone(client, [service.id])
        await tasks_gone(client, [])
    assert left == [3, 2, 1, 0]


@pytest.mark.parametrize("state", [VerdictState.GOOD, VerdictState.BAD])
async def test_converge_waits_for_the_verdict(client, cluster, state):
    service = (await client.services.create(make_service().spec)).service
    pending = VersionVerdict(service.spec_version, updated_at=service.updated_at)
    cluster.put(msgspec.structs.replace(cluster.services[service.id], verdict=pending))

    def judge():
        verdict = msgspec.structs.replace(pending, state=state, message="wrong port" * (state is VerdictState.BAD))
        cluster.put(msgspec.structs.replace(cluster.services[service.id], verdict=verdict))

    def judge_late(progress):
        asyncio.get_running_loop().call_later(0.05, judge)

    with pytest.raises(SwarmError, match="wrong port") if state is VerdictState.BAD else nullcontext():
        assert (await client.converge(service, show=judge_late)).verified


async def test_a_failure_between_the_first_reads_is_reported_with_its_task(client, cluster, monkeypatch):
    service = (await client.services.create(make_service(1).spec)).service
    (task,) = cluster.tasks.values()
    verdict = VersionVerdict(service.spec_version, VerdictState.BAD, message="crashed", updated_at=service.updated_at)
    read_tasks = client.tasks.snapshot

    async def read_tasks_before_a_crash(selection):
        snapshot = await read_tasks(selection)
        cluster.stop_task(task, "", state=TaskState.FAILED, error="exit status 3")
        cluster.put(msgspec.structs.replace(cluster.services[service.id], verdict=verdict))
        return snapshot

    monkeypatch.setattr(client.tasks, "snapshot", read_tasks_before_a_crash)
    wait = ServiceWait(client, msgspec.structs.replace(service, verdict=None))
    with pytest.raises(SwarmError, match="crashed"):
        await asyncio.wait_for(wait.follow(lambda progress: None), 30)
    assert [exited.id for exited in wait.state.rollout().last_exits] == [task.id]
