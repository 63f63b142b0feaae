"""Properties of the orchestrator: it converges, respects update parallelism, and survives leader changes."""

from __future__ import annotations

import random
from collections import Counter

import msgspec
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from swarmpy.manager.policy.update_policy import progress_deadline_s
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.model.spec.service_spec import RestartPolicy, TaskSpec, UpdateConfig
from swarmpy.model.states import (
    Availability,
    FailureAction,
    NodeState,
    RestartCondition,
    TaskState,
    UpdateOrder,
    UpdateState,
)
from swarmpy.model.workload.restart import MAX_BACKOFF_S, backoff_s
from swarmpy.model.workload.task import Task
from tests.support.cluster import TaskBehavior, node, service_spec
from tests.support.planning import PlannerHarness
from tests.support.sampling import min_examples

NODE_NAMES = ("a", "b", "c")


def cluster(**options: object) -> PlannerHarness:
    planning = PlannerHarness(**options)  # type: ignore[arg-type]  # passed on as they are
    for name in NODE_NAMES:
        planning.tables.create(NODES, node(name))
    return planning


def set_node(
    planning: PlannerHarness,
    name: str,
    state: NodeState = NodeState.READY,
    availability: Availability = Availability.ACTIVE,
) -> None:
    row = planning.tables.get(NODES, name)
    assert row is not None
    spec = msgspec.structs.replace(row.spec, availability=availability)
    planning.tables.update(NODES, msgspec.structs.replace(row, state=state, spec=spec))


def serving_slots(planning: PlannerHarness) -> set[int]:
    return {task.slot for task in planning.tasks() if task.is_endpoint}


def assert_at_rest(planning: PlannerHarness) -> None:
    """Exactly one task of the present version serves in each of `replicas` slots, and nothing else runs."""
    service = planning.service()
    alive = [task for task in planning.tasks() if not task.state.is_stopped]
    assert len({task.slot for task in alive}) == len(alive)
    assert len(alive) == service.spec.mode.replicas
    assert all(task.is_endpoint for task in alive)
    assert {task.spec_version for task in alive} <= {service.spec_version}


@given(st.integers(0, 40), st.text("0123456789abcdefghijklmnopqrstuvwxyz", min_size=1, max_size=25))
def test_backoff_is_bounded_and_deterministic(in_a_row: int, task_id: str) -> None:
    delay_s = backoff_s(in_a_row, task_id)
    assert delay_s == backoff_s(in_a_row, task_id)
    assert 0 <= delay_s <= MAX_BACKOFF_S
    assert (delay_s == 0) == (in_a_row == 0)
    assert in_a_row < 6 or delay_s >= MAX_BACKOFF_S / 2


@min_examples(60)
@given(st.data())
def test_service_converges_to_exactly_its_replicas(data: st.DataObject) -> None:
    order = data.draw(st.sampled_from(UpdateOrder))
    parallelism = data.draw(st.integers(0, 3))
    update = UpdateConfig(order=order, parallelism=parallelism, failure_action=FailureAction.CONTINUE)
    planning = cluster()
    spec = service_spec(replicas=data.draw(st.integers(0, 6)), update=update)
    planning.create(spec)
    for _ in range(data.draw(st.integers(1, 25))):
        match data.draw(st.sampled_from(["plan", "step", "kill", "node", "scale", "image", "time", "lead"])):
            case "plan":
                planning.plan(transactions=data.draw(st.sampled_from([0, 1, None])))
            case "step":
                ids = [task.id for task in planning.tasks()]
                planning.step(data.draw(st.lists(st.sampled_from(ids), unique=True)) if ids else None)
            case "kill":
                alive = [t for t in planning.tasks() if t.node_id and not t.state.is_stopped]
                if alive:
                    victim = data.draw(st.sampled_from(alive))
                    state = data.draw(st.sampled_from([TaskState.FAILED, TaskState.COMPLETE]))
                    planning.tables.update(TASKS, planning.workers.terminate(victim, state))
            case "node":
                set_node(
                    planning,
                    data.draw(st.sampled_from(NODE_NAMES)),
                    data.draw(st.sampled_from([NodeState.READY, NodeState.DOWN])),
                    data.draw(st.sampled_from(Availability)),
                )
            case "scale":
                spec = msgspec.structs.replace(
                    spec, mode=msgspec.structs.replace(spec.mode, replicas=data.draw(st.integers(0, 6)))
                )
                planning.update(spec)
            case "image":
                image = data.draw(st.sampled_from(["app:1", "app:2", "app:3"]))
                container = msgspec.structs.replace(spec.task.container, image=image)
                spec = msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container))
                planning.update(spec)
            case "time":
                planning.now += data.draw(st.floats(0.1, 90))
            case "lead":
                planning = planning.fork()
    for name in NODE_NAMES:
        set_node(planning, name)
    planning.settle()
    service = planning.service()
    alive = [task for task in planning.tasks() if not task.state.is_stopped]
    assert len(alive) == len(serving_slots(planning)) == service.spec.mode.replicas
    assert all(task.is_endpoint for task in alive)
    wanted = service.spec.task.container.image
    images = {v.number: v.task.container.image for v in planning.versions()}
    assert {images[task.spec_version] for task in alive} <= {wanted}
    assert service.update_status.state not in (UpdateState.UPDATING, UpdateState.PAUSED)


