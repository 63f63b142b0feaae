"""The verdict on a service's current version: pending, good or bad. Pure.

Workers report facts, and this module decides what they mean. `judge_version` returns the verdict that is stored, and
that clients, deploys and the history show. It rests on a finding for each slot, from the table `RULES`:

    during an update   enough bad slots pause the update or roll it back (`updater.py`), and make the verdict bad.
    at any other time  as for a first version: the verdict is good once all slots are, and bad while any is.
    in a job           `_job_keeps_failing`. Otherwise the verdict is the outcome of the latest run.

A good verdict is not revisited for each task that fails, only if none of the tasks has stayed up. Here a first version
crashes 25 s after each start:

    time  verdict
     10   good      it has outlasted the monitor period
     25   pending   it has crashed, so its successor must stay up for longer (`proof.py`)
     75   bad       the third crash, and they have lasted for `STEADY_S`

A slot's first failure may be its node's fault, so it does not count if another node can try the version
(`ServiceContext.gets_second_try`).

A task that a node cannot start, because one of the node's programs is missing or broken, says nothing about the
version. Its slot stays pending, without a deadline, until the node is repaired (`NodeFacts.awaits_repair`).
"""

from __future__ import annotations

import math
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.manager.orchestrator.history import creation_order
from swarmpy.manager.orchestrator.lanes import split_slot
from swarmpy.manager.orchestrator.modes import desired_states
from swarmpy.manager.orchestrator.proof import DEFAULT_UPTIME_S, REPORT_WAIT_S
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.symptoms import STEADY_PROBE_S
from swarmpy.manager.policy.baseline import REGRESSION_HINT, is_taking_over
from swarmpy.manager.policy.update_policy import is_rollback
from swarmpy.model.networking.endpoints import TargetPort
from swarmpy.model.placement.desired_slots import DesiredSlotState
from swarmpy.model.spec.rollout import DEFAULT_DEADLINE_S
from swarmpy.model.states import RunState, TaskState, UpdateState
from swarmpy.model.storage.services.first_start import (
    describe_half_initialized,
    half_initialized_fix,
    half_initialized_tasks,
)
from swarmpy.model.workload.failures import all_runs
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.members import describe_wait
from swarmpy.model.workload.primary import describe_missing_primary
from swarmpy.model.workload.restart import (
    exited_on_its_own,
    is_blamed_for_exit,
    is_excused_loss,
    ready_duration_s,
    should_restart,
)
from swarmpy.model.workload.retries import describe_given_up, has_given_up, is_retried
from swarmpy.model.workload.rollout_progress import (
    PREPARE_GRACE_S,
    awaits_hook,
    is_rolling_out,
    is_update_open,
    requested_action,
)
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.run_once import (
    RESTART_ADVICE,
    has_finished_a_batch,
    may_run_once,
    must_keep_running,
    restart_policy,
    sign_of_server,
)
from swarmpy.model.workload.second_tries import EARLY_S
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import RECOVERY_WAIT_S, Symptom, VerdictState, VersionVerdict
from swarmpy.reasons import COMMAND_REASONS, Reason
from swarmpy.util.units import human_duration

STEADY_S: Final = 50.0
"""How long a crash loop, or listening on the wrong port, must last before the version is judged bad. A program may open
a debug port before its real port."""
MIN_LOOP_RESTARTS: Final = 2
_DEPENDENCY_POLL_INTERVAL_S: Final = 2.0
_STOPPED_RUNNING: Final = "exited with code 0, but the previous version kept running"


class Finding(NamedTuple):
    """The verdict on one slot. If it is bad, `text` is the cause and `advice` is the command to run next.

    A pending finding may change at the wall-clock time `due_at` without any event, if its `symptoms` persist.
    `is_excused` means that the version is not to blame for the slot's problems, so their timers are reset.
    """

    state: VerdictState
    reason: Reason = Reason.NONE
    text: str = ""
    task: Task | None = None
    due_at: float = math.inf
    symptoms: tuple[Symptom, ...] = ()
    is_excused: bool = False
    advice: str = ""


class JudgedSlot(NamedTuple):
    """A slot's tasks, oldest first. `head` is its current task, and `last` is the latest task that exited by itself."""

    tasks: Sequence[Task]
    head: Task
    last: Task | None
    is_up: bool = False
    in_update: bool = False


