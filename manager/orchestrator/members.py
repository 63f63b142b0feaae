"""How updates and drains follow the rule of `operations/members.py`: no member stops while another is missing. Pure.

Take etcd with the members 1, 2 and 3, of which 3 is not ready. An update replaces 3 first, since that stops nothing
that serves and may be the fix. It continues with 1 only when 3 is ready. A drain of the node of 1 waits in the same
way. If all members are down, all are replaced at once, because each may need the others to become ready.

An update replaces a service's primary last, so that the role moves only once. While there is no primary, it stops no
running member, since that could disturb an election. A rollback does not wait: it may restore the primary check.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property

from swarmpy.manager.operations.members import Members, StopRequest
from swarmpy.manager.orchestrator.phase import SlotUpdatePhase
from swarmpy.manager.orchestrator.rollout import RollingUpdateSlots
from swarmpy.manager.orchestrator.service_context import ServiceContext
from swarmpy.manager.orchestrator.slot import SlotPlan
from swarmpy.manager.policy.update_policy import active_policy, is_rollback, progress_deadline_s
from swarmpy.manager.store.view import StoreView
from swarmpy.model.states import TaskState
from swarmpy.model.workload.primary import find_primary
from swarmpy.model.workload.rollout_progress import is_rolling_out
from swarmpy.model.workload.service import MemberWait
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


class MemberGuard:
    """Keeps a member (a replica with its own volume) running while another member of its service is missing.

    An instance serves one reconcile pass over one service, and records which slots had to wait.
    """

    def __init__(self, context: ServiceContext, view: Callable[[], StoreView]) -> None:
        self._context = context
        self._stored = context.service.member_wait or MemberWait()
        self._members = Members(view, context.service, context.now, self._stored.missing)
        self._held: set[int] = set()

    @property
    def wake_at(self) -> float | None:
        """The wall-clock time at which a member will count as ready without any further event."""
        return self._members.wake_at

    @property
    def wait(self) -> MemberWait | None:
        """The replicas that are missing and those whose stop is delayed as a result; None if no stop is delayed."""
        if not self._held:
            return None
        since = self._stored.since or self._context.now
        held = self._held - self._missing
        if self._awaits_primary and is_rolling_out(self._context.service):
            return MemberWait(held=tuple(sorted(self._held)), since=since)
        return MemberWait(missing=tuple(sorted(self._missing)), held=tuple(sorted(held or self._held)), since=since)

    def is_or_was_held(self, slot: SlotId) -> bool:
        """Return whether this pass or the previous one kept the slot's task running because a replica is missing."""
        return slot.slot in self._held or slot.slot in self._stored.held

    def is_given_up(self, slot: SlotId) -> bool:
        """Return whether the user has let the update continue without this member, and it is still missing."""
        override = self._context.service.member_override
        is_named = override is not None and slot.slot in override.missing
        return is_named and self._is_update_overridden and slot.slot in self._missing

    def guard(self, slot: SlotId, tasks: Sequence[Task], plan: SlotPlan) -> SlotPlan:
        """Return `plan`, or an empty plan if `plan` would stop a serving replica while other replicas are missing."""
        serving = [task for task in tasks if self._members.is_up(task)]
        if not serving or any(map(self._members.is_up, plan.preview(tasks))):
            return plan
        if self._context.nodes.is_leaving(serving[-1]):
            must_wait = bool(self._members.awaited((slot.slot,), self._drain_request(serving[-1])))
        else:  # an update may have as many members missing as its parallelism allows
            others = self._missing - {slot.slot}
            must_wait = self._update_waits and len(others) >= active_policy(self._context.service).parallelism
            must_wait |= self._awaits_primary and self._context.versions.is_outdated(serving[-1])
        if must_wait:
            self._held.add(slot.slot)
            return SlotPlan(waits=True)
        self._missing.add(slot.slot)
        return plan

    def select(self, switch: Sequence[SlotId], rollout: RollingUpdateSlots) -> Sequence[SlotId]:
        """Return the slots to update now, given those that the update policy has chosen."""
        outdated = rollout.slots(SlotUpdatePhase.OUTDATED)
        kept: set[SlotId] = set()
        if self._awaits_primary:
            running = {
                task.slot_id for task in self._members.tasks if task.is_wanted and task.state is TaskState.RUNNING
            }
            kept = running.intersection(outdated)
            self._held.update(slot.slot for slot in kept)
        elif (primary := self._postponed_primary(rollout)) is not None:
            kept = {primary}
            if primary in switch:
                switch = (*switch, *sorted(set(outdated).difference(switch))[:1])
        chosen = self._select_by_readiness([slot for slot in switch if slot not in kept], rollout)
        return [slot for slot in chosen if slot not in kept]

    def _postponed_primary(self, rollout: RollingUpdateSlots) -> SlotId | None:
        """Return the primary's slot if it is outdated, and the update has standbys left to replace first."""
        context, outdated = self._context, rollout.slots(SlotUpdatePhase.OUTDATED)
        primary = find_primary(self._members.tasks, context.nodes.get)
        if primary is None or primary.slot_id not in outdated or not active_policy(context.service).parallelism:
            return None
        earliest = context.now - progress_deadline_s(context.service)
        is_switching = any(rollout.since(slot) > earliest for slot in rollout.slots(SlotUpdatePhase.SWITCHING))
        return primary.slot_id if len(outdated) > 1 or is_switching else None

    def _select_by_readiness(self, switch: Sequence[SlotId], rollout: RollingUpdateSlots) -> Sequence[SlotId]:
        outdated, switching = rollout.slots(SlotUpdatePhase.OUTDATED), rollout.slots(SlotUpdatePhase.SWITCHING)
        if not outdated or not self._missing:
            return switch
        # A replica that has only just become ready still counts as missing. Stop it only if no other replica is
        # missing.
        up = (
            {task.slot for task in self._members.tasks if self._members.is_up(task)}
            if len(self._missing) > 1
            else set()
        )
        absent = {slot for slot in outdated if slot.slot in self._missing and slot.slot not in up}
        # A replica may be unready only because a peer is being replaced. Let such a replica recover instead of updating
        # it first.
        first = {slot for slot in absent if not switching or slot.slot not in self._previously_ready_slots}
        if not self._update_waits:
            return sorted({*switch, *first})
        serving = outdated - absent
        # Do not record a wait for a member that the update itself has just stopped, since that is normal.
        in_turn = {slot.slot for slot in switching}.difference(self._stored.missing)
        if self._missing - in_turn or not serving.isdisjoint(switch):
            self._held.update(slot.slot for slot in serving)
        return sorted({*switch, *first} - serving)

    @property
    def _missing(self) -> set[int]:
        return self._members.missing

    @cached_property
    def _previously_ready_slots(self) -> set[int]:
        """The slots whose running task has been ready before."""
        running = (task for task in self._members.tasks if task.is_wanted and task.state is TaskState.RUNNING)
        return {task.slot for task in running if task.ready_since and not self._context.nodes.is_on_down_node(task)}

    @property
    def _update_waits(self) -> bool:
        """Whether the update waits for missing members. An update that stops all members at once does not."""
        return bool(active_policy(self._context.service).parallelism) and not self._is_update_overridden

    @property
    def _awaits_primary(self) -> bool:
        service = self._context.service
        return self._context.lacks_primary and self._update_waits and not is_rollback(service)

    @property
    def _is_update_overridden(self) -> bool:
        service = self._context.service
        return service.member_override is not None and service.member_override.updated_at == service.updated_at

    def _drain_request(self, task: Task) -> StopRequest:
        node = self._context.nodes.get(task.node_id)
        assert node is not None, "the task is up"
        if (turn := node.maintenance) is not None and self._context.nodes.moves_for_reboot(task):
            return StopRequest.of_turn(turn)
        return StopRequest(revision=node.spec_revision)