@given(seed=st.integers(0, 2**32))
def test_stop_first_never_runs_two_tasks_in_a_slot(seed: int) -> None:
    rng = random.Random(seed)
    planning = cluster(script=lambda task: TaskBehavior.HANG_ON_STOP)
    planning.create(service_spec(replicas=2))
    for _ in range(40):
        match rng.choice(["go on", "go on", "end", "change", "lead"]):
            case "go on":
                for _ in range(rng.choice([1, 8])):
                    planning.plan()
                    planning.step()
            case "end":
                alive = [task for task in planning.tasks() if task.state is TaskState.RUNNING]
                if alive:
                    planning.tables.update(TASKS, planning.workers.terminate(rng.choice(alive), TaskState.FAILED))
            case "change":
                planning.update(service_spec(replicas=rng.choice([0, 1, 2]), image=rng.choice(["app:1", "app:2"])))
            case "lead":
                planning = planning.fork()
        running = Counter(t.slot for t in planning.tasks() if TaskState.STARTING <= t.state <= TaskState.RUNNING)
        assert max(running.values(), default=0) <= 1


@given(
    replicas=st.integers(1, 8),
    parallelism=st.integers(1, 4),
    order=st.sampled_from(UpdateOrder),
    delay_s=st.sampled_from([0.0, 3.0]),
    seed=st.integers(0, 2**32),
)
def test_update_respects_its_parallelism(
    replicas: int, parallelism: int, order: UpdateOrder, delay_s: float, seed: int
) -> None:
    rng = random.Random(seed)
    planning = cluster()
    update = UpdateConfig(parallelism=parallelism, order=order, delay_s=delay_s)
    planning.create(service_spec(replicas=replicas, update=update))
    planning.settle()
    planning.update(service_spec(replicas=replicas, update=update, image="app:2"))
    allowed = 0 if order is UpdateOrder.START_FIRST else parallelism
    for _ in range(3000):
        if rng.random() < 0.1:
            planning = planning.fork()
        planning.plan()
        assert replicas - len(serving_slots(planning)) <= allowed
        per_slot = Counter(task.slot for task in planning.tasks() if task.is_wanted)
        assert sum(per_slot.values()) <= replicas + parallelism
        running = Counter(t.slot for t in planning.tasks() if TaskState.STARTING <= t.state <= TaskState.RUNNING)
        assert order is UpdateOrder.START_FIRST or max(running.values(), default=0) <= 1
        planning.step({task.id for task in planning.tasks() if rng.random() < 0.5})
        assert replicas - len(serving_slots(planning)) <= allowed
        planning.now += rng.random()
        if planning.service().update_status.state is UpdateState.COMPLETED:
            break
    planning.settle()
    assert_at_rest(planning)


