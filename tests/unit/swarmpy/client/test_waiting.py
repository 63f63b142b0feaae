"""Tests of waiting for a service to converge."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from functools import partial

import msgspec
import pytest

from swarmpy.client import Client
from swarmpy.client.convergence import Convergence, Progress, state_word
from swarmpy.client.results import Change
from swarmpy.client.service_wait import ServiceWait
from swarmpy.client.waiting import converge, service_wait_type, tasks_gone
from swarmpy.errors import Code, SwarmError
from swarmpy.model import features
from swarmpy.model.endpoints import HostPort, TargetPort
from swarmpy.model.node import Node, NodeSpec
from swarmpy.model.service import Service, ServiceVersion, UpdateStatus
from swarmpy.model.spec import (
    ContainerSpec,
    EndpointSpec,
    Placement,
    PortSpec,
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
from swarmpy.model.task import Task
from swarmpy.model.verdict import VerdictState, VersionVerdict
from tests.support.control import NOW, FakeCluster

TEMPLATE = TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(args=("sleep", "1")))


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
    state = Convergence(service, rollback=rollback)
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
    state = Convergence(service)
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
    service, leaving = make_service(0), make_task(1, desired_state=TaskState.REMOVE, node_id="n")
    state = Convergence(service)
    for node_state, is_done in ((NodeState.READY, False), (NodeState.DOWN, True)):
        state.reset(service, [leaving], [Node(id="n", spec=NodeSpec(), state=node_state)])
        assert (state.progress().converged, state.progress().verified) == (is_done, is_done)


@pytest.mark.parametrize(
    ("state", "lifetime_s", "ago_s", "min_uptime_s"),
    [
        (TaskState.FAILED, 0, 1, 5.0),
        (TaskState.FAILED, 8, 1, 17.0),
        (TaskState.FAILED, 8, 3600, 0.0),
        (TaskState.FAILED, 3600, 1, 0.0),
        (TaskState.COMPLETE, 8, 1, 0.0),
    ],
)
def test_a_task_must_outlast_a_predecessor_that_just_crashed_early(state, lifetime_s, ago_s, min_uptime_s) -> None:
    service = make_service(1)
    crashed = ended(1, state, id="t0", created_at=NOW - ago_s - lifetime_s, status_at=NOW - ago_s)
    convergence = Convergence(service, now=NOW)
    convergence.reset(service, [crashed, make_task(1, created_at=NOW)])
    completed = UpdateStatus(UpdateState.COMPLETED, started_at=NOW)
    convergence.apply([Change(object=msgspec.structs.replace(service, update_status=completed))])
    assert (convergence.min_uptime_s, convergence.progress().verified) == (min_uptime_s, not min_uptime_s)


def test_a_command_that_keeps_exiting_with_0_holds_the_service_up() -> None:
    state = Convergence(make_service(1), now=NOW)
    state.reset(make_service(1), [ended(1, id="t0", status_at=NOW), make_task(1, TaskState.READY, created_at=NOW)])
    assert state.progress().held_up.startswith("task 1: exited with code 0")


def test_global_service_converges_with_a_task_on_each_eligible_node() -> None:
    nodes = [Node(id=name, state=NodeState.READY) for name in ("a", "b")]
    service = make_service()
    spec = msgspec.structs.replace(service.spec, mode=ServiceMode(kind=ModeKind.GLOBAL))
    state = Convergence(service)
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
        progress = progress_of(restarting(condition), ended(1))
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
        state = Convergence(service)
        state.reset(service, [make_task(1)])
        assert set(state.unknown_versions()) == {1}
        state.learn(ServiceVersion(id="s.1", service_id="s", number=1, name="web", task=template))
        assert state.progress().converged is stays


def test_task_that_a_new_constraint_rules_out_is_not_done_while_its_successor_waits() -> None:
    service = make_service(1, spec_version=2)
    waiting = {"ready": False, "desired_state": TaskState.READY, "pending_reason": "waits for node a"}
    state = Convergence(service)
    state.reset(
        service, [make_task(1), make_task(1, TaskState.PENDING, id="new", spec_version=2, created_at=NOW, **waiting)]
    )
    state.learn(ServiceVersion(id="s.1", service_id="s", number=1, name="web", task=TEMPLATE))
    assert (state.progress().converged, state.progress().held_up) == (False, "task 1: waits for node a")


def test_pause_or_rollback_fails_only_the_current_update() -> None:
    paused = UpdateStatus(state=UpdateState.PAUSED, started_at=NOW, message="update paused due to t1")
    state = Convergence(make_service(1))
    state.apply([Change(object=make_service(1, version=6, update_status=paused))])
    assert state.progress().failure == "service web: update paused due to t1"
    assert progress_of(make_service(1, update_status=paused)).failure == "", "it was so before the update"
    earlier = msgspec.structs.replace(paused, started_at=NOW - 60)
    state.apply([Change(object=make_service(1, version=7, update_status=earlier))])
    assert state.progress().failure == ""
    back = UpdateStatus(state=UpdateState.ROLLBACK_COMPLETED, started_at=NOW, message="t1 failed")
    for rollback, failure in ((False, "service web was rolled back: t1 failed"), (True, "")):
        state = Convergence(make_service(1), rollback=rollback)
        state.apply([Change(object=make_service(1, version=8, update_status=back))])
        assert state.progress().failure == failure


def test_stale_and_unrelated_changes_are_ignored() -> None:
    state = Convergence(make_service(1))
    state.reset(make_service(1), [make_task(1)])
    other = make_task(1, TaskState.FAILED, id="x", service_id="other")
    state.apply([Change(object=make_service(9, version=4)), Change(object=make_task(1, TaskState.NEW, version=2))])
    state.apply([Change(object=other)])
    assert state.progress().converged
    state.apply([Change(object=make_task(1), removed=True)])
    assert not state.progress().converged
    state.apply([Change(object=make_service(1), removed=True)])
    assert state.progress().failure == "service web was removed"


def by_hand(cluster: FakeCluster, service: Service) -> None:
    """Leave the tasks to the test."""


async def test_converge_follows_the_tasks(client: Client, cluster: FakeCluster) -> None:
    cluster.settle = by_hand
    service = (await client.services.create(make_service().spec)).service
    seen: list[tuple[int, bool]] = []

    def show(progress: Progress) -> None:
        seen.append((progress.done, progress.converged))
        if len(progress.slots) < progress.wanted:
            cluster.run_task(cluster.services[service.id], len(progress.slots) + 1)

    await converge(client, service, monitor_s=0.0, show=show)
    assert seen[0] == (0, False)
    assert seen[-1] == (2, True)


def complete(cluster: FakeCluster, progress: Progress) -> None:
    """Be the manager that has watched the only service's update, once its tasks run."""
    if progress.converged and not progress.verified:
        (stored,) = cluster.services.values()
        done = UpdateStatus(state=UpdateState.COMPLETED, started_at=stored.updated_at, completed_at=NOW)
        cluster.put(msgspec.structs.replace(stored, update_status=done))


