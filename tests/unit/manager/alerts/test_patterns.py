"""Tests of how failures are recorded in tasks, and of the patterns that are issues."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import ModeKind, TaskState
from swarmpy.model.workload.failures import MAX_FAILURE_TIMES, count_restarts, record_status
from swarmpy.model.workload.restart import plan_restart
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from tests.support.store import put
from tests.unit.manager.alerts.test_alerts import rig
from tests.unit.manager.alerts.test_issues import NODE, NOW, failed, find, only_issue, service, task

__all__ = ["rig"]

CRASH = TaskStatus(state=TaskState.FAILED, exit_code=2)
OUT_OF_MEMORY = {"state": TaskState.FAILED, "exit_code": 137, "reason": Reason.OUT_OF_MEMORY}


def ago(*seconds):
    return tuple(NOW - one for one in seconds)


@pytest.mark.parametrize(
    ("fields", "status", "crashes", "kills"),
    [
        ({}, CRASH, 1, 0),
        ({}, TaskStatus(state=TaskState.COMPLETE, exit_code=0), 0, 0),
        ({}, TaskStatus(state=TaskState.FAILED, error="node rebooted"), 0, 0),
        ({"desired_state": TaskState.SHUTDOWN, "desired_reason": "updated"}, CRASH, 0, 0),
        ({"oom_kills": 1}, TaskStatus(state=TaskState.RUNNING, oom_kills=3), 0, 2),
        ({"oom_kills": 1}, TaskStatus(**OUT_OF_MEMORY, oom_kills=1), 0, 0),
        ({}, TaskStatus(**OUT_OF_MEMORY), 0, 1),
        ({}, TaskStatus(state=TaskState.RUNNING, oom_kills=10**15), 0, MAX_FAILURE_TIMES),
    ],
)
def test_a_status_is_recorded_as_a_crash_or_as_oom_kills(fields, status, crashes, kills):
    recorded = record_status(task(**fields), status, NOW)
    assert (recorded.crash_times, recorded.oom_times) == ((NOW,) * crashes, (NOW,) * kills)


async def test_a_service_that_crashes_every_70_seconds_is_an_issue_while_it_is_up():
    issue = await only_issue(NODE, service(), failed(exit_code=3), task(crash_times=ago(170, 100, 30), restarts=1))
    assert issue.summary == "service web keeps crashing"
    assert issue.cause == (
        "its tasks crashed 3 times in the last 30 minutes; most recently, task web.1 failed: exited with code 3: boom"
    )


@pytest.mark.parametrize(
    ("by_replica", "is_issue"),
    [
        ([ago(400, 399, 397, 390, 375, 345, 315, 285, 255)], False),  # waited for its database
        ([ago(300), ago(299), ago(298)], False),
        ([ago(1900, 600, 300)], False),
        ([ago(900), ago(600), ago(300)], True),
        ([ago(300 - offset, 230 - offset, 160 - offset) for offset in range(0, 70, 10)], True),
    ],
)
async def test_crashes_count_only_if_they_are_apart(by_replica, is_issue):
    tasks = [task(f"t{slot}", slot, crash_times=times) for slot, times in enumerate(by_replica, 1)]
    findings = await find(NODE, service(len(tasks)), *tasks)
    assert [issue.condition for issue in findings.issues] == ["repeated_crashes"] * is_issue
    assert ("repeated_crashes/s1" in findings.undecided) is not is_issue


async def test_repeated_oom_kills_are_an_issue_but_not_in_a_job():
    killed = task(oom_times=ago(9, 6, 3))
    assert (await only_issue(NODE, service(), killed)).summary == "service web keeps running out of memory"
    assert (await find(NODE, service(kind=ModeKind.REPLICATED_JOB), killed)).issues == []


async def test_a_new_version_ends_a_pattern_and_the_restart_count():
    tasks = (failed(crash_times=ago(300, 200, 100), total_restarts=3), task(created_at=1.0))
    findings = await find(NODE, service(), *tasks)
    assert (findings.issues, findings.undecided, count_restarts(tasks)) == ([], set(), 0)


@pytest.mark.parametrize(
    ("uptime_s", "condition"),
    [(20, "replicas_missing"), (55, "replicas_missing"), (61, "repeated_crashes"), (200, "repeated_crashes")],
)
async def test_crashes_at_any_pace_cause_one_alert_and_a_lasting_issue(rig, uptime_s, condition):
    await put(rig.store, NODES, NODE)
    await put(rig.store, SERVICES, service())
    await rig.add()
    clock = rig.clock
    current, ends_at = task(created_at=clock.now(), ready_since=clock.now()), clock.now() + 900
    async with rig.leading():
        while clock.now() < ends_at:
            await put(rig.store, TASKS, current)
            await clock.advance(max(0.0, current.hold_until - clock.now()) + uptime_s)
            assert not rig.sent() or [issue.condition for issue in rig.loop.list_issues()] == [condition]
            crashed = record_status(
                current, replace(CRASH, at=clock.now(), ready_since=current.ready_since), clock.now()
            )
            await put(rig.store, TASKS, replace(crashed, desired_state=TaskState.SHUTDOWN))
            restart = plan_restart(crashed, RestartPolicy(), clock.now())
            current = task(
                f"t{clock.now()}",
                created_at=clock.now(),
                ready_since=max(clock.now(), restart.hold_until),
                hold_until=restart.hold_until,
                restarts=restart.restarts,
                crash_times=crashed.crash_times,
            )
    assert (rig.sent(), rig.sent("condition")) == (["firing"], [condition])
