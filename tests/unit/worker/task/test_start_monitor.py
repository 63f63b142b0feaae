"""A container's wait for the ports on which its predecessor listened, and the report of its own ports."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.model.networking.endpoints import PortHistory
from swarmpy.model.states import Runtime, TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.worker.health.checks import TaskHealthChecks
from swarmpy.worker.machine.listening_ports import Listener
from swarmpy.worker.task.start_monitor import StartMonitor
from tests.support.clock import FakeClock
from tests.unit.worker.task.test_runner import FOUND, HEALTH, assignment, record, runner_harness

BOTH = PortHistory(expected=(5000, 9100), listen_timeout_s=300.0)
ANY = PortHistory(awaits_any_port=True, listen_timeout_s=300.0)


class ScriptedStartMonitor(StartMonitor):
    """Reads a task's listeners from a list instead of the kernel."""

    def __init__(self, clock, listeners):
        super().__init__(None, lambda task: set(), lambda task_id: None, lambda task_id: False, clock)
        self._listeners = listeners

    async def _find_listeners(self, tracked):
        return list(self._listeners)


def container(history):
    return replace(assignment(runtime=Runtime.CONTAINER), port_history=history)


def on(*ports, address="0.0.0.0"):
    return [Listener(address, port, port) for port in ports]


@asynccontextmanager
async def started(history, listeners, checks=None):
    async with runner_harness(starts=lambda clock: ScriptedStartMonitor(clock, listeners), checks=checks) as harness:
        await harness.put(container(history))
        yield harness


@pytest.mark.parametrize("checks", [None, TaskHealthChecks(HEALTH)])
async def test_a_task_is_discoverable_at_once_and_ready_when_it_listens_on_all_ports(checks):
    listeners = on(9100)
    async with started(BOTH, listeners, checks) as harness:
        assert not harness.status().ready
        await harness.clock.advance(90.0)
        status = harness.status()
        assert (status.ready, status.is_discoverable, status.reason) == (False, True, Reason.AWAITS_LISTENER)
        assert status.not_ready_reason == "it does not listen on port 5000 yet, as earlier tasks did"
        listeners += on(5000)
        await harness.clock.advance(1.0)
        status = harness.status()
        assert (status.ready, status.reason, status.listening_ports) == (True, "", (5000, 9100))


@pytest.mark.parametrize(
    ("history", "listeners", "wait_s"),
    [
        (BOTH, [], 300),
        (BOTH, on(5000, 9100, address="127.0.0.1"), 300),
        (BOTH, on(40123), 300),
        (BOTH, on(5000), 120),
        (BOTH, on(5001, 9100), 30),
        (replace(BOTH, listen_timeout_s=20.0), on(5000), 20),
        (ANY, on(3306, address="127.0.0.1"), 300),
    ],
)
async def test_the_wait_ends_and_leaves_no_warning(history, listeners, wait_s):
    async with started(history, listeners) as harness:
        await harness.clock.advance(wait_s - 1)
        assert not harness.status().ready
        await harness.clock.advance(3.0)
        assert (harness.status().ready, harness.status().reason, harness.status().closed_ports) == (True, "", ())


async def test_a_database_is_ready_when_it_listens_on_any_port():
    async with started(ANY, on(54320)) as harness:
        assert not harness.status().ready
        await harness.clock.advance(0.5)
        assert harness.status().ready


async def test_a_new_assignment_can_end_the_wait():
    async with started(BOTH, []) as harness:
        await harness.put(container(replace(BOTH, expected=())))
        await harness.clock.advance(0.5)
        assert harness.status().ready


async def test_a_restart_of_the_worker_neither_ends_nor_extends_the_wait():
    reason = Reason.AWAITS_LISTENER.value
    status = TaskStatus(state=TaskState.RUNNING, at=FakeClock().now() - 200.0, pid=9, reason=reason)
    waiting = record(TaskState.RUNNING, assignment=container(BOTH), status=status)
    async with runner_harness(waiting, starts=lambda clock: ScriptedStartMonitor(clock, []), a=FOUND) as harness:
        await harness.clock.advance(99.0)
        assert (harness.status().ready, harness.status().reason) == (False, reason)
        await harness.clock.advance(3.0)
        assert harness.status().ready


async def test_a_port_that_opens_later_is_reported_and_the_last_ports_are_kept():
    listeners = on(9100)
    async with started(None, listeners) as harness:
        await harness.clock.advance(90.0)
        listeners += on(5000)
        await harness.clock.advance(30.0)
        listeners.clear()
        await harness.clock.advance(60.0)
        assert (harness.status().ready, harness.status().listening_ports) == (True, (5000, 9100))
