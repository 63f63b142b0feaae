"""Reconciliation of one replica slot. It has one task that is meant to run, or two while one replaces the other. Pure.

Tasks never change their spec or node, so a restart, an update and a drain all come down to the same thing: add a task
to the slot, and stop the older one at the right moment. The newest task that is meant to run is called the *head*. The
two orders of a handover differ only in that moment. With the desired states of the old task A and the head B:

    start-first                  A         B          stop-first              A         B
    B is created                 RUNNING   RUNNING    B is created            RUNNING   READY
    B has proved healthy         SHUTDOWN  RUNNING    B has pulled its image  SHUTDOWN  READY
                                                      A has stopped           SHUTDOWN  RUNNING

READY means "prepare, but do not start". So even stop-first keeps A serving while the image is pulled, and an image that
does not exist costs no outage. A drain uses start-first, unless the task needs exclusive access to its data or
must not run twice (`ServiceContext.must_not_overlap`). Start-first falls back to stop-first if B waits for a port or a
GPU that A holds, and, unless the user chose it, if no node has capacity for both. In either order, the last task of the
old version stops only when the new one has proved itself (`proof.py`).

Nothing records which row of this table a slot is in. `plan_slot` reads that from the tasks, in creation order, and
returns only the next actions. A handover can thus be interrupted anywhere. If B crashes, its successor becomes the head
while A keeps serving; if A's node is made active again first, B is stopped and A keeps the slot.

A task on a node that is down is replaced by a handover too, once `swarmpy/model/absence.py` has given it up. It may
still be serving, so it is asked to stop only when B takes over, and B does not wait for it to stop.

Waits for another task end after `HANDOVER_TIMEOUT_S`, with two exceptions. A task that may still be writing to the
slot's data, or whose silent node the swarm waits for, is waited for until it stops or is given up. A task that moves
for a reboot keeps serving until its successor is ready, because the reboot can wait.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Final

import msgspec

from swarmpy import legacy_messages
from swarmpy.manager.orchestrator.actions import Action, SlotActions, StartPreparedTask, StartTask, StopTask
from swarmpy.manager.orchestrator.service_context import NodeEffectOnTask, ServiceContext
from swarmpy.manager.policy.pending_reasons import is_blocked_by_predecessor
from swarmpy.manager.policy.update_policy import has_fallen_back, is_rollback, prefers_start_first
from swarmpy.manager.volumes.hostnames import effective_hostname
from swarmpy.model.absence import TaskFate
from swarmpy.model.hook import is_hook_job
from swarmpy.model.restart import exited_on_its_own, plan_restart, restart_delay_end
from swarmpy.model.retries import is_retried
from swarmpy.model.run_once import restart_policy
from swarmpy.model.slot_id import SlotId
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.task import Task
from swarmpy.reasons import Reason

HANDOVER_TIMEOUT_S: Final = 60.0
"""How long a task on a drained node waits for its successor, and a successor waits beyond a stop grace period."""

MAX_SUCCESSOR_RESTARTS: Final = 5
"""After this many restarts of its successor, a task on a drained node is stopped anyway."""


@dataclass(slots=True)
class SlotPlan:
    """The actions to take on a slot now.

    If `waits` is set, the slot is replanned whenever its tasks change. It is also replanned at `wake_at` (wall clock).
    """

    actions: list[Action] = field(default_factory=list)
    waits: bool = False
    wake_at: float | None = None

    @property
    def starts_task(self) -> bool:
        return any(isinstance(action, StartTask) for action in self.actions)

    def stop(self, task: Task, reason: str) -> None:
        self.actions.append(StopTask(task.id, reason))

    def withdraw(self, replacements: Sequence[Task], reason: str) -> None:
        """Remove replacements that are not needed after all, so that their predecessor is the newest task again."""
        self.actions += [StopTask(task.id, reason, TaskState.REMOVE) for task in replacements]

    def wake(self, at: float) -> None:
        self.wake_at = at if self.wake_at is None else min(self.wake_at, at)

    def preview(self, tasks: Sequence[Task]) -> Sequence[Task]:
        """Return the tasks as they will be once this plan's stop actions are stored."""
        stops = {action.task_id: action for action in self.actions if isinstance(action, StopTask)}
        if not stops:
            return tasks
        return [
            msgspec.structs.replace(task, desired_state=stop.desired, desired_reason=stop.reason)
            if (stop := stops.get(task.id)) is not None
            else task
            for task in tasks
        ]

    def to_actions(self, slot_id: SlotId, tasks: Sequence[Task]) -> SlotActions:
        """Return the plan as one atomic group of actions, recording which of `tasks` are currently meant to run."""
        return SlotActions(slot_id, frozenset(task.id for task in tasks if task.is_wanted), tuple(self.actions))


