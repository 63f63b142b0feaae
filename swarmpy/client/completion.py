"""Progress computation for job runs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from swarmpy.client.progress import Progress, SlotProgress, trouble
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import desired_node_ids
from swarmpy.model.states import RunState, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


def run_to_wait_for(service: Service) -> int:
    """Return the number of the run to wait for after a job was changed; 0 if the job only runs later, on schedule."""
    is_forced = any(run.is_active and run.started_at == service.updated_at for run in service.runs[-1:])
    return service.iteration if service.spec.mode.schedule is None or is_forced else 0


def run_progress(service: Service, iteration: int, tasks: Iterable[Task], nodes: Iterable[Node]) -> Progress:
    """Return the progress of one run of a job. The outcome is the one that the manager recorded.

    Args:
        tasks: all tasks of the service.
        nodes: all nodes. Once the run is over, the nodes that ran a global job's tasks are enough.
    """
    tasks_by_slot: defaultdict[SlotId, list[Task]] = defaultdict(list)
    for task in tasks:
        if task.iteration == iteration:
            tasks_by_slot[task.slot_id].append(task)
    mode = service.spec.mode
    wanted = mode.total_completions
    if mode.kind.is_global:
        wanted = len(
            {slot_id.node_id for slot_id in tasks_by_slot} | desired_node_ids(service.spec.task.placement, nodes)
        )
    slots = tuple(_slot_progress(slot_id, tasks_by_slot[slot_id]) for slot_id in sorted(tasks_by_slot))
    run = service.run(iteration)
    complete = not iteration or (run is not None and run.state is RunState.COMPLETE)
    return Progress(
        service_id=service.id,
        name=service.name,
        wanted=wanted if iteration else 0,
        done=sum(slot.done for slot in slots),
        slots=slots,
        converged=complete,
        verified=complete,
        failure=_failure_message(service, iteration),
        note=service.allocation_problem,
        held_up=service.allocation_problem or trouble(slots),
        run=iteration,
    )


def _failure_message(service: Service, iteration: int) -> str:
    run = service.run(iteration)
    if not iteration or (run is not None and run.state in (RunState.ACTIVE, RunState.COMPLETE)):
        return ""
    message = "it is no longer in the run history" if run is None else run.message
    return f"job {service.name}, run {iteration}: {message}"


def _slot_progress(slot_id: SlotId, tasks: Sequence[Task]) -> SlotProgress:
    newest = max(tasks, key=lambda task: (task.created_at, task.version))
    done = any(task.state is TaskState.COMPLETE for task in tasks)
    failed = [task for task in tasks if task.error]
    reason = "" if done else newest.error or newest.pending_reason or newest.not_ready_reason
    retrying = not done and not reason and bool(failed)
    if retrying:
        reason = max(failed, key=lambda task: task.created_at).error
    return SlotProgress(
        slot=slot_id.slot,
        state=TaskState.COMPLETE if done else newest.state,
        done=done,
        given_up=not done and newest.is_settled,
        reason=reason,
        retrying=retrying,
        node_id=newest.node_id or slot_id.node_id,
    )