class Rule(NamedTuple):
    """A row of `RULES`. `judge` returns None if it has nothing to say about the slot."""

    judge: Callable[[ServiceContext, JudgedSlot], Finding | None]
    in_update: bool = False
    outside_update: bool = False


_GOOD: Final = Finding(VerdictState.GOOD)
_PENDING: Final = Finding(VerdictState.PENDING)


def needs_findings(context: ServiceContext, *, is_suspect: bool) -> bool:
    """Return whether the slots must be judged. `is_suspect` means that a task has failed since the last judgment."""
    service = context.service
    # By default a job is retried without limit, so its run never fails. Only the slots show that it is failing.
    if service.spec.mode.kind.is_job:
        is_unlimited = not service.spec.task.restart.max_attempts
        return is_unlimited and (run := _judged_run(service)) is not None and run.is_active
    if _is_updating(service):
        return False
    if (verdict := service.current_verdict) is None or not verdict.is_proven:
        return True
    if not is_suspect:
        return False
    tasks = [task for task in context.tasks() if task.desired_state is not TaskState.REMOVE]
    if half_initialized_tasks(tasks):
        return True
    has_stayed_up = any(task.is_endpoint and task.ready_since + EARLY_S < context.now for task in tasks)
    return not has_stayed_up and any(not task.is_settled and _has_failed_early(context, task) for task in tasks)


def judge_slots(context: ServiceContext, slots: Mapping[SlotId, Sequence[Task]]) -> Iterator[tuple[SlotId, Finding]]:
    """Yield each slot that should have a task with its finding, given the tasks of each slot oldest first."""
    judge = _job_keeps_failing if context.service.spec.mode.kind.is_job else judge_slot
    for slot_id, desired in desired_states(context, slots).items():
        if desired.state is DesiredSlotState.HELD:
            yield slot_id, judge(context, split_slot(context.service, slots.get(slot_id, ())).main)


def judge_version(context: ServiceContext, findings: Sequence[Finding] | None) -> VersionVerdict | None:
    """Return the verdict on the current version. `findings` is None if the slots have not been judged."""
    service, stored = context.service, context.service.current_verdict
    if service.spec.mode.kind.is_job:
        return _judge_job(context, findings)
    if _is_updating(service):
        if service.update_status.state.is_paused and requested_action(service) is not RolloutAction.PAUSE:
            reason = Reason.parse(stored.reason) if stored else Reason.NONE
            return failed_update(service, service.update_status, reason, context.now)
        return _pending_verdict(context)
    if findings is None:
        return stored
    if bad := _first_bad(findings):
        return _verdict(service, bad, context.now)
    if all(finding.state is VerdictState.GOOD for finding in findings):
        return _verdict(service, _GOOD if findings else Finding(VerdictState.GOOD, Reason.NO_TASKS), context.now)
    # A crash loop looks pending at each restart. Keep the bad verdict until the loop ends or a dependency restarts.
    is_bad = stored is not None and stored.state is VerdictState.BAD and stored.reason != Reason.HALF_INITIALIZED
    if stored is not None and is_bad and context.excused_until <= stored.decided_at:
        return stored
    return _pending_verdict(context)


def _pending_verdict(context: ServiceContext) -> VersionVerdict:
    """Return a pending verdict. If the service fails while a dependency has yet to listen, the verdict says so."""
    finding, stored = _PENDING, context.service.current_verdict
    reasons = {symptom.reason for symptom in context.symptoms.oldest()}
    if reasons & {Reason.SMOKE_TEST_FAILED, Reason.KEEPS_FAILING} and context.awaited_dependencies:
        text = f"waiting for {' and '.join(context.awaited_dependencies)}, which it depends on, to listen on a port"
        finding = Finding(VerdictState.PENDING, Reason.AWAITS_LISTENER, text)
    was_pending = stored is not None and stored.state is VerdictState.PENDING
    return _verdict(context.service, finding, stored.decided_at if stored and was_pending else context.now)


def unstored_verdict(context: ServiceContext) -> VersionVerdict:
    """Compute a service's verdict on demand, for a service that the orchestrator has yet to judge."""
    tasks = sorted(context.tasks(), key=lambda task: (task.slot_id, creation_order(task)))
    slots = {slot_id: list(group) for slot_id, group in groupby(tasks, key=lambda task: task.slot_id)}
    findings = judge_slots(context, slots) if needs_findings(context, is_suspect=False) else ()
    verdict = judge_version(context, [finding for _, finding in findings])
    assert verdict is not None, "findings lead to a verdict"
    return verdict


