"""Which task `service exec` and `port-forward` choose, and for how long a connection waits for one."""

from __future__ import annotations

import pytest

from swarmpy.client.running_tasks import RunningTask, rank_tasks
from swarmpy.client.task_dialer import CLOSED_PORT_WAIT_S, dial_any
from swarmpy.errors import Code, SwarmError, not_found, precondition
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from tests.support.clock import FakeClock


def task(name, slot, **fields):
    return Task(name, "service", 1, slot, **{"state": TaskState.RUNNING, "ready": True, "pid": 1, **fields})


def test_ready_tasks_come_first_and_stopping_ones_are_left_out():
    tasks = [
        task("ten", 10),
        task("unhealthy", 1, state=TaskState.STARTING, ready=False),
        task("draining", 2, desired_state=TaskState.SHUTDOWN),
        task("no-process", 2, state=TaskState.STARTING, ready=False, pid=0),
        task("three", 3),
    ]
    assert [one.id for one in rank_tasks(tasks)] == ["three", "ten", "unhealthy"]
    assert [one.id for one in rank_tasks(tasks, "1")] == ["unhealthy"]


def test_slot_of_a_global_service_is_a_node_id_prefix():
    tasks = [task("a", 0, pinned_to="node-a"), task("b", 0, pinned_to="node-b")]
    assert [one.id for one in rank_tasks(tasks, "node-b")] == ["b"]


async def dial(clock, outcomes):
    """Dial tasks that fail with the given errors, or accept if theirs is None; return the ID of the one that did."""

    async def find():
        return [RunningTask(task=task(name, 1), name=name) for name in outcomes]

    async def connect(target):
        if outcomes[target.name] is not None:
            raise outcomes[target.name]
        return target.name

    return await clock.run_until_complete(dial_any(find, connect, clock, 30.0))


async def test_connection_skips_a_task_whose_node_is_down():
    down = SwarmError(Code.UNAVAILABLE, "node a is down", retryable=False)
    assert await dial(FakeClock(), {"a": down, "b": None}) == "b"


@pytest.mark.parametrize(
    ("error", "waited_s"),
    [
        (precondition("refused", Reason.PORT_CLOSED), CLOSED_PORT_WAIT_S),
        (precondition("gone", Reason.NO_RUNNING_TASK), 30.0),
        (not_found("no such service"), 0.0),
    ],
)
async def test_connection_gives_up_with_the_last_error(error, waited_s):
    clock = FakeClock(0.0)
    with pytest.raises(SwarmError) as raised:
        await dial(clock, {"a": error})
    assert raised.value is error
    assert clock.monotonic() == pytest.approx(waited_s, abs=0.2)
