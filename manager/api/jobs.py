"""Effects of creating or updating a job: starting a new run, or changing its next scheduled time."""

from __future__ import annotations

import msgspec

from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.job import ScheduleStatus, append_run, has_failed
from swarmpy.model.schedule import next_run_after
from swarmpy.model.service import Service
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import ConcurrencyPolicy


def update_job_runs(view: StoreView, service: Service, before: ServiceSpec | None = None) -> Service:
    """Return a job with its runs and timetable updated for its new spec.

    `before` is the old spec, or None for a new job.

    Any change starts a new run, as does an unchanged spec after a failed run. If the job has or had a schedule, only a
    forced update does.
    """
    spec, now_s = service.spec, service.updated_at
    if not spec.mode.kind.is_job or (spec == before and not has_failed(service.runs)):
        return service
    schedule, old_schedule = spec.mode.schedule, before.mode.schedule if before is not None else None
    if schedule != old_schedule:
        table = ScheduleStatus() if schedule is None else ScheduleStatus(next_at=next_run_after(schedule, now_s))
        service = msgspec.structs.replace(service, timetable=table)
    forced = before is not None and spec.task.force_update != before.task.force_update
    if not forced and (schedule is not None or old_schedule is not None):
        return service
    history_limit = get_cluster(view).spec.task_history_limit if schedule is None else schedule.history
    allows_concurrent = schedule is not None and schedule.concurrency is ConcurrencyPolicy.ALLOW
    total = spec.mode.total_completions
    runs = append_run(
        service.runs, service.spec_version, now_s, kept=history_limit, replaces=not allows_concurrent, total=total
    )
    return msgspec.structs.replace(service, runs=runs)
