"""Decides which problems to report while a rollout is still in progress. Pure.

Every task start passes through states that are problems only if they last: nothing listens on a port yet, or a proxy
responds with 502 until its backends are up. If such a state does last, the managers usually end the rollout within a
minute, with an error that gives the cause. So the live row on a terminal shows a problem early, but a permanent line is
printed only if no such error is expected: the task cannot start at all, or the problem has outlasted the managers'
usual timeouts. A health check's output is printed at once, since a check may be allowed to fail for many minutes.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from swarmpy.client.progress import INITIALIZING
from swarmpy.client.rollout import Rollout
from swarmpy.deploy.rollout.status import describe_exits, format_seconds, one_off_hint
from swarmpy.model.spec.rollout import DEFAULT_DEADLINE_S
from swarmpy.model.states import FailureAction, TaskState
from swarmpy.model.workload.rollout_progress import is_rolling_out
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

BLOCKED_AFTER_S: Final = 3.0
"""How long a problem must last before it is shown. A healthy task may have such a problem briefly as it starts."""
SLOW_AFTER_S: Final = 10.0
"""How long a running task must be not ready before the service's row shows the reason."""
UNDECIDED_AFTER_S: Final = 90.0
"""How long the problem of a started task must last before it is printed, together with the task's log."""
MAX_NOTICES: Final = 12
"""The limit on notices per rollout. Errors that contain a time or an ID never repeat, so each would be printed."""
MAX_CHECK_OUTPUTS: Final = 3


@dataclass(frozen=True)
class Notice:
    """A message about a rollout problem. If `quoted` is set, that task's log is printed after the `lines`."""

    lines: tuple[str, ...] = ()
    quoted: Task | None = None


class _Kind(enum.Enum):
    BLOCKED = enum.auto()
    EXITED = enum.auto()
    BROKEN = enum.auto()
    SLOW = enum.auto()
    CHECK_FAILS = enum.auto()


_Key = tuple[_Kind, str, str]


class _Problem(NamedTuple):
    kind: _Kind
    text: str
    task: Task | None = None

    @property
    def key(self) -> _Key:
        """The identity of this problem across snapshots. Problems with the same key share one delay timer.

        All exits of a crash loop share one timer, since each exit is soon followed by the next. For a task with closed
        ports, the timer restarts when its not-ready reason changes, as when it starts to listen. For other tasks the
        reason is ignored, because the output of a check may differ every time.
        """
        if self.task is None or self.kind is _Kind.EXITED:
            return self.kind, "", ""
        return self.kind, self.task.id, self.task.not_ready_reason if self.task.closed_ports else ""


class NoticeTracker:
    """Turns snapshots of one rollout into notices. Times are monotonic seconds.

    Attributes:
        problem: the first lasting problem, for the service's row.
    """

    def __init__(self) -> None:
        self._since_s: dict[_Key, float] = {}
        self._reported: set[str] = set()
        self._check_outputs: set[str] = set()
        self.problem = ""

    def update(self, rollout: Rollout, now_s: float) -> list[Notice]:
        """Return the notices that have become due."""
        problems = list(_find_problems(rollout))
        self._since_s = {problem.key: self._since_s.get(problem.key, now_s) for problem in problems}
        self.problem, notices = "", []
        for problem in problems:
            waited_s = now_s - self._since_s[problem.key]
            if problem.kind is _Kind.CHECK_FAILS:  # the node has already left out the first seconds
                self.problem = self.problem or problem.text
                if problem.text not in self._check_outputs and len(self._check_outputs) < MAX_CHECK_OUTPUTS:
                    self._check_outputs.add(problem.text)
                    notices.append(_to_notice(rollout, problem._replace(kind=_Kind.BLOCKED), waited_s))
            elif waited_s >= (SLOW_AFTER_S if problem.kind is _Kind.SLOW else BLOCKED_AFTER_S):
                self.problem = self.problem or problem.text
            is_due = waited_s >= (BLOCKED_AFTER_S if problem.kind is _Kind.BLOCKED else UNDECIDED_AFTER_S)
            if is_due and problem.text not in self._reported and len(self._reported) < MAX_NOTICES:
                self._reported.add(problem.text)
                notices.append(_to_notice(rollout, problem, waited_s))
        return notices


