"""The verdict on a service's current version: pending, good or bad. Pure.

Workers report facts, and this module decides what they mean. `judge_version` returns the verdict that is stored, and
that clients, deploys and the history show. It rests on a finding for each slot:

    during an update   `find_update_failure`. Enough bad slots pause the update or roll it back (`updater.py`), and
                       make the verdict bad.
    at any other time  `judge_slot`: for a first version, and for one whose update has ended. The verdict is good once
                       all slots are, and bad while any is.

A good verdict is not revisited for each task that fails, only if none of the tasks has stayed up. Here a first version
crashes 25 s after each start:

    time  verdict
     10   good      it has outlasted the monitor period
     25   pending   it has crashed, so its successor must stay up for longer (`proof.py`)
     75   bad       the third crash, and they have lasted for `STEADY_S`

A task that a node cannot start, because one of the node's programs is missing or broken, says nothing about the
version. Its slot stays pending, without a deadline, until the node is repaired (`ServiceContext.awaits_repair`).
"""

from __future__ import annotations

import math
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.manager.orchestrator.history import creation_order
from swarmpy.manager.orchestrator.lanes import split_slot
from swarmpy.manager.orchestrator.modes import desired_states
from swarmpy.manager.orchestrator.proof import EARLY_S
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.policy.update_policy import is_rollback
from swarmpy.model.endpoints import TargetPort
from swarmpy.model.failures import all_runs
from swarmpy.model.first_start import describe_half_initialized, half_initialized_fix, half_initialized_tasks
from swarmpy.model.members import describe_wait
from swarmpy.model.place import SlotId
from swarmpy.model.release import DEFAULT_DEADLINE_S
from swarmpy.model.release_progress import awaits_hook, is_rolling_out, is_update_open, requested_action
from swarmpy.model.release_status import ReleaseAction
from swarmpy.model.restart import exited_on_its_own, plan_restart, ready_duration_s, should_restart
from swarmpy.model.retries import describe_given_up, has_given_up, is_retried
from swarmpy.model.run_once import has_finished_a_batch, restart_policy
from swarmpy.model.service import Service, UpdateStatus
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.task import Task
from swarmpy.model.verdict import RECOVERY_WAIT_S, VerdictState, VersionVerdict
from swarmpy.model.wishes import DesiredSlotState
from swarmpy.reasons import COMMAND_REASONS, Reason
from swarmpy.units import human_duration

STEADY_PROBE_S: Final = 30.0
"""How long the HTTP probe must keep failing. A cache may have to warm up first."""
STEADY_S: Final = 50.0
"""How long a crash loop, or a program that listens elsewhere, must last. It may have opened a debug port first."""
MIN_LOOP_RESTARTS: Final = 2
PREPARE_GRACE_S: Final = 3600.0
"""Extra time for a new task that is being prepared and reports no problem.

Images may be large, and the node times out stalled pulls itself.
"""
_DEPENDENCY_POLL_INTERVAL_S: Final = 2.0


class Finding(NamedTuple):
    """The verdict on one slot. A pending one may change at the wall-clock time `due_at` without any event."""

    state: VerdictState
    reason: Reason = Reason.NONE
    text: str = ""
    task: Task | None = None
    due_at: float = math.inf


_GOOD: Final = Finding(VerdictState.GOOD)
_PENDING: Final = Finding(VerdictState.PENDING)


def needs_findings(context: ServiceContext, *, is_suspect: bool) -> bool:
    """Return whether the verdict depends on the slots. `is_suspect`: a task has failed since the last judgment."""
    service = context.service
    if _is_updating(service):
        return False
    verdict = service.current_verdict
    # A service from before verdicts were stored is taken as it is.
    is_proven = context.now > service.updated_at + DEFAULT_DEADLINE_S if verdict is None else verdict.is_proven
    if not is_proven or not is_suspect:
        return not is_proven
    tasks = [task for task in context.tasks() if task.desired_state is not TaskState.REMOVE]
    if half_initialized_tasks(tasks):
        return True
    has_stayed_up = any(task.is_endpoint and task.ready_since + EARLY_S < context.now for task in tasks)
    return not has_stayed_up and any(not task.is_settled and _has_failed_early(context, task) for task in tasks)


