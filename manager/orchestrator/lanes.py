"""The division of a slot's tasks during and after a rollout.

A canary runs in a slot next to the slot's own task, and so does the old task after a blue-green switch. Each kind is
planned on its own, so that the rules for restarts, drains and handovers never mistake one for the other's successor.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import takewhile
from typing import NamedTuple

from swarmpy.manager.orchestrator.actions import SlotActions, StartTask, StopTask
from swarmpy.manager.orchestrator.outlook import read_slot
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.slot import SlotPlan, plan_slot
from swarmpy.model.states import TaskState
from swarmpy.model.workload.restart import exited_on_its_own
from swarmpy.model.workload.rollout_progress import is_canary, is_retired
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.model.workload.second_tries import has_failed_smoke_test
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


class SlotLanes(NamedTuple):  # built twice per slot and pass, and cheaper than a frozen dataclass
    """A slot's tasks, divided into regular tasks, canaries and retired tasks.

    `all` has every task, oldest first. `main` has the regular tasks, in the order in which they replace each other. It
    also leaves out replacements that were canceled in favor of an older task.
    """

    all: Sequence[Task]
    main: Sequence[Task]
    canaries: Sequence[Task] = ()
    retired: Sequence[Task] = ()

    def to_actions(self, slot_id: SlotId, plan: SlotPlan) -> SlotActions:
        """Convert a plan for some of the slot's tasks into one atomic group of actions on the whole slot."""
        if not self.all:
            return plan.to_actions(slot_id, self.all)
        after = self.all[-1].created_at
        actions = [replace(action, after=after) if isinstance(action, StartTask) else action for action in plan.actions]
        return SlotPlan(actions).to_actions(slot_id, self.all)


def split_slot(service: Service, tasks: Sequence[Task]) -> SlotLanes:
    """Divide a slot's tasks, given oldest first, into regular tasks, canaries and retired tasks."""
    rollout_status, current = service.release, without_withdrawn(tasks)
    if not rollout_status.spec_version or not tasks:
        return SlotLanes(tasks, current)
    main: list[Task] = []
    canaries: list[Task] = []
    retired: list[Task] = []
    for task in current:
        (canaries if is_canary(service, task) else retired if is_retired(service, task) else main).append(task)
    # Sort a promoted canary after the old version's tasks, even if one of those tasks was created later.
    approved = (
        rollout_status.spec_version if rollout_status.stage is RolloutStage.ROLLING else rollout_status.stable_version
    )
    main.sort(key=lambda task: task.spec_version >= approved)
    return SlotLanes(tasks, main, canaries, retired)


def without_withdrawn(tasks: Sequence[Task]) -> Sequence[Task]:
    """Leave out replacements that were removed in favor of an older task, and that the reaper has yet to delete."""
    if len(tasks) < 2 or all(task.desired_state is not TaskState.REMOVE for task in tasks):
        return tasks
    former = list(takewhile(lambda task: task.desired_state is TaskState.REMOVE, tasks))
    return former + [task for task in tasks if task.desired_state is not TaskState.REMOVE]


def plan_canary_lane(context: ServiceContext, canaries: Sequence[Task]) -> SlotPlan:
    """Replace a canary that exited or is lost, or stop one that must leave its node.

    A stopped canary is not replaced here: the rollout starts the missing canaries, in whichever slots suit it.
    """
    if not has_canary(canaries):
        return SlotPlan()
    newest = canaries[-1]
    if newest.is_wanted and context.nodes.is_leaving(newest):
        return SlotPlan([StopTask(newest.id, context.nodes.eviction_reason(newest))])
    plan = plan_slot(read_slot(context, canaries))
    if newest.is_endpoint and context.now < (trusted_at := context.trusted_at(newest)):
        plan.wake(trusted_at)
    return plan


def has_canary(canaries: Sequence[Task]) -> bool:
    """Return whether a slot has a canary, given its canary tasks. A canary that has failed still counts."""
    has_failed = bool(canaries) and (exited_on_its_own(canaries[-1]) or has_failed_smoke_test(canaries[-1]))
    return has_failed or any(task.is_wanted for task in canaries)


def stop_retired(context: ServiceContext, retired: Sequence[Task]) -> list[StopTask]:
    """Stop abandoned canaries, and the old tasks of a blue-green rollout once they are no longer on standby."""
    rollout_status = context.service.release
    stops = []
    for task in retired:
        if not task.is_wanted:
            continue
        if task.spec_version in rollout_status.unpromoted_versions:
            stops.append(StopTask(task.id, f"the release of version {task.spec_version} was abandoned"))
        elif context.nodes.is_lost(task) or context.nodes.is_leaving(task):
            stops.append(StopTask(task.id, context.nodes.eviction_reason(task)))
        elif context.stage is not RolloutStage.STANDBY:
            stops.append(StopTask(task.id, f"replaced by version {rollout_status.min_serving_version}"))
    return stops


def mark_former_exits(lanes: SlotLanes) -> list[StopTask]:
    """Mark as handled the exits that no restart policy will judge: those of replaced tasks and of retired tasks."""
    former = (*_replaced_tasks(lanes.main), *_replaced_tasks(lanes.canaries), *lanes.retired)
    return [StopTask(task.id, "") for task in former if task.desired_state <= TaskState.RUNNING and not task.is_wanted]


def _replaced_tasks(lane: Sequence[Task]) -> Sequence[Task]:
    """Return the tasks before the one that has a lane to itself and may run, if there is such a task."""
    wanted = [index for index, task in enumerate(lane) if task.is_wanted]
    return lane[: wanted[0]] if len(wanted) == 1 and lane[wanted[0]].desired_state is TaskState.RUNNING else ()