def _to_notice(rollout: Rollout, problem: _Problem, waited_s: float) -> Notice:
    name, task = rollout.service.name, problem.task
    if task is None:
        return Notice((f"{name}: {problem.text}",))
    if problem.kind is _Kind.EXITED:
        hints = (f"  {hint}" for hint in one_off_hint(rollout))
        return Notice((f"{name}: {describe_exits(rollout)}: {problem.text}", *hints), task)
    line = f"{name}.{task.slot_id}: {problem.text}"
    if problem.kind is _Kind.BLOCKED:
        return Notice((line,))
    return Notice((line, *(f"  {text}" for text in _outlook(rollout, task, waited_s))), task)


def _outlook(rollout: Rollout, task: Task, waited_s: float) -> Iterator[str]:
    """Yield advice on a stuck task: whether the old version serves, what happens next, and how to abort the update."""
    service = rollout.service
    if task.awaits_listener:
        yield "Still waiting. If it is not meant to listen, this wait ends by itself, and fails nothing."
        return
    if not is_rolling_out(service) or service.previous_spec is None:
        yield "Still waiting. If this is a mistake, press Ctrl-C, fix it and try again."
        return
    is_serving = any(not old.serves_no_port for old in rollout.ready(rollout.old_tasks))
    yield f"The previous version is {'still' if is_serving else 'not'} serving."
    is_required = not task.closed_ports or _has_lost_a_port(rollout, task)
    if is_required and service.update_policy.failure_action is not FailureAction.CONTINUE:
        left_s = max(0.0, (service.spec.release.deadline_s or DEFAULT_DEADLINE_S) - waited_s)
        yield f"Unless this changes, the update fails within {format_seconds(left_s)}."
    yield f"To give up now, run `swarmpy service rollback {service.name}`."


def _has_lost_a_port(rollout: Rollout, task: Task) -> bool:
    """Return whether a new task fails to listen on a port that the previous version's tasks served."""
    previous = rollout.ready(rollout.old_tasks) or [old for old in rollout.old_tasks if old.ready_since][-1:]
    served = {
        port.target_port for old in previous for port in old.host_ports if port.target_port not in old.closed_ports
    }
    return not served.isdisjoint(task.closed_ports)


def _find_problems(rollout: Rollout) -> Iterator[_Problem]:
    if rollout.progress.note:
        yield _Problem(_Kind.BLOCKED, rollout.progress.note)
    problems = _replica_problems(rollout)
    if (verdict := rollout.service.current_verdict) is not None and verdict.reason == Reason.AWAITS_LISTENER:
        yield _Problem(_Kind.BLOCKED, verdict.message)
        problems = (problem for problem in problems if problem.kind is not _Kind.SLOW)  # the verdict explains these
    yield from problems


def _replica_problems(rollout: Rollout) -> Iterator[_Problem]:
    if rollout.last_exits:
        last = rollout.last_exits[-1]
        yield _Problem(_Kind.EXITED, last.exit_reason, last)
    for task in rollout.new_tasks:
        is_astray = task.is_endpoint and task.status_reason == Reason.LISTENS_ELSEWHERE
        is_awaited = (task.serves_no_port or is_astray) and not rollout.progress.verified
        if is_awaited or (task.is_endpoint and task.closed_ports and _has_lost_a_port(rollout, task)):
            yield _Problem(_readiness_kind(task), task.readiness_problem, task)
        elif task.is_wanted or task.awaits_program:
            yield from _task_problems(task, rollout.outages.get(task.id, ""), is_job=bool(rollout.progress.run))


def _task_problems(task: Task, outage: str, *, is_job: bool) -> Iterator[_Problem]:
    fails_check = task.status_reason == Reason.NOT_HEALTHY_YET
    if (task.is_initializing or fails_check) and not outage:
        if task.is_initializing:
            yield _Problem(_Kind.BLOCKED, INITIALIZING, task)
        if fails_check:
            yield _Problem(_Kind.CHECK_FAILS, task.not_ready_reason, task)
    elif blocker := outage or task.pending_reason or (task.not_ready_reason if task.state < TaskState.RUNNING else ""):
        yield _Problem(_Kind.BLOCKED, blocker, task)
    elif task.state is TaskState.RUNNING and not task.ready and not is_job:
        if task.oom_kills:
            yield _Problem(_Kind.BROKEN, "the kernel kills its processes for lack of memory", task)
        else:
            yield _Problem(_readiness_kind(task), task.not_ready_reason or "not ready yet", task)


def _readiness_kind(task: Task) -> _Kind:
    return _Kind.BROKEN if task.status_reason == Reason.LISTENS_ELSEWHERE else _Kind.SLOW