def judge_slots(context: ServiceContext, slots: Mapping[SlotId, Sequence[Task]]) -> Iterator[Finding]:
    """Yield a finding for each slot that should have a task, given the tasks of each slot oldest first."""
    for place, desired in desired_states(context, slots).items():
        if desired.want is DesiredSlotState.HELD:
            finding = judge_slot(context, split_slot(context.service, slots.get(place, ())).main)
            if finding is _GOOD:
                context.symptoms.clear(place)
            yield finding


def judge_version(context: ServiceContext, findings: Sequence[Finding] | None) -> VersionVerdict | None:
    """Return the verdict on the current version. `findings` is None if `needs_findings` has said so."""
    service, stored = context.service, context.service.current_verdict
    if _is_updating(service):
        if service.update_status.state.is_paused and requested_action(service) is not ReleaseAction.PAUSE:
            reason = Reason.parse(stored.reason) if stored else Reason.NONE
            return failed_update(service, service.update_status, reason, context.now)
        return _verdict(service, _PENDING, context.now)
    if findings is None:
        return stored
    if bad := next((one for one in findings if one.state is VerdictState.BAD), None):
        return _verdict(service, bad, context.now)
    if all(one.state is VerdictState.GOOD for one in findings):
        return _verdict(service, _GOOD if findings else Finding(VerdictState.GOOD, Reason.NO_TASKS), context.now)
    # A crash loop is pending again with each start. It stays bad until it has ended, or a dependency has restarted.
    is_bad = stored is not None and stored.state is VerdictState.BAD and stored.reason != Reason.HALF_INITIALIZED
    if stored is not None and is_bad and context.excused_until <= stored.decided_at:
        return stored
    return _verdict(service, _PENDING, context.now)


def unstored_verdict(context: ServiceContext) -> VersionVerdict:
    """Return the verdict on a service that has none stored, as below feature level 10."""
    tasks = sorted(context.tasks(), key=lambda task: (task.place, creation_order(task)))
    slots = {place: list(group) for place, group in groupby(tasks, key=lambda task: task.place)}
    verdict = judge_version(context, list(judge_slots(context, slots)))
    assert verdict is not None, "findings lead to a verdict"
    return verdict


def find_failing_job_task(service: Service, tasks: Iterable[Task], since: float, now: float) -> Task | None:
    """Return a task of a job's active run that keeps failing, although it has had time to recover after `since`.

    By default a job is retried without a limit, so its run would never fail.
    """
    if not service.runs or not service.has_safe_defaults or service.spec.task.restart.max_attempts:
        return None
    if now < max(since, service.runs[-1].started_at) + RECOVERY_WAIT_S:
        return None
    started = (task for task in tasks if task.iteration == service.iteration and task.state >= TaskState.STARTING)
    latest = {task.place: task for task in sorted(started, key=creation_order)}
    failed = (task for task in latest.values() if task.state in (TaskState.FAILED, TaskState.REJECTED))
    return next((task for task in failed if task.restarts >= MIN_LOOP_RESTARTS and not task.has_program_fault), None)


def failed_update(service: Service, status: UpdateStatus, reason: Reason, now: float) -> VersionVerdict:
    """Return the verdict on a version whose update gets this status, which pauses it or rolls it back."""
    advice = _advice(service)
    if status.state is UpdateState.PAUSED and service.previous_spec is not None:
        advice = f"{advice}, or run `swarmpy service rollback {shlex.quote(service.name)}`"
    return _verdict(service, Finding(VerdictState.BAD, reason, f"{status.message}; {advice}"), now)


