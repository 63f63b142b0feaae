"""The consequence of a failed health check. Pure.

Health checks are often written for Compose, where a failure only changes a label. So a check stops a task only where
that can help. The leader sends a `HealthPolicy` with each task, and the task's node calls `decide_unhealthy` after each
failed check, and reports the result in the task's status. The first row that applies decides:

    the unhealthy task                                      action     traffic while no replica is healthy
    has no policy, or its version is still being judged     FAIL       no
    would not be restarted                                  KEEP       yes
    is a member, which its stop fences                      RESTART    no
    is the single replica of a known database with data     KEEP       yes
    has never passed its check, or must not run twice       RESTART    no
    has waited for managers for `MAX_UNATTENDED_S`          RESTART    no
    any other                                               REPLACE    yes

A member, a task with a readiness check and a task that has never passed its check get no traffic in any row. See
`admits_other_tasks` for the one exception.

A check whose program is missing says nothing about the task, so none of these rows applies to it. See
`decide_missing_program`.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from swarmpy.model.base import Model
from swarmpy.model.states import HealthAction

MAX_UNATTENDED_S: Final = 300.0
"""How long an unhealthy task waits for a successor while its node has no managers."""
MIN_INSTALL_S: Final = 60.0
"""How long an entrypoint may at least take to install the program of the health check."""
UNCHECKED_TRAFFIC_AFTER_S: Final = 5.0
_MAX_DOUBLINGS: Final = 10
_MAX_DOUBLINGS_WITHOUT_DATA: Final = 2


class HealthPolicy(Model, frozen=True):
    """The facts about a task that only the leader has. See `manager/policy/health.py`.

    Attributes:
        is_judged: the task's version has yet to prove itself.
        is_member: the task is one of several replicas that each have their own data.
        is_only_database: the task is the single replica of a known database with data.
        may_overlap: a successor may start while the task runs.
        is_restarted: the restart policy replaces a task that fails.
        recovery_s: how long a first attempt to start may take before failed checks count; 0 without data.
        missed_deadlines: the initial value of `TaskStatus.missed_deadlines`.
    """

    is_judged: bool = False
    is_member: bool = False
    is_only_database: bool = False
    may_overlap: bool = False
    is_restarted: bool = False
    recovery_s: float = 0.0
    missed_deadlines: int = 0
    tolerates_missing_program: bool = False  # COMPAT(0.11.0): without it, 0.9.0 fails a task that lacks the program


class HealthDecision(NamedTuple):
    """The action for an unhealthy task. With `is_last_resort`, the task gets traffic while no replica is healthy."""

    action: HealthAction = HealthAction.FAIL
    is_last_resort: bool = False

    @property
    def stops_task(self) -> bool:
        return self.action in (HealthAction.FAIL, HealthAction.RESTART)


def decide_unhealthy(
    policy: HealthPolicy | None,
    *,
    has_passed: bool,
    has_readiness_check: bool = False,
    unattended_s: float = 0.0,
    is_stranded: bool = False,
) -> HealthDecision:
    """Return what happens to a task whose health check has used up its retries.

    Args:
        has_passed: the check has passed since the task's process started.
        unattended_s: for how long the task has been unhealthy while its node has had no managers.
        is_stranded: the node has no managers, and cannot restart the task by itself.
    """
    if policy is None or policy.is_judged:
        return HealthDecision(HealthAction.FAIL)
    if policy.is_member:
        return HealthDecision(HealthAction.RESTART if policy.is_restarted else HealthAction.KEEP)
    is_last_resort = has_passed and not has_readiness_check
    if not policy.is_restarted or is_stranded or policy.is_only_database:
        return HealthDecision(HealthAction.KEEP, is_last_resort)
    if not has_passed or not policy.may_overlap or unattended_s >= MAX_UNATTENDED_S:
        return HealthDecision(HealthAction.RESTART)
    return HealthDecision(HealthAction.REPLACE, is_last_resort)


class MissingProgramDecision(NamedTuple):
    """`is_overdue` means that the time for installing the program is over, which makes the task's version bad."""

    is_overdue: bool = False
    is_last_resort: bool = False


def decide_missing_program(
    policy: HealthPolicy, *, missing_s: float, allowed_s: float, is_listening: bool, is_recovering: bool
) -> MissingProgramDecision:
    """Return what happens to a task that has lacked the program of its health check for `missing_s`. It never stops.

    A task that listens gets traffic long before the program is overdue, or every restart would be an outage. A member
    gets none, since it may be a standby.

    Args:
        allowed_s: the time after which a failing check would have used up its retries.
        is_recovering: the task has data, and failed checks would not count yet.
    """
    is_overdue = missing_s >= max(MIN_INSTALL_S, allowed_s) and (is_listening or not is_recovering)
    may_serve = is_overdue or (is_listening and missing_s >= UNCHECKED_TRAFFIC_AFTER_S)
    return MissingProgramDecision(is_overdue, may_serve and not policy.is_member)


def admits_other_tasks(
    policy: HealthPolicy | None, *, has_readiness_check: bool, failing_s: float, retries_s: float
) -> bool:
    """Return whether tasks on its networks may reach a task that has never passed its check, if no replica serves.

    The services of a cluster, such as `zoo1` to `zoo3`, pass their checks only once they have reached each other. They
    get the second half of their retries for that. Routes and published ports still wait for the check.

    Args:
        failing_s: the time since the end of the check's start period.
        retries_s: how long the check takes to use up its retries.
    """
    return policy is not None and not (policy.is_member or has_readiness_check) and failing_s >= retries_s / 2


def recovery_time_s(policy: HealthPolicy | None, missed_deadlines: int, allowed_s: float) -> float:
    """Return for how long after a start failed checks do not count, unless one passes.

    A start that is killed starts over, so it can only finish if the next attempt gets more time. That also holds for a
    proven version without data, which may be slower than ever on a busy node. It gets up to four times `allowed_s`, the
    time after which its check would stop it.
    """
    if policy is None or (policy.is_judged and not policy.recovery_s):
        return 0.0
    if policy.recovery_s:
        return policy.recovery_s * 2.0 ** min(missed_deadlines, _MAX_DOUBLINGS)
    return allowed_s * (2.0 ** min(missed_deadlines, _MAX_DOUBLINGS_WITHOUT_DATA) - 1)
