"""What a failed health check leads to, and how its kill is counted."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import HealthAction, TaskState
from swarmpy.model.workload.health_policy import MAX_UNATTENDED_S, HealthPolicy, decide_unhealthy, recovery_time_s
from swarmpy.model.workload.restart import plan_restart
from swarmpy.model.workload.task import Task

WEB = HealthPolicy(may_overlap=True, is_restarted=True)
DATABASE = HealthPolicy(is_only_database=True, is_restarted=True, recovery_s=600.0)


@pytest.mark.parametrize(
    ("policy", "facts", "action", "has_traffic"),
    [
        (None, {}, HealthAction.FAIL, False),
        (replace(DATABASE, is_judged=True), {}, HealthAction.FAIL, False),
        (WEB, {}, HealthAction.REPLACE, True),
        (WEB, {"has_readiness_check": True}, HealthAction.REPLACE, False),
        (WEB, {"has_passed": False}, HealthAction.RESTART, False),
        (WEB, {"unattended_s": MAX_UNATTENDED_S - 1}, HealthAction.REPLACE, True),
        (WEB, {"unattended_s": MAX_UNATTENDED_S}, HealthAction.RESTART, False),
        (WEB, {"unattended_s": MAX_UNATTENDED_S, "is_stranded": True}, HealthAction.KEEP, True),
        (replace(WEB, may_overlap=False), {}, HealthAction.RESTART, False),
        (replace(WEB, is_restarted=False), {}, HealthAction.KEEP, True),
        (replace(WEB, is_member=True), {"is_stranded": True}, HealthAction.RESTART, False),
        (HealthPolicy(is_member=True), {}, HealthAction.KEEP, False),
        (DATABASE, {"unattended_s": MAX_UNATTENDED_S}, HealthAction.KEEP, True),
        (DATABASE, {"has_passed": False}, HealthAction.KEEP, False),
    ],
)
def test_decision(policy, facts, action, has_traffic):
    assert decide_unhealthy(policy, **{"has_passed": True} | facts) == (action, has_traffic)


def test_recovery_time_doubles_up_to_a_limit():
    assert [recovery_time_s(DATABASE, missed, 15) for missed in (0, 1, 2, 5000)] == [600, 1200, 2400, 600 * 1024]
    assert [15 + recovery_time_s(WEB, missed, 15) for missed in (0, 1, 2, 5000)] == [15, 30, 60, 60]
    assert recovery_time_s(replace(WEB, is_judged=True), 3, 15) == recovery_time_s(None, 3, 15) == 0


def test_failed_starts_after_a_restart_for_health_use_no_attempt_until_a_task_is_ready():
    task = Task("a", "s", 1, 1, state=TaskState.FAILED, attempts=2, follows_unhealthy=True)
    assert plan_restart(task, RestartPolicy(max_attempts=2), 1.0).attempts == 2
    assert plan_restart(replace(task, ready_since=0.5), RestartPolicy(max_attempts=2), 1.0) is None


def test_restart_for_health_uses_no_attempt_but_backs_off():
    task = Task(id="a", service_id="s", spec_version=1, slot=1, state=TaskState.FAILED, attempts=2, restarts=2)
    policy = RestartPolicy(max_attempts=2)
    assert plan_restart(task, policy, 1.0) is None
    decision = plan_restart(replace(task, health_action=HealthAction.RESTART), policy, 1.0)
    assert (decision.attempts, decision.restarts, decision.hold_until > 1.0) == (2, 3, True)