def is_free(tasks: Sequence[Task]) -> bool:
    """Return whether a slot is unused (scaled down or never filled), given its tasks oldest first."""
    return all(task.desired_state is TaskState.REMOVE for task in reversed(tasks))


def plan_first_task(context: ServiceContext, slot: SlotId, tasks: Sequence[Task]) -> SlotPlan:
    """Plan the first task of a free slot. It waits for any recently removed task in that slot to stop."""
    waits = any(context.is_stopping(task) for task in tasks)
    desired = TaskState.READY if waits else TaskState.RUNNING
    after = tasks[-1].created_at if tasks else 0.0
    return SlotPlan([StartTask(slot, context.desired_version(slot.iteration), desired, after=after)], waits)


def plan_slot(context: ServiceContext, tasks: Sequence[Task]) -> SlotPlan:
    """Plan a slot in use: replace tasks that exited or must move, complete handovers, and start tasks that were held.

    Args:
        context: the service and related cluster state.
        tasks: all tasks of the slot, oldest first; at least one.
    """
    plan = SlotPlan()
    if retries := _needless_retries(context, tasks):
        tasks = tasks[: -len(retries)]
        plan.withdraw(retries, f"task {tasks[-1].id} has completed")
    wanted_tasks = [task for task in tasks if task.is_wanted and not context.is_lost(task)]
    _plan_lost_tasks(context, tasks, plan)
    if _lacks_capacity_for_both(context, wanted_tasks):
        plan.stop(wanted_tasks[-1], "no node has capacity for it next to its predecessor")
        plan.actions.append(plan_replacement(context, tasks, waits=True))
        plan.waits = True
        return plan
    wanted_tasks = _plan_handover(context, tasks, wanted_tasks, plan)
    _stop_drained_head(context, tasks, wanted_tasks, plan)
    successor = _plan_successor(context, tasks, wanted_tasks, plan)
    if successor is not None:
        plan.actions.append(successor)
        plan.waits = True
    elif (
        wanted_tasks
        and wanted_tasks[-1].desired_state is TaskState.READY
        and not _must_stop_first(context, wanted_tasks[:-1], wanted_tasks[-1])
    ):
        _plan_release(context, plan.preview(tasks), wanted_tasks[-1], plan)
    plan.waits = plan.waits or len(wanted_tasks) > 1
    return plan


def has_result(task: Task) -> bool:
    """Return whether a job's task completed its work, even if the swarm had already asked the task to stop."""
    return task.state is TaskState.COMPLETE and (exited_on_its_own(task) or task.status_reason != Reason.SIGNALLED)


def _needless_retries(context: ServiceContext, tasks: Sequence[Task]) -> Sequence[Task]:
    """Return the unstarted retries of a job's task if the task's result has arrived after all."""
    if context.allows_overlap:
        return ()
    retries = list(takewhile(_cannot_have_started, reversed(tasks)))
    original = tasks[-len(retries) - 1] if len(retries) < len(tasks) else None
    return retries if original is not None and has_result(original) and not original.is_settled else ()


def _cannot_have_started(task: Task) -> bool:
    is_held = task.is_wanted and (task.desired_state is TaskState.READY or not task.node_id)
    return is_held or task.state is TaskState.REJECTED


def _plan_lost_tasks(context: ServiceContext, tasks: Sequence[Task], plan: SlotPlan) -> None:
    """Stop the tasks that were given up because their node is down or removed.

    A task that could continue if its node returned is kept until a replacement takes over its slot.
    """
    for task in tasks:
        if not task.is_wanted or not context.is_lost(task):
            continue
        is_useful = task.desired_state is TaskState.RUNNING or _must_not_rerun(context, task)  # it may have started
        may_continue = is_useful and context.ruling(task).fate is TaskFate.REPLACEABLE
        if may_continue and not any(_takes_over_from_lost(context, other, task) for other in tasks):
            plan.waits = True
        else:
            plan.stop(task, context.eviction_reason(task))


