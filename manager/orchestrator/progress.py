"""Service-wide progress of a rolling update or of a job's runs. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from swarmpy.manager.orchestrator.actions import PlaceActions
from swarmpy.manager.orchestrator.modes import is_replaced, open_runs
from swarmpy.manager.orchestrator.phase import Phase, SlotUpdateStatus, standing
from swarmpy.manager.orchestrator.rollout import Rollout
from swarmpy.manager.orchestrator.runs import JobSlotCounts, Stage, stage_of
from swarmpy.manager.orchestrator.service_context import ServiceContext, TaskDisposition
from swarmpy.manager.orchestrator.slot import SlotPlan, fill, is_free
from swarmpy.manager.orchestrator.updater import plan_update, switch_slot
from swarmpy.model.job import Run
from swarmpy.model.place import Place
from swarmpy.model.service import Service, UpdateStatus
from swarmpy.model.task import Task
from swarmpy.model.wishes import wanted_nodes

TasksAt = Callable[[Place], Sequence[Task]]
"""Returns the tasks of a slot, oldest first."""


@dataclass(frozen=True, slots=True)
class Step:
    """The next step for a service: lazily produced actions, status to store, and when to recheck (wall clock).

    `is_over` means that nothing is left to track. Until then, `follows` means that every task change is relevant.
    """

    groups: Iterable[PlaceActions] = ()
    status: UpdateStatus | None = None
    ended: tuple[Run, ...] = ()
    wake_at: float | None = None
    is_over: bool = False
    follows: bool = False


NOTHING: Final = Step()


class Progress(Protocol):
    """Collects the state of each slot and decides the service's next step."""

    def note(self, context: ServiceContext, place: Place, tasks: Sequence[Task], plan: SlotPlan | None) -> None:
        """Record a slot and its plan; `plan` is None if the slot should have no task."""

    def next(self, context: ServiceContext, tasks_at: TasksAt) -> Step: ...


def progress_of(service: Service, earlier: Progress | None) -> Progress:
    """Return the progress tracker for a full pass over a service's slots.

    An update reuses its earlier tracker. A job starts a new count, because tasks that it planned may never have been
    written.
    """
    return JobProgressTracker() if service.spec.mode.kind.is_job else earlier or UpdateProgressTracker()


class UpdateProgressTracker:
    """Progress of the rolling update to the current spec."""

    def __init__(self) -> None:
        self.rollout = Rollout()

    def note(self, context: ServiceContext, place: Place, tasks: Sequence[Task], plan: SlotPlan | None) -> None:
        if plan is None:
            self.rollout.put(place, None, context.now)
            return
        stands = standing(context, plan.foresee(tasks))
        is_empty = not any(task.is_wanted for task in tasks)  # so its next task has yet to prove itself
        unproven = (Phase.IDLE, Phase.OUTDATED, *([Phase.DONE] if is_empty else []))
        if plan.starts and stands is not None and stands.phase in unproven:
            stands = SlotUpdateStatus(Phase.SWITCHING, since=context.now)
        self.rollout.put(place, stands, context.now)

    def next(self, context: ServiceContext, tasks_at: TasksAt) -> Step:
        plan = plan_update(context.service, self.rollout, context.now)
        groups = self._switch(context, plan.switch, tasks_at)
        return Step(groups, plan.status, (), plan.wake_at, plan.is_over, follows=True)

    def _switch(self, context: ServiceContext, places: Sequence[Place], tasks_at: TasksAt) -> Iterator[PlaceActions]:
        for place in places:
            tasks = tasks_at(place)
            if not is_free(tasks):
                self.rollout.put(place, SlotUpdateStatus(Phase.SWITCHING, since=context.now), context.now)
                yield switch_slot(context, tasks).group(place, tasks)


class JobProgressTracker:
    """Progress of a job's unfinished runs."""

    def __init__(self) -> None:
        self.tally = JobSlotCounts()

    def note(self, context: ServiceContext, place: Place, tasks: Sequence[Task], plan: SlotPlan | None) -> None:
        if plan is not None:
            self.tally.put(place, *stage_of(tasks, plan))
            return
        run = context.service.run(place.iteration)
        replaced = run is not None and is_replaced(context.service, run)
        may_run = replaced and any(
            task.occupies_node and context.fate(task) is not TaskDisposition.LOST for task in tasks
        )
        self.tally.put(place, Stage.STOPPING if may_run else None)

    def next(self, context: ServiceContext, tasks_at: TasksAt) -> Step:
        """Start as many tasks as concurrency allows, unless tasks of a replaced run may still be running."""
        mode = context.service.spec.mode
        starts: list[Place] = []
        ended: list[Run] = []
        for run in open_runs(context.service) if not self.tally.is_stopping else ():
            total = run.total or mode.total_completions
            if mode.kind.is_global:
                nodes = sorted(wanted_nodes(context.placement(run.iteration), context.nodes()))
                total = len(nodes)
                new = self.tally.missing(Place(node_id=node_id, iteration=run.iteration) for node_id in nodes)
            else:
                new = self.tally.next_slots(run, total, mode.max_concurrent)
            over = self.tally.ended(run, total, context.now) if run.is_active and not new else None
            starts += new
            ended += [] if over is None else [over]
        is_over = not starts and not self.tally.is_busy
        return Step(self._start(context, starts), ended=tuple(ended), is_over=is_over)

    def _start(self, context: ServiceContext, places: Sequence[Place]) -> Iterator[PlaceActions]:
        for place in places:
            self.tally.put(place, Stage.ACTIVE)
            yield fill(context, place, ()).group(place, ())