def _verdict(service: Service, finding: Finding, now: float) -> VersionVerdict:
    """Return a finding as a verdict. That is the stored one if only its text differs, which keeps writes rare."""
    verdict = VersionVerdict(service.spec_version, finding.state, finding.reason.value, finding.text, now)
    stored = service.current_verdict
    if stored is not None and (stored.state, stored.reason) == (verdict.state, verdict.reason):
        return stored
    return replace(verdict, updated_at=service.updated_at)


def _is_updating(service: Service) -> bool:
    is_paused = is_update_open(service) and service.update_status.state.is_paused
    return is_paused or is_rolling_out(service) or awaits_hook(service)


def _advice(service: Service) -> str:
    retry = "deploy again" if service.stack else "update the service"
    return f"see `swarmpy service logs {shlex.quote(service.name)}`, fix the cause and {retry}"


def judge_slot(context: ServiceContext, tasks: Sequence[Task]) -> Finding:
    """Judge a slot outside an update, given its tasks oldest first."""
    if not tasks:
        return _PENDING
    service = context.service
    wanted = [task for task in tasks if task.is_wanted and not context.is_outdated(task) and not context.is_lost(task)]
    head = next((task for task in reversed(wanted) if task.is_endpoint), (wanted or tasks)[-1])
    if broken := half_initialized_tasks(tasks):
        cause = describe_half_initialized(service, broken[0])
        fix = half_initialized_fix(service, broken[0], broken[0].node_id)
        return Finding(VerdictState.BAD, Reason.HALF_INITIALIZED, f"{cause}; {fix}")
    last = head if exited_on_its_own(head) else context.proof.last_exit(head)
    if head is last and _is_finished(service, head):
        return _GOOD
    if has_given_up(head, service.spec.restart) and not is_retried(head, service):
        text = describe_given_up(service, head.place, head.error or head.desired_reason or head.message)
        return Finding(VerdictState.BAD, Reason.NOT_RESTARTED, f"{text}; {_advice(service)}")
    if last is not None and has_finished_a_batch(service, last):
        return _GOOD
    if context.awaits_repair(head):
        context.symptoms.clear(head.place)
        return _PENDING
    if wanted and head.is_endpoint and not head.is_initializing and not context.is_on_down_node(head):
        if _lacks_listener(context, head):
            return _judge_listener(context, head)
        due_at = context.proof.stays_up_at(head)
        return _GOOD if due_at <= context.now else Finding(VerdictState.PENDING, due_at=due_at)
    if context.dependency_awaits_repair:
        context.symptoms.clear(head.place)
        return Finding(VerdictState.PENDING, due_at=context.now + _DEPENDENCY_POLL_INTERVAL_S)
    finding = _judge_readiness(context, head)
    if head.state is TaskState.RUNNING:
        early = _judge_listener(context, head) if _lacks_listener(context, head) else judge_symptom(context, head)
    elif last is not None and not context.is_outdated(last) and _has_failed_early(context, last):
        early = _judge_loop(context, last)
    else:
        return finding
    worst = early if early.state is VerdictState.BAD or finding.state is not VerdictState.BAD else finding
    if worst.state is VerdictState.BAD and worst.task is not None:
        return worst._replace(text=f"task {worst.task.place}: {worst.text}; {_advice(service)}")
    return worst._replace(due_at=min(early.due_at, finding.due_at))


def _judge_readiness(context: ServiceContext, head: Task) -> Finding:
    """Judge a slot by how long it has not been ready. Nodes may still join, so an update's deadline only adds time."""
    service = context.service
    problem = head.readiness_problem or head.error or service.allocation_problem or describe_wait(service)
    if context.is_on_down_node(head):
        problem = context.eviction_reason(head)
    limit_s, reason = DEFAULT_DEADLINE_S + service.spec.release.deadline_s, Reason.NOT_READY_IN_TIME
    is_preparing = not problem and not head.restarts and head.state < TaskState.RUNNING
    since = context.symptoms.since(head.place, Reason.NONE if is_preparing else reason, context.now)
    limit_s += PREPARE_GRACE_S * is_preparing
    if context.now < since + limit_s:
        return Finding(VerdictState.PENDING, due_at=since + limit_s)
    text = ": ".join(filter(None, (f"task {head.place} was not ready within {human_duration(limit_s)}", problem)))
    return Finding(VerdictState.BAD, reason, f"{text}; see `swarmpy service ps {shlex.quote(service.name)}`")