def failed_update(
    service: Service, status: UpdateStatus, reason: Reason, now: float, cause: str = ""
) -> VersionVerdict:
    """Return the bad verdict on a version whose update is being paused or rolled back with `status`."""
    advice = _advice(service, reason)
    if status.state is UpdateState.PAUSED and service.previous_spec is not None:
        advice = f"{advice}, or run `swarmpy service rollback {shlex.quote(service.name)}`"
    verdict = _verdict(service, Finding(VerdictState.BAD, reason, status.message, advice=advice), now)
    return verdict if verdict is service.verdict else replace(verdict, cause=cause)


def _verdict(service: Service, finding: Finding, now: float) -> VersionVerdict:
    """Convert a finding to a verdict. To avoid a write, return the stored verdict if only the text would change."""
    message = "; ".join(filter(None, (finding.text, finding.advice)))
    verdict = VersionVerdict(service.spec_version, finding.state, finding.reason.value, message, now)
    stored = service.current_verdict
    if stored is not None and (stored.state, stored.reason) == (verdict.state, verdict.reason):
        return stored
    return replace(verdict, updated_at=service.updated_at, cause=finding.text if finding.advice else "")


def _is_updating(service: Service) -> bool:
    is_paused = is_update_open(service) and service.update_status.state.is_paused
    return is_paused or is_rolling_out(service) or awaits_hook(service)


def _advice(service: Service, reason: str = "") -> str:
    retry = "deploy again" if service.stack else "update the service"
    if reason == Reason.CHECK_PROGRAM_MISSING:  # the cause names the fix
        return f"then {retry}"
    if reason == Reason.IMAGE_NOT_FOUND:  # no task has started, so there is no log
        return f"correct the image and {retry}"
    return f"see `swarmpy service logs {shlex.quote(service.name)}`, fix the cause and {retry}"


def _first_bad(findings: Iterable[Finding]) -> Finding | None:
    return next((finding for finding in findings if finding.state is VerdictState.BAD), None)


def _judged_run(service: Service) -> Run | None:
    """Return the run that decides a job's verdict; None for a scheduled job, whose runs do not affect the verdict."""
    runs = reversed(service.runs) if service.spec.mode.schedule is None else ()
    return next((run for run in runs if run.spec_version == service.spec_version), None)


def _judge_job(context: ServiceContext, findings: Sequence[Finding] | None) -> VersionVerdict:
    service, run, stored = context.service, _judged_run(context.service), context.service.current_verdict
    if run is None or run.state is RunState.COMPLETE:
        finding = Finding(VerdictState.GOOD, Reason.NO_TASKS if run is None else Reason.NONE)
    elif not run.is_active:
        finding = Finding(VerdictState.BAD, Reason.JOB_FAILED, run.message, advice=_advice(service))
    elif findings is None and stored is not None:
        return stored
    else:
        finding = _first_bad(findings or ()) or _PENDING
    return _verdict(service, finding, context.now)


def _job_keeps_failing(context: ServiceContext, tasks: Sequence[Task]) -> Finding:
    service, run = context.service, _judged_run(context.service)
    last = next((task for task in reversed(tasks) if task.state >= TaskState.STARTING), None)
    if run is None or last is None or last.has_program_fault or is_excused_loss(last):
        return _PENDING
    lacks_image = _no_node_has_image(context, tasks, last)
    if context.proof.failed_starts(last) < MIN_LOOP_RESTARTS and not lacks_image:
        return _PENDING
    if last.state in (TaskState.FAILED, TaskState.REJECTED):
        text = f"task {last.slot_id} keeps failing: {last.exit_reason}"
        bad = Finding(VerdictState.BAD, Reason.KEEPS_FAILING, text, advice=_advice(service, last.status_reason))
        return bad if lacks_image else _once_steady(context, bad, run.started_at, RECOVERY_WAIT_S)
    stored, recovers_at = service.current_verdict, _started_at(last) + DEFAULT_UPTIME_S
    if last.is_wanted and stored is not None and stored.state is VerdictState.BAD and context.now < recovers_at:
        return Finding(VerdictState.BAD, Reason.KEEPS_FAILING, stored.message, due_at=recovers_at)
    return _PENDING


