"""The desired slots of a service in each mode: replicated, global or job. Later stages work on slots in any mode."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import count, islice
from typing import Final

from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.slot import is_free
from swarmpy.model.cluster.constraints import get_node_value, spread_key
from swarmpy.model.placement.desired_slots import HELD, LEFT, DesiredSlot, DesiredSlotState, desired_state_for_node
from swarmpy.model.states import ModeKind, RunState, TaskState
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.primary import find_primary
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task

Slots = Mapping[SlotId, Sequence[Task]]
"""A service's tasks grouped by slot, oldest first."""


def desired_states(context: ServiceContext, slots: Slots) -> dict[SlotId, DesiredSlot]:
    """Return the desired state of each existing or new slot: new slots first, then the rest in order."""
    return _DESIRED_STATES_BY_MODE[context.service.spec.mode.kind](context, slots)


def desired_state(context: ServiceContext, slot: SlotId, tasks: Sequence[Task]) -> DesiredSlot:
    """Return the desired state of one slot, as far as it can be determined without the other slots."""
    kind = context.service.spec.mode.kind
    if kind.is_job:
        return _job_slot_state(context, slot)
    if kind is ModeKind.GLOBAL:
        return _node_slot_state(context, slot)
    return LEFT if is_free(tasks) else HELD


def _replicated_states(context: ServiceContext, slots: Slots) -> dict[SlotId, DesiredSlot]:
    replicas = context.service.desired_replicas
    used = sorted(slot for slot, tasks in slots.items() if not is_free(tasks))
    excess = set(_slots_to_remove(context, slots, used))
    surplus = DesiredSlot(DesiredSlotState.GONE, f"scaled down to {replicas}")
    new = dict.fromkeys(_slots_to_add(replicas, used), HELD)
    return new | {slot: surplus if slot in excess else HELD for slot in used}


def _slots_to_remove(context: ServiceContext, slots: Slots, used: Sequence[SlotId]) -> list[SlotId]:
    """Return the slots to remove when scaling down, in removal order.

    Slots without a running task go first. Next are those on silent nodes, those whose task is not working yet, and
    those that must leave their node anyway. Slots are chosen so that the rest stay spread over the placement
    preferences and the nodes; ties remove the highest slot. A primary goes last.

    A service whose tasks wait for their volume data keeps its lowest slots instead. Those slots have had their data
    the longest, and a slot finds its data by its number.
    """
    spec = context.service.spec
    excess = len(used) - context.service.desired_replicas
    if excess <= 0:
        return []
    volumes = [record for record in context.service.mounts.local if record.volume]
    is_single = context.service.desired_replicas == 1
    has_directory = is_single and any(map(context.data.is_held_by_directory, slots[used[0]]))
    if has_directory or any(record.is_slot_volume or record.holds(spec) for record in volumes):
        return list(reversed(used[-excess:]))
    labels = [key for key in map(spread_key, spec.task.placement.preferences) if key]
    staying: dict[SlotId, tuple[str, ...]] = {}
    unready: dict[SlotId, tuple[str, ...]] = {}
    silent: dict[SlotId, tuple[str, ...]] = {}
    idle: list[SlotId] = []
    leaving: list[SlotId] = []
    for slot in used:
        running = [task for task in slots[slot] if task.is_wanted and task.state is TaskState.RUNNING]
        runs = [task for task in running if not context.nodes.is_lost(task)]
        node = context.nodes.get(runs[-1].node_id) if runs else None
        is_working = any(map(context.proof.is_working, runs))
        if node is None:
            idle.append(slot)
        elif context.nodes.is_leaving(runs[-1]):
            (leaving if is_working else idle).append(slot)
        else:
            groups = silent if context.nodes.is_on_silent_node(runs[-1]) else staying if is_working else unready
            groups[slot] = (*(get_node_value(key, node) or "" for key in labels), "" if volumes else node.id)
    best_first = [*_interleave(staying), *leaving, *_interleave(unready), *_interleave(silent), *idle]
    if (primary := find_primary(context.tasks(), context.nodes.get)) is not None:
        best_first.sort(key=lambda slot: slot != primary.slot_id)
    return list(reversed(best_first))[:excess]