def _takes_over_from_lost(context: ServiceContext, task: Task, lost: Task) -> bool:
    """Return whether `task` takes over the slot from `lost`, a task on a lost node.

    Normally `task` takes over once it works or has completed. If the two tasks must not run at the same time, `task`
    takes over as soon as it is about to start.
    """
    if not task.node_id or context.is_on_down_node(task) or context.is_lost(task):
        return False
    if task.is_wanted and _blocks_successor(context, lost):
        return task.state >= TaskState.READY or task.desired_state is TaskState.RUNNING
    return context.proof.is_working(task) or (task.state is TaskState.COMPLETE and task.created_at > lost.created_at)


def _blocks_successor(context: ServiceContext, task: Task) -> bool:
    """Return whether a task on a lost node must be asked to stop before its replacement may start."""
    if not task.is_wanted or not context.is_lost(task):
        return False
    is_stop_first_update = context.is_outdated(task) and context.is_stop_first(task)
    return is_stop_first_update or not context.allows_overlap or context.must_not_overlap(task)


def _lacks_capacity_for_both(context: ServiceContext, wanted_tasks: Sequence[Task]) -> bool:
    """Return whether a task's replacement must fall back to stop-first because no node has capacity for both tasks.

    This applies only if the order is start-first by default, rather than by the user's choice.
    """
    if len(wanted_tasks) < 2 or not prefers_start_first(context.service):
        return False
    *older, head = wanted_tasks
    is_pending = not head.node_id and head.desired_state is TaskState.RUNNING
    is_update = all(task.occupies_node and _is_replaced_in_place(context, task) for task in older)
    frees_capacity = not any(context.needs_repair(task.node_id) for task in older)
    return is_pending and is_update and frees_capacity and is_blocked_by_predecessor(head, was_offered=False)


def _plan_handover(
    context: ServiceContext, tasks: Sequence[Task], wanted_tasks: list[Task], plan: SlotPlan
) -> list[Task]:
    """If several of the slot's tasks are meant to run, stop those that are no longer needed; return the rest."""
    if len(wanted_tasks) < 2:
        return wanted_tasks
    *older, head = wanted_tasks
    is_abandoned = all(_is_left_by_update(context, task, head) for task in older)
    is_working = context.proof.is_working(head) and not is_abandoned
    if is_working and (context.now >= context.trusted_at(head) or not any(task.is_endpoint for task in older)):
        held = [task for task in older if _awaits_proof(context, task, plan, is_stop_first=False)]
        for task in (task for task in older if task not in held):
            leaving = context.disposition(task) is NodeEffectOnTask.LEAVING
            plan.stop(task, context.eviction_reason(task) if leaving else f"replaced by task {head.id}")
        return [*held, head]
    usable = (task for task in older if task.is_endpoint or _has_head_start(task, head))
    if returned := [task for task in usable if not _needs_successor(context, task, head)]:
        _cancel_handover(tasks, wanted_tasks, returned[-1], plan)
        return returned[-1:]
    kept = []
    for task in older:
        leaving = context.disposition(task) is NodeEffectOnTask.LEAVING
        is_urgent = leaving and not context.moves_for_reboot(task)
        if task.state < TaskState.RUNNING:
            plan.stop(task, f"superseded by task {head.id}")
        elif is_abandoned:
            kept.append(task)
        elif is_working:
            kept.append(task)
            plan.wake(context.trusted_at(head))
        elif is_urgent and _is_stuck(context, head):
            plan.stop(task, context.eviction_reason(task))
        elif _must_make_way(context, task, head) and not _awaits_proof(context, task, plan, is_stop_first=True):
            plan.stop(
                task, context.eviction_reason(task) if leaving else context.replacement_reason(task, head.spec_version)
            )
        else:
            kept.append(task)
            if is_urgent:
                plan.wake(context.deadline(head.created_at, HANDOVER_TIMEOUT_S))
    return [*kept, head]


def _has_head_start(task: Task, head: Task) -> bool:
    return task.state is TaskState.RUNNING and head.state < TaskState.STARTING


