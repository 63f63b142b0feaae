"""Plans a service one slot at a time, so that the caller can yield to the event loop between slots."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from swarmpy.manager.orchestrator.actions import PlaceActions, StopTask
from swarmpy.manager.orchestrator.modes import Slots, wishes
from swarmpy.manager.orchestrator.progress import Progress
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.slot import fill, is_free, plan_slot
from swarmpy.model.place import Place
from swarmpy.model.states import TaskState
from swarmpy.model.task import Task
from swarmpy.model.wishes import Want, Wish


@dataclass(frozen=True, slots=True)
class SlotResult:
    """One slot's reconcile result: actions, whether to follow its tasks, and when to recheck (wall clock)."""

    place: Place
    groups: tuple[PlaceActions, ...] = ()
    waits: bool = False
    wake_at: float | None = None


def look_at_all(context: ServiceContext, slots: Slots, progress: Progress) -> Iterator[SlotResult]:
    """Yield a plan for each existing or desired slot of a service."""
    for place, wish in wishes(context, slots).items():
        yield look_at(context, progress, place, slots.get(place, ()), wish)


def look_at(
    context: ServiceContext, progress: Progress | None, place: Place, tasks: Sequence[Task], wish: Wish
) -> SlotResult:
    """Plan one slot, given its tasks oldest first, and report its state to `progress`."""
    if wish.want is not Want.HELD:
        if progress is not None:
            progress.note(context, place, tasks, None)
        groups = tuple(give_up(place, tasks, wish))
        stops = wish.want is Want.EMPTY and (bool(groups) or any(map(context.blocks, tasks)))
        return SlotResult(place, groups, waits=stops)
    if is_free(tasks):
        first = fill(context, place, tasks)
        return SlotResult(place, (first.group(place, tasks),), first.waits)
    plan = plan_slot(context, tasks)
    if progress is not None:
        progress.note(context, place, tasks, plan)
    return SlotResult(place, (plan.group(place, tasks),) if plan.actions else (), plan.waits, plan.wake_at)


def give_up(place: Place, tasks: Sequence[Task], wish: Wish) -> Iterator[PlaceActions]:
    """Yield actions that stop the tasks of an EMPTY slot, or mark those of a GONE slot for removal."""
    for task in tasks:
        if wish.want is Want.GONE and task.desired_state is not TaskState.REMOVE:
            yield PlaceActions(place, frozenset(), (StopTask(task.id, wish.why, TaskState.REMOVE),))
        elif wish.want is Want.EMPTY and task.is_wanted:
            yield PlaceActions(place, frozenset(), (StopTask(task.id, wish.why),))
