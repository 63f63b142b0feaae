"""The choice of what to tell the user while a rollout is still in progress. Pure.

Every start passes through states that would be problems if they lasted: a task has no node yet, or nothing listens on
its port. If those were printed in every deploy, they would go unnoticed in the one where they matter. So each kind of
problem has a delay, and is reported once for all replicas.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from swarmpy.cli.rollout.status import describe_exits, format_seconds
from swarmpy.client.early_exits import exit_reason
from swarmpy.client.progress import INITIALIZING
from swarmpy.client.rollout import Rollout
from swarmpy.model.release import DEFAULT_DEADLINE_S
from swarmpy.model.release_progress import is_rolling_out
from swarmpy.model.states import FailureAction, RestartCondition, TaskState, UpdateState
from swarmpy.model.task import Task
from swarmpy.reasons import Reason

BLOCKED_AFTER_S: Final = 3.0
"""The delay for a problem that a good start does not have, or only briefly. By then a crash has ended most updates."""
SLOW_AFTER_S: Final = 10.0
"""The delay for a running task that is not ready."""
QUOTE_AFTER_S: Final = 20.0
"""When to show the log of a running task that is not ready."""
MAX_NOTICES: Final = 12
"""Errors that contain a time or an ID are all different."""


@dataclass(frozen=True)
class Notice:
    """Lines for the user, and the task whose log should follow them."""

    lines: tuple[str, ...] = ()
    quoted: Task | None = None


class _Kind(enum.Enum):
    BLOCKED = enum.auto()
    ROLLED_BACK = enum.auto()
    EXITED = enum.auto()
    OUT_OF_MEMORY = enum.auto()
    LISTENS_ELSEWHERE = enum.auto()
    SLOW = enum.auto()
    VERY_SLOW = enum.auto()


_Key = tuple[_Kind, str, str]
_DELAYS_S: Final = {_Kind.SLOW: SLOW_AFTER_S, _Kind.VERY_SLOW: QUOTE_AFTER_S}
_NOT_IN_STATUS: Final = (_Kind.ROLLED_BACK, _Kind.EXITED, _Kind.VERY_SLOW)


class _Problem(NamedTuple):
    kind: _Kind
    text: str
    task: Task | None = None

    @property
    def key(self) -> _Key:
        """What the delay applies to.

        The exits of a crash loop share one delay, since each is soon followed by the next. A task with closed ports
        gets a new delay when its reason changes, as it does when it starts to listen. A check's output may always vary.
        """
        if self.task is None or self.kind is _Kind.EXITED:
            return self.kind, "", ""
        return self.kind, self.task.id, self.task.not_ready_reason if self.task.closed_ports else ""


class NoticeTracker:
    """Turns snapshots of one rollout into notices. Times are monotonic seconds.

    Attributes:
        problem: the first problem that has outlasted its delay and still holds a task up.
    """

    def __init__(self) -> None:
        self._since_s: dict[_Key, float] = {}
        self._reported: set[str] = set()
        self._has_given_outlook = False
        self.problem = ""

    def update(self, rollout: Rollout, now_s: float) -> list[Notice]:
        """Return the notices that have become due."""
        problems = list(_find_problems(rollout))
        self._since_s = {one.key: self._since_s.get(one.key, now_s) for one in problems}
        due = [one for one in problems if now_s - self._since_s[one.key] >= _DELAYS_S.get(one.kind, BLOCKED_AFTER_S)]
        self.problem = next((one.text for one in due if one.kind not in _NOT_IN_STATUS), "")
        notices = []
        for problem in due:
            if problem.text not in self._reported and len(self._reported) < MAX_NOTICES:
                self._reported.add(problem.text)
                notices.append(self._to_notice(rollout, problem, now_s - self._since_s[problem.key]))
        return notices

    def _to_notice(self, rollout: Rollout, problem: _Problem, waited_s: float) -> Notice:
        name, task = rollout.service.name, problem.task
        if task is None:
            return Notice((f"{name}: {problem.text}",))
        if problem.kind is _Kind.EXITED:
            return Notice((f"{name}: {describe_exits(rollout)}: {problem.text}", *_one_off_hint(rollout, task)), task)
        lines = (f"{name}.{task.place}: {problem.text}",)
        if problem.kind is _Kind.VERY_SLOW:
            return Notice(lines, task)
        if problem.kind in (_Kind.LISTENS_ELSEWHERE, _Kind.SLOW) and not self._has_given_outlook:
            self._has_given_outlook = True
            return Notice((*lines, f"  {self._outlook(rollout, task, waited_s)}"))
        return Notice(lines)

    def _outlook(self, rollout: Rollout, task: Task, waited_s: float) -> str:
        """Return what serves meanwhile, what happens if the task stays as it is, and how to give up."""
        service = rollout.service
        if not is_rolling_out(service) or service.previous_spec is None:
            return "Still waiting. If this is a mistake, press Ctrl-C, fix it and try again."
        is_serving = any(not one.serves_no_port for one in rollout.ready(rollout.old_tasks))
        parts = [f"The previous version is {'still' if is_serving else 'not'} serving."]
        is_required = not task.closed_ports or _has_lost_a_port(rollout, task)
        if is_required and service.update_policy.failure_action is not FailureAction.CONTINUE:
            left_s = max(0.0, (service.spec.release.deadline_s or DEFAULT_DEADLINE_S) - waited_s)
            is_broken = task.status_reason in (Reason.SMOKE_TEST_FAILED, Reason.LISTENS_ELSEWHERE)
            is_sooner = (
                is_broken and service.verdict and service.has_safe_defaults and not service.spec.release.deadline_s
            )
            when = "within a minute" if is_sooner else f"in about {format_seconds(left_s)}"
            parts.append(f"Unless this changes, the update fails {when}.")
        return " ".join((*parts, f"To give up now, run `swarmpy service rollback {service.name}`."))


def _one_off_hint(rollout: Rollout, exited: Task) -> Iterator[str]:
    """Yield the edit for a stack's new service that may not be meant to keep running. Compose would let it end."""
    service = rollout.service
    if not service.stack or service.spec_version > 1 or service.spec.endpoint.ports or service.spec.mode.kind.is_job:
        return
    if exited.state is TaskState.COMPLETE:
        yield "  If it is meant to run once, give it `restart: on-failure` and deploy again."
    elif exited.state is TaskState.FAILED and service.spec.restart.condition is RestartCondition.ON_FAILURE:
        yield "  If it is only a tool for `docker compose run`, give it `profiles: [tools]` and deploy with --prune."


