"""The job that runs a before-update hook: its spec, when to create it, and the outcome that it implies. Pure."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from swarmpy.manager.policy.command_jobs import command_job
from swarmpy.manager.policy.update_policy import PAUSED
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, services_in_stack
from swarmpy.manager.volumes.sent_directories import record_sent_directories
from swarmpy.model.spec.rollout import UpdateHook
from swarmpy.model.spec.service_spec import ServiceSpec, UpdateConfig
from swarmpy.model.states import RunState, TaskState, UpdateOrder, VolumeAffinity
from swarmpy.model.workload.absence import rule_on_task
from swarmpy.model.workload.hook import HookRun, HookState, hook_job_name
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.primary import has_primary_check
from swarmpy.model.workload.rollout_progress import (
    awaited_action,
    awaits_hook,
    is_rolling_out,
    requested_action,
    rollout_stage,
)
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutStage
from swarmpy.model.workload.service import Service, version_id
from swarmpy.model.workload.task import Task
from swarmpy.util.units import format_duration


def is_running(service: Service) -> bool:
    """Return whether a service's before-update hook is running. The hook may belong to an older service version."""
    return service.hook_run is not None and service.hook_run.state is HookState.RUNNING


def is_due(service: Service) -> bool:
    """Return whether the current version waits for a hook that has not been started."""
    has_hook = service.spec.release.before_update is not None
    is_awaited = rollout_stage(service) is RolloutStage.HOOK or _is_requested(service)
    return has_hook and is_awaited and service.hook_state is HookState.PENDING


def _is_requested(service: Service) -> bool:
    """Return whether a copy of another stack's data has requested the hook, outside any rollout."""
    return service.hook_run == HookRun(service.spec_version)


def can_start(view: StoreView, service: Service, now_s: float, jumped_at: float = 0.0) -> bool:
    """Return whether to start the hook now. A hook waits for the previous hook, so migrations never overlap."""
    if not is_due(service) or is_running(service) or _awaits_handover(view, service):
        return False
    # A pause or abort may have been requested, but not carried out by the orchestrator yet.
    is_stopping = requested_action(service) in (RolloutAction.PAUSE, RolloutAction.ABORT)
    if (is_stopping or service.update_status.state in PAUSED) and not _is_requested(service):
        return False
    if service.hook_run is None or (job := view.get(SERVICES, service.hook_run.job_id)) is None:
        return True
    earlier = (task for task in view.find(TASKS, "service_id", job.id) if task.occupies_node)
    rulings = (rule_on_task(job, task, view.get(NODES, task.node_id), now_s, jumped_at=jumped_at) for task in earlier)
    return all(ruling.is_given_up for ruling in rulings)


def _awaits_handover(view: StoreView, service: Service) -> bool:
    """Return whether the primary of another service in the stack is about to be replaced by an update.

    That would close the hook's connections, and a hook is never retried. An update that is paused, or waits for a
    promotion or a hook of its own, is not awaited. One that waits for a missing member is, and has an issue.
    """
    return any(
        has_primary_check(other.spec) and is_rolling_out(other) and not (awaits_hook(other) or awaited_action(other))
        for other in (services_in_stack(view, service.stack) if service.stack else ())
    )


def job_spec(service: Service, hook: UpdateHook) -> ServiceSpec:
    """Return the spec of the job that runs a service's hook."""
    placement = service.spec.task.placement
    # The hook must run on the node that has the data. Elsewhere, a migration could succeed on an empty volume.
    if placement.volume_affinity is not VolumeAffinity.NONE:
        placement = replace(placement, volume_affinity=VolumeAffinity.REQUIRE)
    spec = command_job(service, hook_job_name(service.name), hook.command, placement)
    # With stop-first, the hook's job would wait for the service's old task to stop using the volume.
    return replace(spec, update=UpdateConfig(order=UpdateOrder.START_FIRST))