async def test_converge_starts_over_when_the_watch_is_compacted(client: Client, cluster: FakeCluster) -> None:
    service = (await client.services.create(make_service().spec)).service
    cluster.refused_watches = 2
    shown: list[Progress] = []

    def show(progress: Progress) -> None:
        shown.append(progress)
        if not cluster.refused_watches:
            complete(cluster, progress)

    async with asyncio.timeout(10):
        await converge(client, service, monitor_s=3600.0, show=show)
    assert sum(method == "Watch" for method, _ in cluster.calls) == 3
    assert shown[-1].converged


async def test_converge_returns_early_once_the_update_is_complete(client: Client, cluster: FakeCluster) -> None:
    service = (await client.services.create(make_service().spec)).service
    async with asyncio.timeout(10):
        await converge(client, service, monitor_s=3600.0, show=partial(complete, cluster))


async def start_update(client, cluster, state):
    """Return a service whose tasks run its new version, while the manager still reports the update as `state`."""
    created = (await client.services.create(make_service().spec)).service
    task = msgspec.structs.replace(created.spec.task, force_update=1)
    service = cluster.update(created.id, created.version, msgspec.structs.replace(created.spec, task=task))
    status = UpdateStatus(state=state, started_at=service.updated_at)
    cluster.put(msgspec.structs.replace(service, update_status=status))
    return service