def _judge_loop(context: ServiceContext, last: Task) -> Finding:
    """Judge a slot between two attempts, of which `last` has failed."""
    if last.status_reason in COMMAND_REASONS and not is_retried(last, context.service):
        return Finding(VerdictState.BAD, Reason.parse(last.status_reason), last.exit_reason, last)
    since = context.symptoms.since(last.place, Reason.KEEPS_FAILING, context.now)
    if last.restarts < MIN_LOOP_RESTARTS or last.gave_way or _started_at(last) <= context.excused_until:
        return _PENDING
    bad = Finding(VerdictState.BAD, Reason.KEEPS_FAILING, f"it keeps failing: {last.exit_reason}", last)
    return _once_steady(context, bad, since, STEADY_S)


def _lacks_listener(context: ServiceContext, task: Task) -> bool:
    """Return whether a task serves none of its ports, or of its routes, although clients are meant to reach it.

    A worker may have a port that it has never used. That is accepted for a service that had it before its last change,
    unless a version before the task's has served the port.
    """
    service, spec = context.service, context.service.spec
    is_elsewhere = task.status_reason == Reason.LISTENS_ELSEWHERE
    routed = {TargetPort(route.port) for route in spec.routes} if service.has_safe_defaults else set()
    needed = routed or {one.target_port for one in task.host_ports}
    is_closed = task.serves_no_port or (is_elsewhere and needed <= {*task.closed_ports})
    if not is_closed or not (spec.routes or any(port.publish for port in spec.endpoint.ports)):
        return False
    if service.has_safe_defaults and (is_elsewhere or spec.routes):
        return True
    if any(context.first_served_by.get(port, math.inf) < task.spec_version for port in task.closed_ports):
        return True
    had_ports = service.previous_spec is not None and bool(service.previous_spec.endpoint.ports)
    return task.created_at >= service.updated_at and not (had_ports and not context.proof.served_ports)


def _judge_listener(context: ServiceContext, task: Task) -> Finding:
    """Give a program that serves no port more time than its node did, because it may only be slow to start."""
    service, is_elsewhere = context.service, task.status_reason == Reason.LISTENS_ELSEWHERE
    text = f"task {task.place} {task.describe_unserved_ports()}"
    bad = Finding(VerdictState.BAD, Reason.LISTENS_ELSEWHERE if is_elsewhere else Reason.PORT_CLOSED, text)
    limit_s = service.spec.release.deadline_s or (STEADY_S if is_elsewhere else DEFAULT_DEADLINE_S)
    return _once_steady(context, bad, context.symptoms.since(task.place, bad.reason, context.now, task.id), limit_s)


def judge_symptom(context: ServiceContext, task: Task) -> Finding:
    """Judge a running task that fails its HTTP probe, or listens elsewhere than its predecessor.

    Any other task that is not ready may only be slow. It keeps its deadline, as do all if the user has set one.
    """
    service = context.service
    if not context.proof.looks_broken(task) or service.spec.release.deadline_s or not service.has_safe_defaults:
        return _PENDING
    bad = Finding(VerdictState.BAD, Reason.parse(task.status_reason), task.readiness_problem, task)
    limit_s = STEADY_PROBE_S if bad.reason is Reason.SMOKE_TEST_FAILED else STEADY_S
    return _once_steady(context, bad, context.symptoms.since(task.place, bad.reason, context.now, task.id), limit_s)