@pytest.mark.parametrize("order", list(UpdateOrder))
@pytest.mark.parametrize("parallelism", [1, 2, 0])
def test_update_completes_after_a_leader_change_at_any_point(order: UpdateOrder, parallelism: int) -> None:
    update = UpdateConfig(order=order, parallelism=parallelism, delay_s=1.0)
    planning = cluster()
    planning.create(service_spec(replicas=4, update=update))
    planning.settle()
    planning.update(service_spec(replicas=4, update=update, image="app:2"))
    prefixes = 0
    while planning.service().update_status.state is not UpdateState.COMPLETED:
        for lost_writing in (None, 0):
            twin = planning.fork()
            twin.plan(transactions=lost_writing)
            successor = twin.fork()
            successor.settle()
            assert_at_rest(successor)
            assert successor.service().update_status.state is UpdateState.COMPLETED
            assert successor.service().update_status.message == "update completed"
        prefixes += 1
        if not (planning.plan() or planning.step()):
            planning.now += 0.5
    assert prefixes > 20


@given(
    replicas=st.integers(1, 6),
    parallelism=st.integers(0, 3),
    order=st.sampled_from(UpdateOrder),
    broken=st.sets(st.integers(1, 6)),
    ratio=st.sampled_from([0.0, 0.3, 0.6]),
    seed=st.integers(0, 2**32),
)
def test_a_broken_update_pauses_for_the_same_reason_under_any_leader(
    replicas: int, parallelism: int, order: UpdateOrder, broken: set[int], ratio: float, seed: int
) -> None:
    def script(task: Task) -> TaskBehavior:
        return TaskBehavior.FAIL if task.spec_version == 2 and task.slot in broken else TaskBehavior.SERVE

    failing = {slot for slot in broken if slot <= replicas}
    all_but_last = set(range(1, replicas))
    if order is UpdateOrder.STOP_FIRST and parallelism and all_but_last and all_but_last <= failing:
        assume(len(all_but_last) / replicas > ratio)  # the next test has the other case, which ends at a deadline
    rng = random.Random(seed)
    update = UpdateConfig(parallelism=parallelism, order=order, max_failure_ratio=ratio, monitor_s=6)
    once = TaskSpec(restart=RestartPolicy(condition=RestartCondition.NONE))
    planning = cluster(script=script)
    planning.create(service_spec(replicas=replicas, update=update, task=once))
    planning.settle()
    planning.update(service_spec(replicas=replicas, update=update, image="app:2", task=once))
    for _ in range(3000):
        if rng.random() < 0.1:
            planning = planning.fork()
        moved = bool(planning.plan()) + planning.step({t.id for t in planning.tasks() if rng.random() < 0.7})
        planning.now += 0.0 if moved else 0.2
        status = planning.service().update_status
        if status.state in (UpdateState.PAUSED, UpdateState.COMPLETED):
            break
    assert status.state is (UpdateState.PAUSED if len(failing) / replicas > ratio else UpdateState.COMPLETED)
    if status.state is UpdateState.PAUSED:
        assert "due to failure or early termination of task" in status.message
        if order is UpdateOrder.START_FIRST:
            assert len(serving_slots(planning)) == replicas


@pytest.mark.parametrize("parallelism", [1, 2, 3])
@pytest.mark.parametrize("leader_changes", [0, 1, 3, 30])
def test_tolerated_failures_do_not_stop_the_last_old_task_for_an_unproven_version(
    parallelism: int, leader_changes: int
) -> None:
    planning = cluster(script=lambda task: TaskBehavior.FAIL if task.spec_version == 2 else TaskBehavior.SERVE)
    update = UpdateConfig(parallelism=parallelism, order=UpdateOrder.STOP_FIRST, max_failure_ratio=0.6)
    slow = TaskSpec(restart=RestartPolicy(delay_s=300.0))
    planning.create(service_spec(replicas=2, update=update, task=slow))
    planning.settle()
    planning.update(service_spec(replicas=2, update=update, image="app:2", task=slow))
    end_at = planning.now + 2 * progress_deadline_s(planning.service()) + 60  # the slot gets a second try
    while planning.now < end_at:
        if leader_changes:
            planning, leader_changes = planning.fork(), leader_changes - 1
        if not (planning.plan() or planning.step()):
            planning.now += 5
        assert 2 in serving_slots(planning)
    assert planning.service().update_status.state is UpdateState.PAUSED
