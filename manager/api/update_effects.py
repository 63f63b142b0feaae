"""Effects of creating or updating a service: a job's next run, or the resumption of a paused or failed update."""

from __future__ import annotations

from typing import Final

import msgspec

from swarmpy.manager.store.tables import SERVICE_VERSIONS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_level, get_cluster
from swarmpy.model import features
from swarmpy.model.spec.schedule import next_run_after
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import ConcurrencyPolicy, UpdateState
from swarmpy.model.workload.job import ScheduleStatus, append_run, has_failed
from swarmpy.model.workload.rollout_progress import requested_action
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import Service, UpdateStatus, version_id

_RESUMED: Final = {
    UpdateState.PAUSED: (UpdateState.UPDATING, "update resumed"),
    UpdateState.ROLLBACK_PAUSED: (UpdateState.ROLLBACK_STARTED, "rollback resumed"),
}


def update_job_runs(view: StoreView, service: Service, before: ServiceSpec | None = None) -> Service:
    """Return a job with its runs and timetable updated for its new spec.

    `before` is the old spec, or None for a new job.

    Any change starts a new run, as does an unchanged spec after a failed run. If the job has or had a schedule, only a
    forced update starts a run.
    """
    spec, now_s = service.spec, service.updated_at
    if not spec.mode.kind.is_job or (spec == before and not has_failed(service.runs)):
        return service
    schedule, old_schedule = spec.mode.schedule, before.mode.schedule if before is not None else None
    if schedule != old_schedule:
        table = ScheduleStatus() if schedule is None else ScheduleStatus(next_at=next_run_after(schedule, now_s))
        service = msgspec.structs.replace(service, timetable=table)
    forced = before is not None and spec.task.force_update > before.task.force_update
    if not forced and (schedule is not None or old_schedule is not None):
        return service
    history_limit = get_cluster(view).spec.task_history_limit if schedule is None else schedule.history
    allows_concurrent = schedule is not None and schedule.concurrency is ConcurrencyPolicy.ALLOW
    total = spec.mode.total_completions
    runs = append_run(
        service.runs, service.spec_version, now_s, kept=history_limit, replaces=not allows_concurrent, total=total
    )
    return service.with_runs(runs)


def without_run_request(earlier: ServiceSpec, current: ServiceSpec) -> ServiceSpec:
    """Return a job's earlier spec with its current `force_update` counter, if either spec has a schedule.

    For a scheduled job, the counter only requests an extra run. It is not a setting that a rollback could restore.
    """
    if earlier.mode.schedule is None and current.mode.schedule is None:
        return earlier
    task = msgspec.structs.replace(earlier.task, force_update=current.task.force_update)
    return msgspec.structs.replace(earlier, task=task)


def record_restart(tx: Transaction, service: Service) -> None:
    """Mark a service's new version as a restart of the last one, so that its tasks continue their files."""
    before, version = (tx.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version - age)) for age in (1, 0))
    if before and version and cluster_level(tx) >= features.DATA_RULES:  # COMPAT(0.11.0): 0.9.0 would drop the field
        tx.update(SERVICE_VERSIONS, msgspec.structs.replace(version, restarts=before.restarts + 1))


def resume_update(service: Service, before: ServiceSpec) -> Service:
    """Return a just-updated service with any paused update resumed and its failed slots marked for retry.

    The status changes in the same write, or a polling client would mistake the old pause for its own result. Slots are
    retried only if the update may come from a deploy: the service is in a stack, or the spec is unchanged.

    An update that the user has paused stays paused.
    """
    if service.update_status.state in _RESUMED and requested_action(service) is not RolloutAction.PAUSE:
        state, message = _RESUMED[service.update_status.state]
        status = UpdateStatus(state=state, started_at=service.updated_at, message=message)
        service = msgspec.structs.replace(service, update_status=status)
    if service.stack or service.spec == before:
        service = msgspec.structs.replace(service, retry_revision=service.spec_revision)
    return service
