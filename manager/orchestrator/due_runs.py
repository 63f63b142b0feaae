"""Decisions for a job whose next run is due, or whose run has reached its timeout. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from swarmpy.errors import SwarmError
from swarmpy.manager.orchestrator.history import creation_order
from swarmpy.model.spec.schedule import MAX_COUNTED, find_due_runs, is_too_far_ahead, next_run_after
from swarmpy.model.states import ConcurrencyPolicy, RunState, TaskState
from swarmpy.model.workload.job import KEEPS_FAILING_AFTER, Run, ScheduleStatus, append_run
from swarmpy.model.workload.restart import count_failed_attempts
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import JUMP_THRESHOLD_S
from swarmpy.util.units import format_duration

RETRY_INTERVAL_S: Final = 3600.0
"""Retry interval for a schedule that this manager cannot evaluate."""


def start_due_run(
    service: Service, now_s: float, tasks: Iterable[Task] = (), *, is_drill: bool = False
) -> Service | None:
    """Return the job with a new run started, or with the reason for skipping it recorded; None if nothing is due.

    If the next run time is too far ahead, because a clock was wrong, it is corrected so that the job keeps running.

    If several scheduled times passed without a leader, the job runs once and the rest count as missed. The next time is
    stored together with the run, so a leader change neither repeats nor loses a run.

    Args:
        tasks: the job's tasks, used to detect an earlier run that is stuck and must be ended.
        is_drill: the swarm is a restored copy, which skips every run, and does not make up for it later.
    """
    schedule = service.spec.mode.schedule
    try:
        if schedule is not None and is_too_far_ahead(schedule, service.timetable.next_at, now_s):
            table = msgspec.structs.replace(service.timetable, next_at=next_run_after(schedule, now_s))
            return msgspec.structs.replace(service, timetable=table)
        times = find_due_runs(schedule, service.timetable.next_at, now_s) if schedule is not None else None
    except SwarmError as error:
        # This manager does not know the schedule's time zone, although the manager that accepted the schedule did.
        table = msgspec.structs.replace(service.timetable, next_at=now_s + RETRY_INTERVAL_S, message=error.message)
        return msgspec.structs.replace(service, timetable=table)
    if schedule is None or times is None:
        return None
    if is_drill:
        table = _record_missed(service.timetable, times.passed, "this swarm was a drill at the time")
        return msgspec.structs.replace(service, timetable=msgspec.structs.replace(table, next_at=times.next_at))
    service = _fail_stuck_runs(service, tasks, now_s)
    active = next((run for run in service.runs if run.is_active), None)
    table = msgspec.structs.replace(service.timetable, next_at=times.next_at)
    if active is not None and schedule.concurrency is ConcurrencyPolicy.FORBID:
        table = _record_missed(table, times.passed, f"run {active.iteration} was still in progress")
        return msgspec.structs.replace(service, timetable=table)
    if times.passed > 1:
        table = _record_missed(table, times.passed - 1, "there was no leader at the time")
    runs = append_run(
        service.runs,
        service.spec_version,
        now_s,
        kept=schedule.history,
        replaces=schedule.concurrency is ConcurrencyPolicy.REPLACE,
        due_at=times.last_at,
        total=service.spec.mode.total_completions,
    )
    return msgspec.structs.replace(service, timetable=table).with_runs(runs)


def apply_elapsed_times(
    service: Service, elapsed_s: Mapping[int, float], now_s: float, *, may_time_out: bool
) -> Service:
    """Return the job with those runs failed that have reached its timeout.

    If the wall clock has jumped during a run, the run's start moves with it, so that its duration stays true.

    Args:
        elapsed_s: how long each active run has lasted on the monotonic clock, by its number.
    """
    timeout_s = service.spec.mode.timeout_s

    def updated(run: Run) -> Run:
        if not run.is_active or (lasted_s := elapsed_s.get(run.iteration)) is None:
            return run
        if abs(now_s - lasted_s - run.started_at) > JUMP_THRESHOLD_S:
            run = msgspec.structs.replace(run, started_at=now_s - lasted_s)
        if not (may_time_out and 0 < timeout_s <= lasted_s):
            return run
        message = f"did not finish within its timeout of {format_duration(timeout_s)}"
        return msgspec.structs.replace(run, state=RunState.FAILED, ended_at=now_s, message=message, has_timed_out=True)

    return msgspec.structs.replace(service, runs=tuple(map(updated, service.runs)))


def _fail_stuck_runs(service: Service, tasks: Iterable[Task], now_s: float) -> Service:
    """Fail each job run whose unfinished tasks are all stuck.

    Retries are unlimited by default, so such a run might otherwise never end.
    """
    ordered = sorted(tasks, key=creation_order)
    latest = {task.slot_id: task for task in ordered}
    last_errors = {task.slot_id: task.error for task in ordered if task.error}
    unfinished: defaultdict[int, list[Task]] = defaultdict(list)
    for task in latest.values():
        if task.desired_state <= TaskState.RUNNING and task.state is not TaskState.COMPLETE:
            unfinished[task.iteration].append(task)

    def fail_if_stuck(run: Run) -> Run:
        left, outdated = unfinished[run.iteration], run.spec_version != service.spec_version
        if not run.is_active or not left or not all(_is_stuck(task, outdated=outdated) for task in left):
            return run
        message = f"task {left[0].slot_id} had not succeeded when the next run was due"
        if error := last_errors.get(left[0].slot_id):
            message = f"{message}: {error}"
        is_cut_short = 0 < max(map(count_failed_attempts, left)) < KEEPS_FAILING_AFTER
        return msgspec.structs.replace(
            run, state=RunState.FAILED, ended_at=now_s, message=message, is_cut_short=is_cut_short
        )

    return msgspec.structs.replace(service, runs=tuple(map(fail_if_stuck, service.runs)))


def _is_stuck(task: Task, *, outdated: bool) -> bool:
    """Return whether a job's task is stuck.

    A task is stuck if it is waiting to be retried. If the job has changed since the task was created (`outdated`), a
    running retry and a task that cannot start also count. A task that waits for a missing or broken program on its node
    is stuck only if it is outdated. A task that its node was told to start counts as running unless the node reports a
    problem, since the report of its start may be late.
    """
    is_retry = task.restarts > 0
    if task.has_program_fault:
        return outdated
    if task.state.is_stopped:
        return True
    is_told_to_start = task.state >= TaskState.ASSIGNED and task.desired_state is TaskState.RUNNING
    if task.state >= TaskState.STARTING or (is_told_to_start and not task.not_ready_reason):
        return is_retry and outdated
    return is_retry or (outdated and bool(task.pending_reason or task.not_ready_reason))


def _record_missed(table: ScheduleStatus, count: int, reason: str) -> ScheduleStatus:
    count_text = f"{count} runs or more" if count >= MAX_COUNTED - 1 else "1 run" if count == 1 else f"{count} runs"
    return msgspec.structs.replace(table, missed=table.missed + count, message=f"{count_text} skipped: {reason}")
