"""Service-wide progress of a rolling update or of a job's runs. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from typing import Final, Protocol

from swarmpy.manager.orchestrator.actions import SlotActions, StartTask, StopTask
from swarmpy.manager.orchestrator.canaries import CanarySlots
from swarmpy.manager.orchestrator.lanes import split_slot, without_withdrawn
from swarmpy.manager.orchestrator.members import MemberGuard
from swarmpy.manager.orchestrator.modes import must_stop, open_runs
from swarmpy.manager.orchestrator.phase import SlotUpdatePhase, SlotUpdateStatus, slot_update_status
from swarmpy.manager.orchestrator.rollout import RollingUpdateSlots
from swarmpy.manager.orchestrator.runs import JobSlotCounts, JobSlotStage, job_stage
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.slot import SlotPlan, is_free
from swarmpy.manager.orchestrator.stages import plan_stage, plan_start
from swarmpy.manager.orchestrator.successors import has_result
from swarmpy.manager.orchestrator.updater import UpdatePlan, retry_slot, switch_slot
from swarmpy.model.placement.desired_slots import desired_node_ids
from swarmpy.model.states import RunState
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.rollout_status import RolloutStatus
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

SlotTasksLookup = Callable[[SlotId], Sequence[Task]]
"""Returns the tasks of a slot, oldest first."""


@dataclass(frozen=True, slots=True)
class ServiceReconcileStep:
    """The next step for a service: lazily produced actions, status to store, and when to recheck (wall clock).

    `is_over` means that the update or job needs no more tracking. Until then, `follows` means that every change of a
    task must trigger another reconcile pass.
    """

    groups: Iterable[SlotActions] = ()
    status: UpdateStatus | None = None
    ended: tuple[Run, ...] = ()
    wake_at: float | None = None
    is_over: bool = False
    follows: bool = False
    rollout_status: RolloutStatus | None = None
    failure: Reason = Reason.NONE
    cause: str = ""


NO_STEP: Final = ServiceReconcileStep()


class ServiceProgressTracker(Protocol):
    """Collects the state of each slot and decides the service's next step."""

    def record(self, context: ServiceContext, slot_id: SlotId, tasks: Sequence[Task], plan: SlotPlan | None) -> None:
        """Record a slot and its plan; `plan` is None if the slot should have no task."""

    def next_step(
        self, context: ServiceContext, get_tasks: SlotTasksLookup, members: MemberGuard | None = None
    ) -> ServiceReconcileStep: ...


def tracker_for(service: Service, previous: ServiceProgressTracker | None) -> ServiceProgressTracker:
    """Return the progress tracker for a full pass over a service's slots.

    An update reuses its earlier tracker. A job starts a new count, because tasks that it planned may never have been
    written.
    """
    return JobProgressTracker() if service.spec.mode.kind.is_job else previous or UpdateProgressTracker()


class UpdateProgressTracker:
    """Progress of the update to the current spec: its canaries, then its rolling update."""

    def __init__(self) -> None:
        self.rollout = RollingUpdateSlots()
        self._canaries = CanarySlots()
        self._held: set[SlotId] = set()

    def record(self, context: ServiceContext, slot_id: SlotId, tasks: Sequence[Task], plan: SlotPlan | None) -> None:
        if plan is None:
            self._held.discard(slot_id)
            self._canaries.put(context, slot_id, None)
            self.rollout.put(slot_id, None, context.now)
            return
        self._held.add(slot_id)
        lanes = split_slot(context.service, tasks)
        if context.stage.is_gated:
            plan.wake(self._canaries.put(context, slot_id, plan.preview(lanes.canaries)))
            return
        remaining = plan.preview(lanes.main)
        status = slot_update_status(context, without_withdrawn(remaining))
        if status is not None:
            context.symptoms.record(status.symptoms)
            plan.wake(status.due_at)
        if plan.starts_task and (
            context.versions.monitors_new_slots if status is None else _is_unproven(status, remaining)
        ):
            status = SlotUpdateStatus(SlotUpdatePhase.SWITCHING, since=context.now)
        self.rollout.put(slot_id, status, context.now)

    def next_step(
        self, context: ServiceContext, get_tasks: SlotTasksLookup, members: MemberGuard | None = None
    ) -> ServiceReconcileStep:
        if context.versions.awaits_first_stage:
            plan = plan_start(context, [get_tasks(slot) for slot in self._held])
        elif members is not None and not context.stage.is_gated:
            plan = self._plan_members(context, members)
        else:
            plan = plan_stage(context, self.rollout, self._canaries)
        groups = chain(self._switch(context, plan, get_tasks), self._resize_canaries(context, plan, get_tasks))
        return ServiceReconcileStep(
            groups,
            plan.status,
            wake_at=plan.wake_at,
            is_over=plan.is_over,
            follows=True,
            rollout_status=plan.rollout_status,
            failure=plan.failure,
            cause=plan.cause,
        )

    def _plan_members(self, context: ServiceContext, members: MemberGuard) -> UpdatePlan:
        """Plan the update of a service whose replicas are members, each with its own volume.

        A slot is not counted as failed while it waits for another replica that is missing. Nor is a missing replica
        that the user has chosen to skip.
        """
        rollout = self.rollout
        for slot in (*rollout.slots(SlotUpdatePhase.SWITCHING), *rollout.slots(SlotUpdatePhase.FAILED)):
            if members.is_given_up(slot):
                rollout.put(slot, SlotUpdateStatus(SlotUpdatePhase.WAITING), context.now)
            elif members.is_or_was_held(slot):
                rollout.mark_waiting(slot, context.now)
        plan = plan_stage(context, rollout, self._canaries)
        return plan if plan.is_over else replace(plan, switch=tuple(members.select(plan.switch, rollout)))

    def _switch(self, context: ServiceContext, plan: UpdatePlan, get_tasks: SlotTasksLookup) -> Iterator[SlotActions]:
        for slot in (*plan.switch, *plan.retry):
            lanes = split_slot(context.service, get_tasks(slot))
            if not is_free(lanes.main):
                self.rollout.put(slot, SlotUpdateStatus(SlotUpdatePhase.SWITCHING, since=context.now), context.now)
                yield lanes.to_actions(slot, (retry_slot if slot in plan.retry else switch_slot)(context, lanes.main))

    def _resize_canaries(
        self, context: ServiceContext, plan: UpdatePlan, get_tasks: SlotTasksLookup
    ) -> Iterator[SlotActions]:
        for slot in plan.start_canaries:
            lanes = split_slot(context.service, get_tasks(slot))
            self._canaries.mark_started(slot, context.now)
            # A free slot is still getting its first regular task. That write triggers another reconcile pass.
            if not is_free(lanes.main):
                yield lanes.to_actions(slot, SlotPlan([StartTask(slot, context.service.spec_version)]))
        for slot in plan.stop_canaries:
            lanes = split_slot(context.service, get_tasks(slot))
            stops = (StopTask(task.id, "fewer canaries are needed") for task in lanes.canaries if task.is_wanted)
            yield lanes.to_actions(slot, SlotPlan(list(stops)))


