"""The orchestrator's work queue, fed by store changes and filtered to ignore routine task progress."""

from __future__ import annotations

import heapq
import math
from collections import defaultdict
from typing import Final

from swarmpy.manager.store.commit import RowChange
from swarmpy.model.cluster.node import Node
from swarmpy.model.old_formats import node_absence
from swarmpy.model.states import Availability, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task

WHOLE_SERVICE: Final = SlotId()
"""Sentinel for timers that belong to the service's update rather than to one slot."""

VERDICT: Final = SlotId(iteration=-1)
"""Sentinel for the timer of the service's verdict."""

SlotKey = tuple[str, SlotId]


class WorkQueue:
    """The services and individual slots that need reconciling, plus timers for later work.

    Attributes:
        waiting: slots in which a task is being replaced. Every change of their tasks queues the slot.
        updating: services that are being updated. Every change of their tasks queues the task's slot.
        awaiting_members: services that wait for a missing replica. Every change of their tasks queues the task's slot.
        rebalancing: services that are being rebalanced. A node change queues the whole service.
        judging: services whose verdict (good or bad version) is recomputed on every change of their tasks.
        suspects: services with a task that has failed.
        awaiting_data: slots whose data is on a node that is down. A change of a node or volume claim may unblock them.
    """

    def __init__(self) -> None:
        self.services: set[str] = set()
        self.slots: defaultdict[str, set[SlotId]] = defaultdict(set)
        self.waiting: defaultdict[str, set[SlotId]] = defaultdict(set)
        self.updating: set[str] = set()
        self.global_services: set[str] = set()
        self.global_jobs: set[str] = set()
        self.rebalancing: set[str] = set()
        self.awaiting_members: set[str] = set()
        self.awaiting_data: set[SlotKey] = set()
        self.judging: set[str] = set()
        self.suspects: set[str] = set()
        self.timers = ReconcileTimers()

    def __bool__(self) -> bool:
        return bool(self.services or self.slots)

    def pop(self) -> tuple[str, set[SlotId] | None]:
        """Pop the next service, with the slots to reconcile or None for the whole service."""
        if self.services:
            service_id = self.services.pop()
            self.slots.pop(service_id, None)
            return service_id, None
        service_id = next(iter(self.slots))
        return service_id, self.slots.pop(service_id)

    def service_changed(self, change: RowChange[Service]) -> None:
        before, after = change.before, change.after
        if before is None or after is None or _service_inputs(before) != _service_inputs(after):
            self.services.add(change.id)
        if after is not None and after.moves:
            self.rebalancing.add(change.id)
        else:
            self.rebalancing.discard(change.id)
        if after is not None and after.member_wait is not None:
            self.awaiting_members.add(change.id)
        else:
            self.awaiting_members.discard(change.id)
        if after is None:
            self.global_services.discard(change.id)
            self.global_jobs.discard(change.id)
        elif after.spec.mode.kind.is_global:
            (self.global_jobs if after.spec.mode.kind.is_job else self.global_services).add(change.id)

    def node_changed(self, change: RowChange[Node]) -> None:
        """Queue the global services, global jobs and rebalancing services that a node change may affect."""
        before, after = change.before, change.after
        if before is not None and after is not None and _node_inputs(before) == _node_inputs(after):
            return
        self.services |= self.global_jobs | self.rebalancing
        if before is not None and (
            before.spec.availability is Availability.PAUSE
            or before.is_down
            or before.is_cordoned
            or before.description.is_outdated
        ):
            # An update may have skipped this node's tasks.
            self.services |= self.global_services
            return
        for service_id in self.global_services:
            self.slots[service_id].add(SlotId(node_id=change.id))

    def task_changed(self, change: RowChange[Task]) -> None:
        before, after = change.before, change.after
        task = after if after is not None else before
        assert task is not None, "a change has a row before or after"
        service_id = task.service_id
        awaited = service_id in self.updating or (
            service_id in self.waiting and task.slot_id in self.waiting[service_id]
        )
        is_late_result = after is not None and bool(after.desired_reason) and after.state is TaskState.COMPLETE
        has_left = _vacates_slot(before, after)
        needs_task = has_left or task.may_need_successor
        if awaited or service_id in self.awaiting_members or needs_task or is_late_result:
            self.slots[service_id].add(task.slot_id)
        elif service_id in self.judging:
            self.slots.setdefault(service_id, set())
        if after is not None and (after.half_initialized or (has_left and not after.desired_reason)):
            self.suspects.add(service_id)
            self.slots.setdefault(service_id, set())

    def task_on_changed_node(self, task: Task) -> None:
        if task.state <= TaskState.RUNNING:
            self.slots[task.service_id].add(task.slot_id)

    def queue_slots_awaiting_data(self) -> None:
        while self.awaiting_data:
            service_id, slot = self.awaiting_data.pop()
            self.slots[service_id].add(slot)

    def set_waiting(self, key: SlotKey, waits: bool, wake_at: float | None) -> None:
        """Record whether to follow a slot's task changes, and the wall-clock time at which to recheck the slot."""
        service_id, slot = key
        if waits:
            self.waiting[service_id].add(slot)
        elif service_id in self.waiting:
            self.waiting[service_id].discard(slot)
        self.timers.set(key, wake_at)

    def forget(self, service_id: str) -> None:
        """Drop the state kept for a removed service."""
        self.waiting.pop(service_id, None)
        self.updating.discard(service_id)
        self.judging.discard(service_id)
        self.suspects.discard(service_id)
        self.timers.set((service_id, WHOLE_SERVICE), None)
        self.timers.set((service_id, VERDICT), None)

    def queue_expired(self, now: float) -> None:
        """Queue the work whose timers have expired at wall-clock time `now`."""
        for service_id, slot in self.timers.pop_expired(now):
            slots = self.slots[service_id]
            if slot not in (WHOLE_SERVICE, VERDICT):
                slots.add(slot)