def judge_slot(context: ServiceContext, tasks: Sequence[Task]) -> Finding:
    """Judge a slot outside an update, given its tasks oldest first."""
    if not tasks:
        return _PENDING
    current = (task for task in tasks if task.is_wanted and not context.versions.is_outdated(task))
    wanted = context.nodes.live_tasks(current)
    head = next((task for task in reversed(wanted) if task.is_endpoint), (wanted or tasks)[-1])
    is_up = bool(wanted) and head.is_endpoint and not head.is_initializing and not context.nodes.is_on_down_node(head)
    last = head if exited_on_its_own(head) else context.proof.last_exit(head)
    finding = _apply_rules(context, JudgedSlot(tasks, head, last, is_up))
    if finding.state is not VerdictState.BAD or (task := finding.task) is None:
        return finding
    parts = (f"task {task.slot_id}: {finding.text}", failure_hint(context, task, ()))
    return finding._replace(text="; ".join(filter(None, parts)), advice=_advice(context.service, task.status_reason))


def judge_updated_slot(context: ServiceContext, tasks: Iterable[Task]) -> Finding:
    """Judge a slot by the tasks that the current update has started in it, oldest first."""
    runs = [task for task in all_runs(tasks) if task.is_wanted or _exit_counts(context, task)]
    last = next((task for task in reversed(runs) if not task.is_wanted), None)
    return _apply_rules(context, JudgedSlot(runs, runs[-1], last, in_update=True)) if runs else _PENDING


def _apply_rules(context: ServiceContext, slot: JudgedSlot) -> Finding:
    """Return the first finding that is good, bad or excused. If there is none, the slot is pending."""
    due_at, symptoms = math.inf, tuple[Symptom, ...]()
    rules = (rule for rule in RULES if (rule.in_update if slot.in_update else rule.outside_update))
    for finding in filter(None, (rule.judge(context, slot) for rule in rules)):
        due_at, symptoms = min(due_at, finding.due_at), (*symptoms, *finding.symptoms)
        if finding.state is not VerdictState.PENDING or finding.is_excused:
            return finding._replace(symptoms=symptoms)
    return Finding(VerdictState.PENDING, due_at=due_at, symptoms=symptoms)


