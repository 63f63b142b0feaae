"""In-memory state of a job: which completions are in progress, which start next, and when a run is finished.

It is updated incrementally, so that an event does not require a scan of all completions. A new leader rebuilds it from
stored rows.
"""

from __future__ import annotations

import enum
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import takewhile

import msgspec

from swarmpy.manager.orchestrator.actions import StopTask
from swarmpy.manager.orchestrator.lanes import split_slot
from swarmpy.manager.orchestrator.outlook import read_slot
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.slot import SlotPlan, plan_slot
from swarmpy.manager.orchestrator.successors import has_result
from swarmpy.model.states import RunState, TaskState
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.restart import exited_on_its_own
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


class JobSlotStage(enum.Enum):
    """The stage of one slot (one required completion) in an execution of a job.

    ACTIVE: it has a task, or is about to.
    COMPLETE: a task succeeded.
    FAILED: no task succeeded, and there will be no retry.
    STOPPING: its run was replaced or has timed out, but its task may still be running.
    """

    ACTIVE = 0
    COMPLETE = 1
    FAILED = 2
    STOPPING = 3


class JobSlotCounts:
    """The slots of a job's runs by stage, with the first failure reason of each run."""

    def __init__(self) -> None:
        self._stages: dict[SlotId, JobSlotStage] = {}
        self._counts: Counter[tuple[int, JobSlotStage]] = Counter()
        self._reasons: dict[int, str] = {}

    def put(self, slot_id: SlotId, stage: JobSlotStage | None, reason: str = "") -> None:
        """Record a slot's current stage; None removes a slot that has neither pending work nor an outcome."""
        before = self._stages.pop(slot_id, None)
        if before is not None:
            self._counts[slot_id.iteration, before] -= 1
        if stage is not None:
            self._stages[slot_id] = stage
            self._counts[slot_id.iteration, stage] += 1
        if stage is JobSlotStage.FAILED:
            self._reasons.setdefault(
                slot_id.iteration, f"task {slot_id}: {reason}" if reason else f"task {slot_id} failed"
            )

    def count(self, iteration: int, *stages: JobSlotStage) -> int:
        return sum(self._counts[iteration, stage] for stage in stages)

    @property
    def is_stopping(self) -> bool:
        """Whether tasks of a superseded job run may still be running."""
        return any(count and stage is JobSlotStage.STOPPING for (_, stage), count in self._counts.items())

    @property
    def is_busy(self) -> bool:
        """Whether any slot is still active or stopping."""
        return any(
            count and stage in (JobSlotStage.ACTIVE, JobSlotStage.STOPPING)
            for (_, stage), count in self._counts.items()
        )

    def missing(self, slot_ids: Iterable[SlotId]) -> list[SlotId]:
        """Return the given slots that have not been started."""
        return [slot_id for slot_id in slot_ids if slot_id not in self._stages]

    def next_slots(self, run: Run, total: int, max_concurrent: int) -> list[SlotId]:
        """Return the slots to start now, in order, keeping at most `max_concurrent` active."""
        started = self.count(run.iteration, JobSlotStage.ACTIVE, JobSlotStage.COMPLETE, JobSlotStage.FAILED)
        capacity = (max_concurrent or total) - self.count(run.iteration, JobSlotStage.ACTIVE)
        return [
            SlotId(slot, iteration=run.iteration) for slot in range(started + 1, min(total, started + capacity) + 1)
        ]

    def completed_late(self, run: Run, total: int, now: float) -> Run | None:
        """Return a failed job run marked as complete if all its tasks turned out to have succeeded; otherwise None."""
        complete, started = self.count(run.iteration, JobSlotStage.COMPLETE), self.count(run.iteration, *JobSlotStage)
        if run.state is not RunState.FAILED or complete < max(total, started):
            return None
        return msgspec.structs.replace(
            run, state=RunState.COMPLETE, ended_at=now, message="", has_timed_out=False, is_cut_short=False
        )

    def finished_run(self, run: Run, total: int, now: float) -> Run | None:
        """Return the run with its outcome if all `total` slots have finished; otherwise None."""
        complete, failed = (self.count(run.iteration, stage) for stage in (JobSlotStage.COMPLETE, JobSlotStage.FAILED))
        if complete + failed < total or self.count(run.iteration, JobSlotStage.ACTIVE):
            return None
        if not failed:
            return msgspec.structs.replace(run, state=RunState.COMPLETE, ended_at=now)
        message = f"{failed} of {total} tasks failed; {self._reasons[run.iteration]}"
        return msgspec.structs.replace(run, state=RunState.FAILED, ended_at=now, message=message)


def plan_job_slot(context: ServiceContext, tasks: Sequence[Task]) -> SlotPlan:
    """Plan a job's slot. If a task's result has arrived after all, its retries that have not started are withdrawn.

    So is a retry that is waiting for its delay or a node when the job's deploy fails.
    """
    *earlier, newest = tasks
    is_waiting = newest.is_wanted and _cannot_have_started(newest)
    if is_waiting and earlier and exited_on_its_own(earlier[-1]) and context.have_retries_ended:
        return SlotPlan([StopTask(newest.id, "its deploy has failed", TaskState.REMOVE)])
    retries = list(takewhile(_cannot_have_started, reversed(tasks[1:])))
    earlier = list(tasks[: len(tasks) - len(retries)])
    if not has_result(earlier[-1]) or earlier[-1].is_settled:
        return plan_slot(read_slot(context, tasks))
    plan = plan_slot(read_slot(context, earlier))
    plan.actions[:0] = [StopTask(task.id, f"task {earlier[-1].id} has completed", TaskState.REMOVE) for task in retries]
    return plan


def _cannot_have_started(task: Task) -> bool:
    is_held = task.is_wanted and (task.desired_state is TaskState.READY or not task.node_id)
    return is_held or task.state is TaskState.REJECTED


def job_stage(context: ServiceContext, tasks: Sequence[Task], plan: SlotPlan) -> tuple[JobSlotStage, str]:
    """Return the stage of a run's slot after `plan` is applied, and the failure reason if it failed.

    Only the last attempt counts: a result that arrives after a retry has started is ignored.
    """
    after = split_slot(context.service, plan.preview(tasks)).main
    is_running = any(task.is_wanted and not context.nodes.is_lost(task) for task in after)
    if plan.starts_task or plan.wake_at < math.inf or is_running:
        return JobSlotStage.ACTIVE, ""
    last = after[-1]
    if has_result(last):
        return JobSlotStage.COMPLETE, ""
    if last.is_wanted:
        return JobSlotStage.FAILED, context.nodes.eviction_reason(last)
    return JobSlotStage.FAILED, last.error or last.desired_reason or last.message