def start_hook(tx: Transaction, service: Service, job_id: str, now_s: float) -> None:
    """Create the job that runs a service's hook, replacing any earlier hook job, and record the run on the service."""
    hook = service.spec.release.before_update
    template = tx.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
    assert hook is not None and template is not None
    spec = job_spec(service, hook)
    for earlier in list(tx.find(SERVICES, "name", spec.name)):
        tx.delete(SERVICES, earlier.id)
    job = Service(
        id=job_id,
        spec=spec,
        created_at=now_s,
        updated_at=now_s,
        spec_revision=tx.revision,
        runs=(Run(iteration=1, spec_version=1, started_at=now_s, total=1),),
        sent_directories=service.sent_directories,
    )
    template = replace(template, id=version_id(job_id, 1), service_id=job_id, number=1, created_at=now_s)
    tx.create(SERVICE_VERSIONS, replace(template, name=spec.name, task=spec.task, ports=()))
    tx.create(SERVICES, record_sent_directories(tx, job))
    run = HookRun(
        spec_version=service.spec_version,
        state=HookState.RUNNING,
        job_id=job_id,
        started_at=now_s,
        timeout_s=hook.timeout_s,
    )
    tx.update(SERVICES, replace(service, hook_run=run))


def awaits_repair(view: StoreView, service: Service) -> bool:
    """Return whether a hook's task cannot start because a program on its node is missing or broken.

    This stays true during the restart delay after the node has rejected the task.
    """
    run = service.hook_run
    tasks = view.find(TASKS, "service_id", run.job_id) if run is not None and is_running(service) else ()
    latest = sorted(tasks, key=lambda task: task.created_at)[-2:]
    if not latest or latest[-1].desired_state > TaskState.RUNNING:
        return False
    is_delayed = latest[-1].desired_state is TaskState.READY and not latest[-1].readiness_problem
    return latest[-1].has_program_fault or (is_delayed and latest[0].has_program_fault)


def restart_timeout(service_id: str, now_s: float, tx: Transaction) -> None:
    """Give a running hook its whole timeout from now on."""
    service = tx.get(SERVICES, service_id)
    if service is not None and service.hook_run is not None and is_running(service):
        tx.update(SERVICES, replace(service, hook_run=replace(service.hook_run, started_at=now_s)))


def ended_run(
    run: HookRun, job: Service | None, tasks: Collection[Task], now_s: float, *, is_overdue: bool
) -> HookRun | None:
    """Return a hook's run with its outcome filled in; None if the hook is still running.

    Args:
        job: the hook's job, or None if a user removed it.
        tasks: the job's tasks.
        is_overdue: the hook has used up its timeout.
    """
    task = max(tasks, key=lambda task: task.created_at, default=None)
    ended = replace(run, task_id=task.id if task is not None else "", ended_at=now_s)
    if job is None:
        problem = "was cancelled: its job was removed"
    elif job.runs[-1].state is RunState.COMPLETE:
        return replace(ended, state=HookState.SUCCEEDED)
    elif not job.runs[-1].is_active:
        problem = f"failed: {_describe_failure(task, job.runs[-1])}"
    elif is_overdue and not (task is not None and task.exit_code == 0):
        obstacle = (task.pending_reason or task.not_ready_reason or task.error) if task is not None else ""
        problem = f"did not finish within {format_duration(run.timeout_s)}{obstacle and ': '}{obstacle}"
    else:
        return None
    return replace(ended, state=HookState.FAILED, message=f"the before-update command {problem}")


def end_hook(tx: Transaction, service: Service, run: HookRun) -> None:
    """Store a hook's outcome. If its job is still active, make the orchestrator stop the task and keep its logs."""
    tx.update(SERVICES, replace(service, hook_run=run))
    job = tx.get(SERVICES, run.job_id)
    if job is not None and job.runs[-1].is_active:
        stopped = replace(job.runs[-1], state=RunState.REPLACED, ended_at=run.ended_at, message=run.message)
        tx.update(SERVICES, replace(job, runs=(stopped,), updated_at=run.ended_at))


def _describe_failure(task: Task | None, run: Run) -> str:
    if task is None:
        return run.message
    if not task.state.is_stopped:
        return f"{task.desired_reason or run.message}; the command may have run, fully or in part"
    return task.desired_reason or task.error or task.message