def _once_steady(context: ServiceContext, bad: Finding, since: float, limit_s: float) -> Finding:
    """Return `bad` if its problem has lasted for `limit_s` while no dependency was restarting."""
    due_at = max(since, context.excused_until) + limit_s
    if context.excused_until >= context.now:
        return Finding(VerdictState.PENDING, due_at=context.now + _DEPENDENCY_POLL_INTERVAL_S)
    return bad if due_at <= context.now else Finding(VerdictState.PENDING, due_at=due_at)


def find_update_failure(context: ServiceContext, tasks: Iterable[Task]) -> Finding:
    """Judge a slot by the tasks that the current update has started in it, oldest first. Deadlines are not covered.

    The finding is good only for a worker that has finished a batch. Any other version is proven by `proof.py`.
    """
    service, finding = context.service, _PENDING
    for task in all_runs(tasks):
        if task.is_wanted:
            finding = finding if finding.state is VerdictState.GOOD else judge_symptom(context, task)
        elif not exited_on_its_own(task) or _is_finished(service, task) or task.has_program_fault:
            continue
        elif context.proof.is_lenient and has_finished_a_batch(service, task):
            finding = Finding(VerdictState.GOOD, task=task)
        elif not task.ready_since or ready_duration_s(task) <= context.proof.min_uptime_s(task):
            if not _gets_another_try(context, task):
                reason = Reason.parse(task.status_reason) or Reason.EXITED_EARLY
                return Finding(VerdictState.BAD, reason, task.error or task.message, task)
            finding = Finding(VerdictState.PENDING, task=task)
    return finding


def _gets_another_try(context: ServiceContext, task: Task) -> bool:
    """Return whether to forgive an early exit: it is the slot's first, or a dependency was restarting."""
    is_certain = task.status_reason in COMMAND_REASONS
    is_restarted = plan_restart(task, restart_policy(context.service, task), context.now) is not None
    if not context.proof.is_lenient or is_certain or not is_restarted:
        return False
    is_first = not task.restarts and task.status_reason != Reason.UNHEALTHY  # a health check has its own retries
    # An earlier leader may have seen a dependency restart.
    return is_first or (bool(context.service.stack) and _started_at(task) <= max(context.excused_until, context.since))


def overlap_hint(service: Service, failed: Task, tasks: Iterable[Task]) -> str:
    """Return advice for a single replica that has failed while its predecessor ran, as one that takes a lock does."""
    other_causes = (*COMMAND_REASONS, Reason.SMOKE_TEST_FAILED, Reason.LISTENS_ELSEWHERE)
    has_run = failed.state is not TaskState.REJECTED and failed.status_reason not in other_causes
    overlaps = any(task.is_endpoint and task.spec_version != failed.spec_version for task in tasks)
    if (
        not (has_run and overlaps and service.has_safe_defaults)
        or service.desired_replicas != 1
        or is_rollback(service)
    ):
        return ""
    setting = "`deploy.update_config.order: stop-first`" if service.stack else "`--update-order stop-first`"
    return f"if it cannot run beside its predecessor, set {setting}"


def prepare_grace_s(service: Service, task: Task) -> float:
    """Return the extra time that a new task gets for its preparation. A deadline set by the user allows none."""
    is_preparing = task.state is TaskState.PREPARING and not task.not_ready_reason
    return PREPARE_GRACE_S if is_preparing and not service.spec.release.deadline_s else 0.0


def _is_finished(service: Service, task: Task) -> bool:
    """Return whether a task has exited with code 0, and needs no restart."""
    return task.state is TaskState.COMPLETE and not should_restart(task.state, restart_policy(service, task).condition)


def _has_failed_early(context: ServiceContext, task: Task) -> bool:
    service = context.service
    is_exit = exited_on_its_own(task) and not _is_finished(service, task) and not has_finished_a_batch(service, task)
    return is_exit and ready_duration_s(task) <= EARLY_S


def _started_at(task: Task) -> float:
    return max(task.created_at, task.hold_until)