def _cancel_handover(tasks: Sequence[Task], wanted_tasks: Sequence[Task], keep: Task, plan: SlotPlan) -> None:
    """Keep the task `keep`, and stop its replacements.

    The replacements stay in the task history only if one of them has failed or has another version.
    """
    reason, later = f"task {keep.id} keeps the slot", tasks[tasks.index(keep) + 1 :]
    if any(task.spec_version != keep.spec_version or exited_on_its_own(task) for task in later):
        later = ()
    plan.withdraw(later, reason)
    for task in wanted_tasks:
        if task is not keep and task not in later:
            plan.stop(task, reason)


def _is_left_by_update(context: ServiceContext, task: Task, head: Task) -> bool:
    """Return whether the update that was replacing a serving task with `head` has been superseded or rolled back."""
    is_unfinished = task.is_endpoint and task.spec_version != head.spec_version
    # During a canary stage no task counts as outdated, so compare the templates too.
    is_superseded = context.is_outdated(head) or context.has_other_template(head.spec_version)
    return is_unfinished and is_superseded and context.disposition(task) is NodeEffectOnTask.STAYS


def _awaits_proof(context: ServiceContext, task: Task, plan: SlotPlan, *, is_stop_first: bool) -> bool:
    """Return whether an outdated task must keep serving until the new version has proved itself."""
    if not _is_replaced_in_place(context, task):
        return False
    until = context.proof.holds_until(task, is_stop_first=is_stop_first)
    if until:
        plan.wake(until)
    return bool(until)


def _is_replaced_in_place(context: ServiceContext, task: Task) -> bool:
    """Return whether a task is replaced because of an update or a rebalance, and not because it must leave its node."""
    return context.is_outdated(task) and context.disposition(task) is NodeEffectOnTask.STAYS


def _must_make_way(context: ServiceContext, task: Task, head: Task) -> bool:
    """Return whether the successor can get no further until the task has stopped."""
    if context.needs_repair(head.node_id or task.node_id) or context.is_on_down_node(head):
        return False  # stopping the task would not help the successor to start
    return _is_blocked_by(context, head, task) or (
        _must_stop_first(context, [task], head) and _can_take_over(context, task, head)
    )


def _needs_successor(context: ServiceContext, task: Task, head: Task) -> bool:
    """Return whether `task` still needs to be replaced by `head`, the slot's newest task.

    While an update is paused, `head` may have the same outdated version as `task`.
    """
    if context.disposition(task) is not NodeEffectOnTask.STAYS:
        return True
    if _predates_return(context, task, head):
        return False
    is_same = head.spec_version == task.spec_version and not context.is_moving(task)
    return context.is_outdated(task) and not (is_same and context.fits_placement(task.node_id))


def _predates_return(context: ServiceContext, task: Task, head: Task) -> bool:
    """Return whether `head`, a replacement that is not prepared yet, may date from when the node of `task` was down.

    All tasks on that node got their replacements at the same time. Now that the node is back, an update must replace
    them one by one, or it would stop them all together.
    """
    node = context.node(task.node_id)
    if node is None or context.is_on_down_node(task) or head.state >= TaskState.READY or head.restarts:
        return False
    return head.created_at < node.updated_at <= context.now


def _must_stop_first(context: ServiceContext, older: Sequence[Task], head: Task | None = None) -> bool:
    """Return whether the `older` tasks must stop before their replacement, `head` if it exists, starts.

    That holds for tasks that need exclusive access to their data, and for all tasks in a stop-first update. It also
    holds for a task that must not run twice and whose node is being drained.
    """
    if any(context.is_exclusive(task) or _leaves_stop_first(context, task) for task in older):
        return True
    if head is not None and head.hostname and head.hostname in map(effective_hostname, older):
        # `head` took an older task's hostname for a stop-first update. Wait even if the update order has changed since.
        return True
    is_fallback = head is not None and has_fallen_back(context.service, head)
    return any(_is_replaced_in_place(context, task) and (is_fallback or context.is_stop_first(task)) for task in older)


def _leaves_stop_first(context: ServiceContext, task: Task) -> bool:
    return context.is_leaving(task) and context.must_not_overlap(task)


