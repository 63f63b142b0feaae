"""In-place restarts, which keep a node's tasks alive while it cannot reach the managers. Pure.

The managers replace a task once they have stored its end, so a node must never revive a task whose end it has reported.
It therefore reports an exit in two steps, and only the second is final:

    the process exits    the node reports the task as not ready, in its present state
    acknowledged         a leader with a quorum exists: the node reports the end, and the managers replace the task
    not acknowledged     after `ACKNOWLEDGEMENT_WAIT_S` and the backoff, the node starts the same task again

Both cases use `swarmpy.model.workload.restart` and the same counters. The task's status carries them back to the
managers.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from swarmpy.model.base import Model
from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.workload.failures import MAX_FAILURE_TIMES, is_crash
from swarmpy.model.workload.hook import is_hook_job
from swarmpy.model.workload.restart import plan_restart
from swarmpy.model.workload.run_once import is_unfinished_exit, may_run_once
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import LocalRestarts, Task, TaskStatus
from swarmpy.reasons import Reason

ACKNOWLEDGEMENT_WAIT_S: Final = 2.0
"""How long a node waits for the managers to acknowledge an exit, by default. That covers an ordinary election."""


class LocalRestartPolicy(Model, frozen=True):
    """The restart policy that the leader sends with a task, and the counters that the task has inherited.

    See `swarmpy.model.workload.run_once` for `may_run_once`, and `Task` for the counters.
    """

    policy: RestartPolicy = RestartPolicy()
    may_run_once: bool = False
    restarts: int = 0
    attempts: int = 0
    attempts_since: float = 0.0


class LocalRestart(NamedTuple):
    """A node's plan to restart a task itself: the delay after the exit, and the restart history to report then."""

    delay_s: float
    history: LocalRestarts


def local_restart_policy(service: Service, task: Task) -> LocalRestartPolicy | None:
    """Return the policy by which a task's node may restart it; None if only the managers may run it again."""
    if service.spec.mode.kind.is_job or is_hook_job(service.name) or not task.is_wanted:
        return None
    counters = task.restarts, task.attempts, task.attempts_since
    return LocalRestartPolicy(service.restart, may_run_once(service), *counters)


def plan_local_restart(
    task_id: str, given: LocalRestartPolicy, ended: TaskStatus, started_at: float
) -> LocalRestart | None:
    """Return the restart of a task that has exited on its own, or None if its policy does not restart it.

    Args:
        ended: the final status that the node would report, with the time of the exit and the earlier local restarts.
        started_at: the Unix time at which the process was started, by the node's clock.
    """
    earlier = ended.local_restarts
    counters = earlier or given
    task = Task(
        id=task_id,
        service_id="",
        spec_version=0,
        slot=0,
        created_at=started_at,
        restarts=counters.restarts,
        attempts=counters.attempts,
        attempts_since=counters.attempts_since,
    ).with_status(ended)
    policy = RestartPolicy() if given.may_run_once and is_unfinished_exit(task) else given.policy
    if (decision := plan_restart(task, policy, ended.at)) is None:
        return None
    crash_times, oom_times = (earlier.crash_times, earlier.oom_times) if earlier else ((), ())
    history = LocalRestarts(
        count=earlier.count + 1 if earlier else 1,
        restarts=decision.restarts,
        attempts=decision.attempts,
        attempts_since=decision.attempts_since,
        crash_times=(*crash_times, *[ended.at] * is_crash(task))[-MAX_FAILURE_TIMES:],
        oom_times=(*oom_times, *[ended.at] * (ended.reason == Reason.OUT_OF_MEMORY))[-MAX_FAILURE_TIMES:],
        state=ended.state,
        exited_at=ended.at,
        ready_since=ended.ready_since,
        exit_code=ended.exit_code,
        error=ended.error,
        reason=ended.reason,
    )
    return LocalRestart(max(0.0, decision.hold_until - ended.at), history)