def _vacates_slot(before: Task | None, after: Task | None) -> bool:
    """Return whether a task has just ceased to be meant to run, without being marked for removal."""
    return (
        before is not None
        and after is not None
        and not after.is_wanted
        and before.is_wanted
        and after.desired_state is not TaskState.REMOVE
    )


def _service_inputs(service: Service) -> object:
    """Return the fields of a service whose change requires reconciling it."""
    rollout = (service.release, service.release_request, service.analysis, service.hook_state)
    slots = (service.member_wait, service.member_override, service.stale_tasks)
    return service.spec, service.updated_at, service.runs, service.desired_replicas, rollout, slots


def _node_inputs(node: Node) -> object:
    """Return the fields of a node that determine whether tasks belong on it."""
    cordon = (node.maintenance_step, node.is_off_mesh)
    return node.is_down, node.spec, node.addr, node.description, node.former_hostnames, cordon


def affects_tasks(before: Node | None, after: Node | None) -> bool:
    """Return whether a node change requires re-evaluating the tasks on that node."""
    if before is None:
        return False
    if after is None:
        return True
    liveness_changed = node_absence(before) != node_absence(after)
    cordon_changed = before.is_cordoned is not after.is_cordoned
    faults_changed = before.description.program_faults != after.description.program_faults
    availability_changed = before.spec.availability is not after.spec.availability
    return liveness_changed or cordon_changed or faults_changed or availability_changed


def may_accept_tasks(before: Node | None, after: Node | None) -> bool:
    """Return whether a node change may allow that node to take over tasks from nodes that are down."""
    if after is None or not after.is_ready:
        return False
    return before is None or before.is_restarting or _node_inputs(before) != _node_inputs(after)


class ReconcileTimers:
    """One wall-clock timer per key; setting a key again replaces its timer."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, SlotKey]] = []
        self._at: dict[SlotKey, float] = {}

    def set(self, key: SlotKey, at: float | None) -> None:
        """Set the timer of `key` to `at`, or cancel it if `at` is None or infinite."""
        if at is None or at == math.inf:
            self._at.pop(key, None)
        elif self._at.get(key) != at:
            self._at[key] = at
            heapq.heappush(self._heap, (at, key))

    def next_deadline(self) -> float | None:
        """Return the earliest time, if any."""
        while self._heap and self._at.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def pop_expired(self, now: float) -> list[SlotKey]:
        """Remove and return the keys whose timers have expired."""
        keys = []
        while (at := self.next_deadline()) is not None and at <= now:
            _, key = heapq.heappop(self._heap)
            del self._at[key]
            keys.append(key)
        return keys