@pytest.mark.parametrize("state", [UpdateState.NONE, UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED])
async def test_converge_outlasts_the_monitor_period_until_the_manager_ends_the_update(client, cluster, state):
    service = await start_update(client, cluster, state)

    def complete_late(progress):
        asyncio.get_running_loop().call_later(0.05, complete, cluster, progress)

    progress = await converge(client, service, monitor_s=0.001, show=complete_late, rollback=True)
    assert progress.verified


async def test_converge_returns_if_the_manager_never_ends_the_update(client, cluster, monkeypatch):
    monkeypatch.setattr("swarmpy.legacy.waiting.COMPLETION_TIMEOUT_S", 0.01)
    service = await start_update(client, cluster, UpdateState.UPDATING)
    progress = await converge(client, service, monitor_s=0.001, show=lambda progress: None)
    assert (progress.converged, progress.verified) == (True, False)


async def test_converge_without_a_monitor_period_does_not_wait_for_the_manager(client, cluster, monkeypatch):
    monkeypatch.setattr("swarmpy.legacy.waiting.COMPLETION_TIMEOUT_S", 3600.0)
    service = await start_update(client, cluster, UpdateState.UPDATING)
    async with asyncio.timeout(10):
        assert (await converge(client, service, monitor_s=0.0, show=lambda progress: None)).converged


async def test_converge_raises_the_update_failure(client: Client, cluster: FakeCluster) -> None:
    cluster.settle = by_hand
    service = (await client.services.create(make_service().spec)).service

    def remove(progress: Progress) -> None:
        if not progress.failure:
            cluster.remove("web")

    with pytest.raises(SwarmError, match="service web was removed"):
        await converge(client, service, monitor_s=0.0, show=remove)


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
            await converge(client, service, monitor_s=3600.0, show=crash, patience_s=0.2)


@pytest.mark.parametrize("is_removal", [False, True])
async def test_a_wait_ends_after_two_failed_checks_for_a_leader(client, cluster, monkeypatch, is_removal):
    monkeypatch.setattr("swarmpy.client.service_wait.LEADER_CHECK_INTERVAL_S", 0.01)
    service = (await client.services.create(make_service().spec)).service
    outcomes = ["a short outage", "", "no leader", "still no leader"]
    group, name = (client.tasks, "snapshot") if is_removal else (client.services, "get")
    read, shown = getattr(group, name), []

    async def read_with_outages(argument):
        if shown and (message := outcomes.pop(0) if outcomes else ""):
            raise SwarmError(Code.UNAVAILABLE, message)
        return await read(argument)

    monkeypatch.setattr(group, name, read_with_outages)
    wait = partial(tasks_gone, client, [service.id]) if is_removal else partial(converge, client, service, monitor_s=60)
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
        assert (await converge(client, service, monitor_s=0.0, show=judge_late)).verified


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


def test_without_a_verdict_a_new_service_must_listen() -> None:
    spec = msgspec.structs.replace(
        make_service(1).spec, endpoint=EndpointSpec(ports=(PortSpec(target=80, published=8080),))
    )
    deaf = make_task(1, host_ports=(HostPort(80, 20000),), closed_ports=(TargetPort(80),))
    progress = progress_of(make_service(spec=spec, created_at=NOW), deaf)
    assert (progress.converged, progress.held_up) == (False, "task 1: nothing listens on port 80/tcp")


@pytest.mark.parametrize(("level", "is_judged_here"), [(features.ALL_VERDICTS - 1, True), (features.LEVEL, False)])
async def test_only_older_managers_leave_the_judgment_to_the_client(client, cluster, level, is_judged_here):
    cluster.put(msgspec.structs.replace(cluster.cluster, feature_level=level))
    service = await start_update(client, cluster, UpdateState.UPDATING)
    wait = service_wait_type(cluster.cluster)(client, service)

    def judge_if_the_wait_outlasts_the_update(progress):
        if wait.state.service.update_status.state is UpdateState.COMPLETED:
            verdict = VersionVerdict(service.spec_version, VerdictState.GOOD, updated_at=service.updated_at)
            cluster.put(msgspec.structs.replace(cluster.services[service.id], verdict=verdict))
        return False

    assert (await wait.follow(partial(complete, cluster), judge_if_the_wait_outlasts_the_update)).verified
    assert (wait.state.service.verdict is None) is is_judged_here