def _is_blocked_by(context: ServiceContext, head: Task, task: Task) -> bool:
    """Return whether the successor waits for a port, a GPU or space on the task's node, which forces stop-first."""
    reason = head.status_reason or legacy_messages.status_reason(head.error, head.not_ready_reason)
    return head.node_id == task.node_id and (reason == Reason.HELD_BY_OTHER_TASK or needs_space(context, head))


def needs_space(context: ServiceContext, head: Task) -> bool:
    """Return whether a rollback's new task waits for disk space that the service's other tasks hold.

    This applies only to rollbacks. For an update, it is not worth stopping tasks that may free too little space.
    """
    return head.status_reason == Reason.DISK_HELD_BY_SERVICE and is_rollback(context.service)


def _can_take_over(context: ServiceContext, task: Task, head: Task) -> bool:
    """Return whether to stop a task because its successor is prepared, or needs resources that the task holds."""
    if head.node_id:
        return head.state >= TaskState.READY
    was_offered = head.desired_state is TaskState.READY
    return is_blocked_by_predecessor(head, was_offered=was_offered) and context.fits_placement(task.node_id)


def _is_stuck(context: ServiceContext, head: Task) -> bool:
    """Return whether a replacement task is stuck, so that the old task on a drained node should stop waiting for it."""
    return (
        (bool(head.pending_reason) and not head.node_id)
        or head.restarts >= MAX_SUCCESSOR_RESTARTS
        or context.now >= context.deadline(head.created_at, HANDOVER_TIMEOUT_S)
    )


def _stop_drained_head(
    context: ServiceContext, tasks: Sequence[Task], wanted_tasks: list[Task], plan: SlotPlan
) -> None:
    """Stop the newest of `wanted_tasks` and drop it from that list if its node is being drained.

    The task keeps running only if it is serving and will get a replacement. A replacement whose node is drained before
    it has taken over is itself replaced, while its predecessor keeps serving.
    """
    if not wanted_tasks or context.disposition(wanted_tasks[-1]) is not NodeEffectOnTask.LEAVING:
        return
    head, newest = wanted_tasks[-1], tasks[-1]
    never_restarts = context.service.spec.restart.condition is RestartCondition.NONE
    without_successor = head is not newest and newest.is_settled
    has_taken_over = head.state is TaskState.RUNNING and len(wanted_tasks) == 1
    if not has_taken_over or never_restarts or without_successor or not context.allows_overlap:
        plan.stop(head, context.eviction_reason(head))
        wanted_tasks.pop()


def _plan_successor(
    context: ServiceContext, tasks: Sequence[Task], wanted_tasks: Sequence[Task], plan: SlotPlan
) -> StartTask | None:
    """Return the action that creates the slot's next task, if one is needed.

    Marks the newest task's exit as handled.
    """
    newest = tasks[-1]
    head = wanted_tasks[-1] if wanted_tasks else None
    if head is newest:
        leaving = context.disposition(head) is NodeEffectOnTask.LEAVING
        return plan_replacement(context, tasks, waits=context.must_not_overlap(head)) if leaving else None
    if head is None and is_retried(newest, context.service) and not context.is_outdated(newest):
        return replace(plan_replacement(context, tasks, waits=True), restarts=0, attempts=0, attempts_since=0.0)
    outdated = head is not None and context.is_outdated(head)
    leaving = head is not None and context.disposition(head) is NodeEffectOnTask.LEAVING
    if exited_on_its_own(newest):
        has_taken_over = newest.state is TaskState.COMPLETE and not context.is_outdated(newest)
        if head is None or outdated or leaving or has_taken_over:
            return _plan_restart(context, tasks, head, plan, needed=head is None or outdated or leaving)
        # Without a reason, the slot would look as if its restart policy had given up, and `head` would not be replaced.
        plan.stop(newest, f"task {head.id} keeps the slot")
        return None
    needed = (head is None or leaving) and newest.desired_state is not TaskState.REMOVE
    if not needed or _must_not_rerun(context, newest):
        return None
    return plan_replacement(context, tasks, waits=head is None or context.must_not_overlap(head))


def _must_not_rerun(context: ServiceContext, task: Task) -> bool:
    """Return whether a stopped task may already have run and its restart policy forbids running it again."""
    if not context.allows_overlap and has_result(task):
        return True
    if is_hook_job(context.service.name):
        return bool(task.node_id)  # a node that is cut off may have started it without reporting that
    never_restarts = context.service.spec.restart.condition is RestartCondition.NONE
    return never_restarts and task.state >= TaskState.STARTING


