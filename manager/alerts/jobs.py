"""The issues of a job that has stopped working: its runs fail, never end, or cannot be scheduled. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.manager.alerts import advice
from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Finding, Undecided, new_issue
from swarmpy.manager.alerts.replicas import last_failure
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.spec.schedule import load_timezone, next_run_after
from swarmpy.model.spec.service_spec import Schedule
from swarmpy.model.states import ConcurrencyPolicy, RunState, TaskState
from swarmpy.model.workload.job import KEEPS_FAILING_AFTER, Run, RunSummary
from swarmpy.model.workload.restart import count_failed_attempts
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.util.units import format_duration, human_duration

FAILING_AFTER_S: Final = 60.0
"""How long a run may retry before its failures are an issue. That is enough for a database to restart."""
STUCK_AFTER_S: Final = 300.0
STUCK_FACTOR: Final = 2
"""A stuck run has lasted at least `STUCK_AFTER_S`, and this many times as long as the job's longest successful run."""


def find_job_issues(service: Service, tasks: Collection[Task], now: float, *, is_blocked: bool) -> Iterator[Finding]:
    """Yield the findings about a job's runs.

    Args:
        is_blocked: a task has no node. That has its own issue, which also explains why the run does not end.
    """
    results, schedule = service.run_summary, service.spec.mode.schedule
    retrying = _find_retrying_run(service, tasks, results, now)
    last = results.last
    if retrying is not None:
        yield retrying
    elif last is not None and results.failures > last.is_cut_short:
        # A job counts as failed until a later run completes, not just until that run starts.
        found = advice.for_failed_run(service, last)
        yield new_issue(Condition.JOB_FAILED, service, f"failed in run {last.iteration}", found, since=last.ended_at)
    elif last is None or results.failures or results.replaced_since:
        yield Undecided(service.id, Condition.JOB_FAILED)
    if schedule is None:
        return
    try:
        load_timezone(schedule.timezone)
    except SwarmError:
        cause = f"the leader does not know the time zone {schedule.timezone}"
        found = IssueAdvice(cause, "have an admin install or update the package tzdata on all managers")
        yield new_issue(Condition.JOB_STUCK, service, "starts no scheduled runs", found)
        return
    if (stuck := _find_stuck_run(service, schedule, results, now)) is not None:
        yield Undecided(service.id, Condition.JOB_STUCK) if retrying or is_blocked else stuck


def _find_retrying_run(
    service: Service, tasks: Collection[Task], results: RunSummary, now: float
) -> ClusterIssue | None:
    """Return the issue of an active run in which a task keeps failing, unless a later run has succeeded."""
    succeeded = results.last.iteration if results.last is not None and not results.failures else 0
    for run in reversed(service.runs):
        if not run.is_active or run.iteration < succeeded or abs(now - run.started_at) < FAILING_AFTER_S:
            continue
        own = sorted((task for task in tasks if task.iteration == run.iteration), key=lambda task: task.created_at)
        for newest in {task.slot_id: task for task in own}.values():
            if newest.state is TaskState.COMPLETE or (count := count_failed_attempts(newest)) < KEEPS_FAILING_AFTER:
                continue
            failed = last_failure(task for task in own if task.slot_id == newest.slot_id)
            if failed is None or not failed.has_program_fault:  # the node's issue reports a broken program
                found = advice.for_retrying_run(service, failed, count)
                summary = f"keeps failing in run {run.iteration}"
                return new_issue(Condition.JOB_FAILED, service, summary, found, since=run.started_at)
    return None


def _find_stuck_run(service: Service, schedule: Schedule, results: RunSummary, now: float) -> ClusterIssue | None:
    """Return the issue of a run that has lasted far too long, and was still active when the next one was due.

    Under the policy `replace` no single run lasts long, so consecutive replaced runs count as one.
    """
    run = next((run for run in service.runs if run.state is RunState.ACTIVE), None)
    if run is None:
        return None
    replaced_since = results.replaced_since if schedule.concurrency is ConcurrencyPolicy.REPLACE else 0.0
    since = replaced_since or run.started_at
    if now - since < max(STUCK_AFTER_S, STUCK_FACTOR * results.longest_success_s):
        return None
    if schedule.concurrency is ConcurrencyPolicy.FORBID and not service.timetable.missed:
        return None
    if next_run_after(schedule, since) >= service.timetable.next_at:
        return None
    longest = format_duration(round(results.longest_success_s))
    usual = f"its longest successful run took {longest}" if results.last_success_at else "it has no successful run yet"
    duration = human_duration(now - since).lower()
    if not replaced_since:
        found = _for_stuck_run(service, schedule, run, duration, usual)
        return new_issue(Condition.JOB_STUCK, service, f"is stuck in run {run.iteration}", found, since=since)
    cause = f"for {duration}, each run was replaced by the next before it had finished; {usual}"
    fix = (
        f"read `swarmpy service logs {service.name}`; if the runs only need more time, let them finish with "
        f"`swarmpy service update --schedule-concurrency forbid {service.name}`"
    )
    return new_issue(Condition.JOB_STUCK, service, "finishes none of its runs", IssueAdvice(cause, fix), since=since)


def _for_stuck_run(service: Service, schedule: Schedule, run: Run, duration: str, usual: str) -> IssueAdvice:
    name, skips = service.name, schedule.concurrency is ConcurrencyPolicy.FORBID
    effect = ", and later runs are skipped" if skips else ""
    fix = f"end this and future runs that hang with `swarmpy service update --job-timeout DURATION {name}`"
    if schedule.concurrency is not ConcurrencyPolicy.ALLOW:
        fix = f"replace the run with `swarmpy service update --force {name}`, or {fix}"
    cause = f"run {run.iteration} has lasted {duration}{effect}; {usual}"
    return IssueAdvice(cause, f"read `swarmpy service logs {name}`, then {fix}")