def _interleave(groups: Mapping[SlotId, tuple[str, ...]]) -> list[SlotId]:
    """Order the slots so that every prefix is spread evenly over the nested groups.

    Args:
        groups: each slot's group names, outermost first; all tuples have the same length.
    """
    if not next(iter(groups.values()), ()):
        return sorted(groups)
    members: defaultdict[str, dict[SlotId, tuple[str, ...]]] = defaultdict(dict)
    for slot, names in groups.items():
        members[names[0]][slot] = names[1:]
    return [slot for _, slot in sorted(pair for group in members.values() for pair in enumerate(_interleave(group)))]


def _slots_to_add(replicas: int, used: Sequence[SlotId]) -> list[SlotId]:
    """Return the lowest free slots, as many as are needed."""
    shortfall = max(0, replicas - len(used))
    taken = set(used) if shortfall else set()
    numbered = (SlotId(slot=number) for number in count(1))
    return list(islice((slot for slot in numbered if slot not in taken), shortfall))


def _global_states(context: ServiceContext, slots: Slots) -> dict[SlotId, DesiredSlot]:
    nodes = (SlotId(node_id=node.id) for node in context.nodes.all())
    new = sorted(slot for slot in nodes if slot not in slots)
    return {slot: _node_slot_state(context, slot) for slot in (*new, *sorted(slots))}


def open_runs(service: Service) -> list[Run]:
    """Return the job runs that may get new tasks: the active ones, and the last run of an unscheduled global job.

    A node that joins late therefore still runs a global job. If the job has a schedule, the node waits for the next
    run.
    """
    stays_open = service.spec.mode.kind.is_global and service.spec.mode.schedule is None
    last = service.iteration if stays_open and service.runs and not service.runs[-1].has_timed_out else 0
    return [run for run in service.runs if run.is_active or run.iteration == last]


def must_stop(service: Service, run: Run) -> bool:
    """Return whether a job run's tasks must stop, because it has timed out or a later run has superseded it.

    A finished run of a global job may still have tasks on nodes that joined late.
    """
    is_last = run.iteration == service.iteration
    return run.state is RunState.REPLACED or run.has_timed_out or not (is_last or run in open_runs(service))


def _job_states(context: ServiceContext, slots: Slots) -> dict[SlotId, DesiredSlot]:
    """Return the desired state of a job's existing slots. New slots are chosen from the run's progress; see `runs`."""
    return {slot: _job_slot_state(context, slot) for slot in sorted(slots)}


def _job_slot_state(context: ServiceContext, slot: SlotId) -> DesiredSlot:
    run = context.service.run(slot.iteration)
    if run is None:
        return DesiredSlot(DesiredSlotState.GONE, "its run is no longer in the history")
    if must_stop(context.service, run):
        has_reason = run.state is RunState.REPLACED or run.has_timed_out
        return DesiredSlot(
            DesiredSlotState.EMPTY, run.message if has_reason else f"replaced by run {context.service.iteration}"
        )
    if run not in open_runs(context.service):
        return LEFT
    return _node_slot_state(context, slot) if slot.node_id else HELD


def _node_slot_state(context: ServiceContext, slot: SlotId) -> DesiredSlot:
    placement = context.versions.placement(slot.iteration)
    return desired_state_for_node(placement, context.nodes.get(slot.node_id), slot.node_id)


_DESIRED_STATES_BY_MODE: Final[Mapping[ModeKind, Callable[[ServiceContext, Slots], dict[SlotId, DesiredSlot]]]] = {
    ModeKind.REPLICATED: _replicated_states,
    ModeKind.GLOBAL: _global_states,
    ModeKind.REPLICATED_JOB: _job_states,
    ModeKind.GLOBAL_JOB: _job_states,
}