def _has_lost_a_port(rollout: Rollout, task: Task) -> bool:
    """Return whether a new task does not listen on a port that the last older one served."""
    previous = rollout.ready(rollout.old_tasks) or [old for old in rollout.old_tasks if old.ready_since][-1:]
    served = {
        port.target_port for old in previous for port in old.host_ports if port.target_port not in old.closed_ports
    }
    return not served.isdisjoint(task.closed_ports)


def _find_problems(rollout: Rollout) -> Iterator[_Problem]:
    if rollout.progress.note:
        yield _Problem(_Kind.BLOCKED, rollout.progress.note)
    if (
        rollout.service.spec_version != rollout.version
        and rollout.service.update_status.state is UpdateState.ROLLBACK_STARTED
    ):
        yield _Problem(_Kind.ROLLED_BACK, rollout.service.update_status.message)
    if rollout.last_exits:
        last = rollout.last_exits[-1]
        yield _Problem(_Kind.EXITED, exit_reason(last), last)
    for task in rollout.new_tasks:
        is_awaited = task.serves_no_port and not rollout.progress.verified
        if is_awaited or (task.is_endpoint and task.closed_ports and _has_lost_a_port(rollout, task)):
            kind = _Kind.LISTENS_ELSEWHERE if task.status_reason == Reason.LISTENS_ELSEWHERE else _Kind.SLOW
            yield _Problem(kind, task.readiness_problem, task)
        elif task.is_wanted or task.awaits_program:
            yield from _task_problems(task, rollout.outages.get(task.id, ""), is_job=bool(rollout.progress.run))


def _task_problems(task: Task, outage: str, *, is_job: bool) -> Iterator[_Problem]:
    if task.is_initializing and not outage:
        yield _Problem(_Kind.BLOCKED, INITIALIZING, task)
    elif blocker := outage or task.pending_reason or (task.not_ready_reason if task.state < TaskState.RUNNING else ""):
        yield _Problem(_Kind.BLOCKED, blocker, task)
    elif task.state is TaskState.RUNNING and not task.ready and not is_job:
        if task.oom_kills:
            yield _Problem(_Kind.OUT_OF_MEMORY, "the kernel kills its processes for lack of memory", task)
        if task.status_reason == Reason.LISTENS_ELSEWHERE:
            yield _Problem(_Kind.LISTENS_ELSEWHERE, task.not_ready_reason, task)
        elif task.not_ready_reason:
            yield _Problem(_Kind.SLOW, task.not_ready_reason, task)
        yield _Problem(_Kind.VERY_SLOW, f"not ready after {format_seconds(QUOTE_AFTER_S)}", task)