def _plan_restart(
    context: ServiceContext, tasks: Sequence[Task], head: Task | None, plan: SlotPlan, *, needed: bool
) -> StartTask | None:
    """Apply the restart policy to the newest task, which exited on its own."""
    newest = tasks[-1]
    if newest.is_settled:
        return None
    number = context.replacement_version(newest)
    same = number == newest.spec_version
    if needed and same and (hold_until := restart_delay_end(newest, context.service.spec.restart, context.now)):
        # It failed during preparation, so its successor must wait out the rest of the restart delay.
        plan.wake(hold_until)
        return None
    plan.stop(newest, "")
    decision = plan_restart(newest, restart_policy(context.service, newest), context.now) if needed else None
    if decision is None:
        if head is not None and context.disposition(head) is NodeEffectOnTask.LEAVING:
            plan.stop(head, context.eviction_reason(head))
        elif head is not None and newest.state is TaskState.COMPLETE and not context.is_outdated(newest):
            plan.stop(head, f"replaced by task {newest.id}, which completed")
        return None
    is_blocked = _is_occupied(context, tasks) if head is None else _must_stop_first(context, [head])
    waits = decision.hold_until > 0 or is_blocked
    return StartTask(
        newest.slot_id,
        number,
        TaskState.READY if waits else TaskState.RUNNING,
        decision.hold_until,
        decision.restarts if same else 0,
        decision.attempts if same else 0,
        decision.attempts_since if same else 0.0,
        after=newest.created_at,
    )


def plan_replacement(context: ServiceContext, tasks: Sequence[Task], *, waits: bool) -> StartTask:
    """Return a replacement for the slot's newest task. Unlike a restart, it keeps the restart delay and counters.

    With `waits`, it starts only after all tasks that may still be running in the slot have stopped.
    """
    newest = tasks[-1]
    number = context.replacement_version(newest)
    same = number == newest.spec_version
    hold_until = restart_delay_end(newest, context.service.spec.restart, context.now) if same else 0.0
    blocked = waits and _is_occupied(context, tasks)
    return StartTask(
        newest.slot_id,
        number,
        TaskState.READY if blocked or hold_until else TaskState.RUNNING,
        hold_until,
        newest.restarts if same else 0,
        newest.attempts if same else 0,
        newest.attempts_since if same else 0.0,
        after=newest.created_at,
    )


def _is_occupied(context: ServiceContext, tasks: Sequence[Task]) -> bool:
    """Return whether a slot has a task that must stop before a waiting replacement may start.

    A task that needs exclusive access to its data counts even if it has no node yet, since the scheduler may place it
    before this plan is stored.
    """
    if any(task.is_wanted and not task.node_id and context.is_exclusive(task) for task in tasks):
        return True
    return any(task.occupies_node and (not context.is_lost(task) or _blocks_successor(context, task)) for task in tasks)


def _plan_release(context: ServiceContext, tasks: Sequence[Task], head: Task, plan: SlotPlan) -> None:
    """Start the prepared task `head` once its restart delay is over and the tasks that it replaces have stopped.

    The wait for the old tasks has a timeout, with two exceptions: a task that needs exclusive access to its data, and a
    task on an unresponsive node that the swarm is waiting for. Such a task is waited for until it stops or is given up.
    """
    if any(_blocks_successor(context, task) for task in tasks):
        return
    at = restart_delay_end(head, context.service.spec.restart, context.now)
    stopping = [task for task in tasks if context.is_stopping(task)]
    if stopping:
        plan.waits = True
        if any(context.is_exclusive(task) or context.ruling(task).is_waiting for task in stopping):
            return
        # The predecessors were asked to stop when the head was created, or when it became READY (by its node's clock).
        stop_requested_at = min(head.status_at, context.now) if head.state is TaskState.READY else 0.0
        at = max(
            at,
            context.deadline(
                max(head.created_at, stop_requested_at), context.stop_timeout_s(stopping) + HANDOVER_TIMEOUT_S
            ),
        )
    if context.now >= at:
        plan.actions.append(StartPreparedTask(head.id))
    else:
        plan.wake(at)
