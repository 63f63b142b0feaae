"""Properties of the task lifecycle on a worker, for any order of events."""

from __future__ import annotations

import asyncio

from hypothesis import example, given
from hypothesis import strategies as st

from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import TaskState
from swarmpy.worker.assignments import AssignmentChanges
from swarmpy.worker.task.state import TRANSITIONS, Process, TaskOperationKind, TaskStepInputs, next_step
from tests.support.clock import IdleAwareLoop, settle
from tests.support.sampling import min_examples
from tests.unit.worker.task.test_runner import RunnerHarness, assignment, runner_harness

EVENTS = st.lists(
    st.one_of(
        st.just("assign"),
        st.sampled_from([TaskState.READY, TaskState.RUNNING, TaskState.SHUTDOWN, TaskState.REMOVE]),
        st.sampled_from(["remove", "exit-0", "exit-1", "unavailable", "refused", "drain", "acknowledge", "inventory"]),
        st.floats(0.01, 20.0),
    ),
    max_size=12,
)


@given(EVENTS)
@example(["remove", "acknowledge", "assign"])
def test_states_only_advance_and_stopped_tasks_terminate(events: list[object]) -> None:
    with asyncio.Runner(loop_factory=IdleAwareLoop) as runner:
        runner.run(_live(events))


async def _live(events: list[object]) -> None:
    async with runner_harness() as harness:
        seen = [TaskState.NEW]
        await harness.put(assignment(drain_timeout_s=5.0, ports=(80,)))
        row_state = TaskState.ASSIGNED
        for event in events:
            if event == "acknowledge" and "a" in harness.runner.statuses:
                row_state = harness.status().state  # the manager has stored it, and later assignments carry it
            await _happen(harness, event, row_state)
            if "a" in harness.runner.statuses:
                status = harness.status()
                seen.append(status.state)
                assert not status.ready or status.state == TaskState.RUNNING
        assert seen == sorted(seen), "a state never moves back"
        if "a" in harness.runner.assignments:
            await harness.want(TaskState.SHUTDOWN)
            await harness.clock.advance(60.0)
            assert harness.status().state.is_stopped, "what must stop has stopped"
        harness.runner.apply(AssignmentChanges(removed=("a",)))
        await harness.clock.advance(60.0)
        await harness.acknowledge_all()
        await harness.clock.advance(60.0)
        assert not harness.runner.statuses, "what is removed is forgotten"
        assert not harness.journal.records


async def _happen(harness: RunnerHarness, event: object, row_state: TaskState) -> None:
    match event:
        case "assign":
            await harness.put(assignment(row_state=row_state, drain_timeout_s=5.0, ports=(80,)))
        case TaskState():
            if "a" in harness.runner.assignments:
                await harness.want(event)
        case "remove":
            harness.runner.apply(AssignmentChanges(removed=("a",)))
        case "exit-0" | "exit-1":
            harness.executor.exit("a", int(event[-1]))
        case "unavailable":
            error = SwarmError(Code.UNAVAILABLE, "later")
            for call in ("prepare", "start", "signal-15", "release", "remove"):
                harness.executor.errors[call] = [error, error]
        case "refused":
            harness.executor.errors["start"] = [SwarmError(Code.INVALID_ARGUMENT, "never")]
        case "drain":
            harness.runner.drain(100, [])
        case "acknowledge":
            await harness.acknowledge_all()
        case "inventory":
            harness.executor.report_inventory({})
        case float():
            await harness.clock.advance(event)
    await settle()


STATES = st.sampled_from([s for s in TaskState if s not in (TaskState.NEW, TaskState.PENDING, TaskState.REMOVE)])


@min_examples(60)
@given(
    st.builds(
        TaskStepInputs,
        state=STATES,
        desired=st.sampled_from(list(TaskState)),
        process=st.sampled_from(list(Process)),
        removed=st.booleans(),
        acknowledged=st.booleans(),
        released=st.booleans(),
        healthy=st.booleans(),
        failing=st.booleans(),
        drained=st.booleans(),
        drain_until_s=st.floats(0, 100),
        signalled_s=st.none() | st.floats(0, 100),
        killed_s=st.none() | st.floats(0, 100),
        grace_s=st.floats(0, 100),
        retry_at_s=st.floats(0, 100),
    ),
    st.floats(0, 300),
)
def test_every_state_has_a_next_step(facts: TaskStepInputs, now_s: float) -> None:
    chosen = next_step(facts, now_s)
    if chosen.operation is TaskOperationKind.WAIT:
        assert chosen.until_s > now_s, "nothing waits for the past"
    if facts.process is not Process.RUNNING:
        assert chosen.operation not in (TaskOperationKind.SIGNAL, TaskOperationKind.KILL, TaskOperationKind.RUN)
    if facts.process is Process.RUNNING and not facts.state.is_stopped:
        assert chosen.operation not in (
            TaskOperationKind.PREPARE,
            TaskOperationKind.START,
            TaskOperationKind.RELEASE,
            TaskOperationKind.FINISH,
        )
    if chosen.operation is TaskOperationKind.REMOVE:
        assert facts.acknowledged
        assert facts.removed
        assert facts.released
    assert set(TRANSITIONS.values()) < set(TaskOperationKind)