def _is_unproven(status: SlotUpdateStatus, tasks: Sequence[Task]) -> bool:
    """Return whether the slot's next task will count as a test of the update's new version.

    `tasks` must reflect the plan's stops, or a slot whose only task makes way for a second try would count as done.
    """
    if status.phase is SlotUpdatePhase.DONE:
        return not any(task.is_wanted for task in tasks)
    return status.phase in (SlotUpdatePhase.IDLE, SlotUpdatePhase.OUTDATED)


class JobProgressTracker:
    """Progress of a job's unfinished runs."""

    def __init__(self) -> None:
        self.counts = JobSlotCounts()

    def record(self, context: ServiceContext, slot_id: SlotId, tasks: Sequence[Task], plan: SlotPlan | None) -> None:
        if plan is not None:
            self.counts.put(slot_id, *job_stage(context, tasks, plan))
        else:
            self.counts.put(slot_id, _closed_slot_stage(context, context.service.run(slot_id.iteration), tasks))

    def next_step(
        self, context: ServiceContext, get_tasks: SlotTasksLookup, members: MemberGuard | None = None
    ) -> ServiceReconcileStep:
        """Start as many tasks as concurrency allows, unless tasks of a replaced run may still be running."""
        mode = context.service.spec.mode
        starts: list[SlotId] = []
        ended: list[Run] = []
        for run in open_runs(context.service) if not self.counts.is_stopping else ():
            total = run.total or mode.total_completions
            if mode.kind.is_global:
                nodes = sorted(desired_node_ids(context.versions.placement(run.iteration), context.nodes.all()))
                total = len(nodes)
                new = self.counts.missing(SlotId(node_id=node_id, iteration=run.iteration) for node_id in nodes)
            else:
                new = self.counts.next_slots(run, total, mode.max_concurrent)
            finished = self.counts.finished_run(run, total, context.now) if run.is_active and not new else None
            starts += new
            ended += [] if finished is None else [finished]
        for run in context.service.runs if not mode.kind.is_global else ():
            if late := self.counts.completed_late(run, run.total or mode.total_completions, context.now):
                ended.append(late)
        is_over = not starts and not self.counts.is_busy
        return ServiceReconcileStep(self._start(context, starts), ended=tuple(ended), is_over=is_over)

    def _start(self, context: ServiceContext, slots: Sequence[SlotId]) -> Iterator[SlotActions]:
        for slot in slots:
            self.counts.put(slot, JobSlotStage.ACTIVE)
            yield SlotPlan([StartTask(slot, context.versions.desired(slot.iteration))]).to_actions(slot, ())


def _closed_slot_stage(context: ServiceContext, run: Run | None, tasks: Sequence[Task]) -> JobSlotStage | None:
    """Return the stage of a job's slot that gets no new task, as in a run that has ended or on a node that is down."""
    if run is None or not tasks:
        return None
    running = [task for task in tasks if task.occupies_node and not context.nodes.is_lost(task)]
    if running and must_stop(context.service, run):
        return JobSlotStage.STOPPING
    if run.is_active and any(task.is_wanted and context.nodes.ruling(task).is_waiting for task in running):
        return JobSlotStage.ACTIVE
    if run.state is not RunState.FAILED:
        return None
    return JobSlotStage.COMPLETE if has_result(split_slot(context.service, tasks).main[-1]) else JobSlotStage.FAILED