def _has_half_initialized_data(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    if not (broken := half_initialized_tasks(slot.tasks)):
        return None
    cause = describe_half_initialized(context.service, broken[0])
    fix = half_initialized_fix(context.service, broken[0], broken[0].node_id)
    return Finding(VerdictState.BAD, Reason.HALF_INITIALIZED, f"{cause}; {fix}")


def _has_run_once(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    if slot.head is not slot.last or not _is_finished(context.service, slot.head):
        return None
    spec = context.service.spec
    if context.service.restart == spec.restart or not (sign := sign_of_server(spec)):  # only a trial can fail
        return _GOOD
    text = f"task {slot.head.slot_id} exited with code 0 and is not run again, but the service has {sign}"
    return Finding(VerdictState.BAD, Reason.EXITED_EARLY, f"{text}: {RESTART_ADVICE}")


def _is_not_restarted(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    service, head = context.service, slot.head
    if not has_given_up(head, service.restart) or is_retried(head, service):
        return None
    text = describe_given_up(service, head.slot_id, head.error or head.desired_reason or head.message)
    return Finding(VerdictState.BAD, Reason.NOT_RESTARTED, text, advice=_advice(service, head.status_reason))


def _exits_before_proof(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    for task in slot.tasks:
        if not (task.is_wanted or _gets_another_try(context, task) or moves_after_exit(context, task)):
            text = _STOPPED_RUNNING if _has_stopped_running(context.service, task) else task.error or task.message
            return Finding(VerdictState.BAD, Reason.parse(task.status_reason) or Reason.EXITED_EARLY, text, task)
    return None


def _awaits_another_try(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    return Finding(VerdictState.PENDING, task=slot.head, is_excused=True) if slot.head is slot.last else None


def _has_finished_a_batch(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    return _GOOD if slot.last is not None and has_finished_a_batch(context.service, slot.last) else None


def _awaits_repair(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    if context.nodes.awaits_repair(slot.head):
        return Finding(VerdictState.PENDING, is_excused=True)
    if not slot.is_up and context.dependency_awaits_repair:
        return Finding(VerdictState.PENDING, due_at=context.now + _DEPENDENCY_POLL_INTERVAL_S, is_excused=True)
    return None


def _cannot_run_its_command(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    last = _early_failure(context, slot)
    if last is None or last.status_reason not in COMMAND_REASONS or is_retried(last, context.service):
        return None
    return Finding(VerdictState.BAD, Reason.parse(last.status_reason), last.exit_reason, last)


def _has_no_image(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    last = _early_failure(context, slot)
    if last is None or is_retried(last, context.service) or not _no_node_has_image(context, slot.tasks, last):
        return None
    return Finding(VerdictState.BAD, Reason.KEEPS_FAILING, last.exit_reason, last)  # a push would still end it


def _fails_to_take_over(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    finding = judge_updated_slot(context, slot.tasks) if is_taking_over(context.service) else _PENDING
    return finding if finding.state is VerdictState.BAD else None


def _keeps_failing(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    if (last := _early_failure(context, slot)) is None:
        return None
    bad = Finding(VerdictState.BAD, Reason.KEEPS_FAILING, f"it keeps failing: {last.exit_reason}", last)
    finding = _once_symptom_lasts(context, bad, last, STEADY_S)
    is_loop = (
        context.proof.failed_starts(last) >= MIN_LOOP_RESTARTS
        and not last.was_rejected_transiently
        and _started_at(last) > context.excused_until
    )
    return finding if is_loop else Finding(VerdictState.PENDING, symptoms=finding.symptoms)


def _has_no_listener(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    """Judge a running task that listens on none of its ports. It gets time, as it may only be slow to start."""
    task, is_elsewhere = slot.head, slot.head.status_reason == Reason.LISTENS_ELSEWHERE
    if task.state is not TaskState.RUNNING or not _lacks_listener(context, task):
        return None
    text = f"task {task.slot_id} {task.describe_unserved_ports()}"
    bad = Finding(VerdictState.BAD, Reason.LISTENS_ELSEWHERE if is_elsewhere else Reason.PORT_CLOSED, text)
    limit_s = context.service.spec.release.deadline_s or (STEADY_S if is_elsewhere else DEFAULT_DEADLINE_S)
    return _once_symptom_lasts(context, bad, task, limit_s)


def _looks_broken(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    return judge_symptom(context, slot.head) if slot.in_update or slot.head.state is TaskState.RUNNING else None


def _stays_up(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    if not slot.is_up or not context.proof.is_working(slot.head) or _lacks_listener(context, slot.head):
        return None
    if context.lacks_primary:
        return None
    due_at = context.proof.stays_up_at(slot.head)
    return _GOOD if due_at <= context.now else Finding(VerdictState.PENDING, due_at=due_at)


def _is_not_ready(context: ServiceContext, slot: JudgedSlot) -> Finding | None:
    """Judge a slot whose task is not ready, or whose service has no primary.

    The service's own update deadline is added to the default time limit. It cannot shorten the limit, because the task
    may be waiting for a node that has yet to join.
    """
    service, head = context.service, slot.head
    is_ready = slot.is_up and context.proof.is_working(head)
    if is_ready and not context.lacks_primary:
        return None
    problem = head.readiness_problem or head.error or service.allocation_problem or describe_wait(service)
    if context.nodes.is_on_down_node(head):
        problem = context.nodes.eviction_reason(head)
    is_preparing = not problem and not head.restarts and head.state < TaskState.RUNNING
    limit_s = DEFAULT_DEADLINE_S + service.spec.release.deadline_s + PREPARE_GRACE_S * is_preparing
    symptom = context.symptoms.find(head, Reason.NONE if is_preparing else Reason.NOT_READY_IN_TIME, context.now)
    if context.now < symptom.since + limit_s:
        return Finding(VerdictState.PENDING, due_at=symptom.since + limit_s, symptoms=(symptom,))
    text = ": ".join(filter(None, (f"task {head.slot_id} was not ready within {human_duration(limit_s)}", problem)))
    if is_ready:
        text = f"there was no primary within {human_duration(limit_s)}: {describe_missing_primary(context.tasks())}"
    advice = f"see `swarmpy service ps {shlex.quote(service.name)}`"
    return Finding(VerdictState.BAD, Reason.NOT_READY_IN_TIME, text, advice=advice)


RULES: Final = (
    Rule(_has_half_initialized_data, outside_update=True),
    Rule(_has_run_once, outside_update=True),
    Rule(_is_not_restarted, outside_update=True),
    Rule(_exits_before_proof, in_update=True),  # within `min_uptime_s`, unless it gets another try, here or elsewhere
    Rule(_has_finished_a_batch, in_update=True, outside_update=True),
    Rule(_awaits_another_try, in_update=True),
    Rule(_awaits_repair, outside_update=True),
    Rule(_cannot_run_its_command, outside_update=True),
    Rule(_has_no_image, outside_update=True),
    Rule(_fails_to_take_over, outside_update=True),  # a service that replaces another gets the rules for updates too
    Rule(_keeps_failing, outside_update=True),  # `MIN_LOOP_RESTARTS` times, and for `STEADY_S`
    Rule(_has_no_listener, outside_update=True),  # until the deadline; for `STEADY_S` if it listens elsewhere
    Rule(_looks_broken, in_update=True, outside_update=True),  # for `STEADY_PROBE_S`; `STEADY_S` if it is elsewhere
    Rule(_stays_up, outside_update=True),  # an update has its proof instead: see `proof.py`
    Rule(_is_not_ready, outside_update=True),  # an update has its own deadline: see `phase.py`
)
"""The rules for a slot, in order of precedence. docs/reference/deploy-results.md has the common ones."""


def _early_failure(context: ServiceContext, slot: JudgedSlot) -> Task | None:
    """Return the slot's last task if it failed soon after its start and no successor is running yet."""
    last = slot.last
    if slot.head.state is TaskState.RUNNING or last is None or context.versions.is_outdated(last):
        return None
    return last if _has_failed_early(context, last) else None


def _no_node_has_image(context: ServiceContext, tasks: Iterable[Task], last: Task) -> bool:
    """Return whether every node that may run a slot has failed to find its image. Any other might have a local copy."""
    if last.status_reason != Reason.IMAGE_NOT_FOUND:
        return False
    rejected = (task for task in tasks if task.status_reason == Reason.IMAGE_NOT_FOUND)
    tried = {task.node_id for task in rejected if task.spec_version == last.spec_version}
    return not any(last.pinned_to in ("", node_id) for node_id in context.nodes.eligible_ids - tried)


def _lacks_listener(context: ServiceContext, task: Task) -> bool:
    """Return whether a service has routes or published ports, but its task listens on none of the needed ports."""
    service, spec = context.service, context.service.spec
    is_elsewhere = task.status_reason == Reason.LISTENS_ELSEWHERE
    if not task.closed_ports or service.allows_regressions:
        return False
    routed = {TargetPort(route.port) for route in spec.routes}
    needed = routed or {port.target_port for port in task.host_ports}
    is_closed = task.serves_no_port or (is_elsewhere and needed <= {*task.closed_ports})
    if not is_closed or not (spec.routes or any(port.publish for port in spec.endpoint.ports)):
        return False
    return is_elsewhere or bool(spec.routes) or not _has_unused_ports(context, task)


def _has_unused_ports(context: ServiceContext, task: Task) -> bool:
    """Return whether a task's closed ports are normal for its service, as for a background worker.

    They count as normal if nothing listened on them before the service's last change either.
    """
    service = context.service
    if any(context.first_served_by.get(port, math.inf) < task.spec_version for port in task.closed_ports):
        return False
    had_ports = service.previous_spec is not None and bool(service.previous_spec.endpoint.ports)
    return task.created_at < service.updated_at or (had_ports and not context.proof.served_ports)


def judge_symptom(context: ServiceContext, task: Task) -> Finding:
    """Judge a running task that fails its smoke test, or listens on another port or address than its predecessor.

    Any other task that is not ready may only be slow, so it gets the full progress deadline. If the user has set a
    deadline, every task gets that, unless its node has given up waiting for the program of its health check.
    """
    service, proof = context.service, context.proof
    if task.lacks_check_program and not (is_rollback(service) and task.ready):  # a rollback only has to serve
        return Finding(VerdictState.BAD, Reason.CHECK_PROGRAM_MISSING, task.message, task)
    if not proof.looks_broken(task) or service.spec.release.deadline_s:
        return _PENDING
    is_elsewhere = proof.listens_elsewhere(task)
    reason = Reason.LISTENS_ELSEWHERE if is_elsewhere else Reason.SMOKE_TEST_FAILED
    bad = Finding(VerdictState.BAD, reason, proof.readiness_problem(task), task)
    finding = _once_symptom_lasts(context, bad, task, STEADY_S if is_elsewhere else STEADY_PROBE_S)
    if finding.state is VerdictState.BAD and not is_elsewhere and context.gets_second_try(task):
        return Finding(VerdictState.PENDING, symptoms=finding.symptoms)  # `departures.py` replaces the task
    return finding


def _once_symptom_lasts(context: ServiceContext, bad: Finding, task: Task, limit_s: float) -> Finding:
    symptom = context.symptoms.find(task, bad.reason, context.now)
    # The task may have recovered while there was no leader, and its node may have yet to report that.
    since = max(symptom.since, context.since + REPORT_WAIT_S - limit_s)
    return _once_steady(context, bad, since, limit_s)._replace(symptoms=(symptom,))


def _once_steady(context: ServiceContext, bad: Finding, since: float, limit_s: float) -> Finding:
    """Return the finding `bad` once its problem has lasted for `limit_s`; until then, a pending finding.

    The time starts again whenever a service that this one may depend on restarts.
    """
    due_at = max(since, context.excused_until, context.jumped_at) + limit_s
    if context.excused_until >= context.now:
        return Finding(VerdictState.PENDING, due_at=context.now + _DEPENDENCY_POLL_INTERVAL_S)
    return bad if due_at <= context.now else Finding(VerdictState.PENDING, due_at=due_at)


def _exit_counts(context: ServiceContext, task: Task) -> bool:
    """Return whether a task's exit is evidence about an update: it was early, or it ended a batch."""
    if not is_blamed_for_exit(task, context.service.spec.restart) or _is_finished(context.service, task):
        return False
    is_batch = context.proof.is_lenient and has_finished_a_batch(context.service, task)
    return is_batch or ready_duration_s(task) <= context.proof.min_uptime_s(task)


def _gets_another_try(context: ServiceContext, task: Task) -> bool:
    """Return whether to forgive an exit: it ended a batch, is the slot's first, or a dependency was restarting."""
    if not context.proof.is_lenient or not _may_start_next_time(context, task):
        return False
    # A health check has had its own retries on this node.
    is_first = not context.proof.failed_starts(task) and task.status_reason != Reason.UNHEALTHY
    # An earlier leader may have seen a dependency restart.
    is_excused = bool(context.service.stack) and _started_at(task) <= max(context.excused_until, context.since)
    return has_finished_a_batch(context.service, task) or is_first or is_excused


def moves_after_exit(context: ServiceContext, task: Task) -> bool:
    """Return whether to forgive an exit because it was early, and the slot gets a second try on another node."""
    is_early = ready_duration_s(task) <= context.proof.min_uptime_s(task)
    return is_early and _may_start_next_time(context, task) and context.gets_second_try(task)


def _may_start_next_time(context: ServiceContext, task: Task) -> bool:
    return task.status_reason not in COMMAND_REASONS and context.plan_restart(task) is not None


def _has_stopped_running(service: Service, task: Task) -> bool:
    return task.state is TaskState.COMPLETE and must_keep_running(service) and may_run_once(service)


def failure_hint(context: ServiceContext, failed: Task, tasks: Iterable[Task]) -> str:
    """Return advice for a task that has failed, or is about to; empty if its logs are the place to look."""
    service = context.service
    if failed.status_reason == Reason.SMOKE_TEST_FAILED or _has_stopped_running(service, failed):
        return REGRESSION_HINT
    # A single replica that fails while its predecessor runs suggests a lock conflict.
    has_other_cause = failed.status_reason in (*COMMAND_REASONS, Reason.LISTENS_ELSEWHERE)
    if (
        has_other_cause
        or failed.lacks_check_program
        or failed.state is TaskState.REJECTED
        or context.proof.loopback_problem(failed)
    ):
        return ""
    overlaps = any(task.is_endpoint and task.spec_version != failed.spec_version for task in tasks)
    if not overlaps or service.desired_replicas != 1 or is_rollback(service):
        return ""
    setting = "`deploy.update_config.order: stop-first`" if service.stack else "`--update-order stop-first`"
    return f"if it cannot run beside its predecessor, set {setting}"


def _is_finished(service: Service, task: Task) -> bool:
    """Return whether a task has exited with code 0, and needs no restart."""
    return task.state is TaskState.COMPLETE and not should_restart(task.state, restart_policy(service, task).condition)


def _has_failed_early(context: ServiceContext, task: Task) -> bool:
    service = context.service
    is_exit = exited_on_its_own(task) and not _is_finished(service, task) and not has_finished_a_batch(service, task)
    return is_exit and not is_excused_loss(task) and ready_duration_s(task) <= EARLY_S


def _started_at(task: Task) -> float:
    return max(task.created_at, task.hold_until)
