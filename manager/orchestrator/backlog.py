"""The orchestrator's work queue, fed by store changes and filtered to ignore routine task progress."""

from __future__ import annotations

import heapq
from collections import defaultdict
from typing import Final

from swarmpy.manager.store.commit import Change
from swarmpy.model.node import Node
from swarmpy.model.place import Place
from swarmpy.model.service import Service
from swarmpy.model.states import Availability, NodeState, TaskState
from swarmpy.model.task import Task

WHOLE: Final = Place()
"""Sentinel for timers that belong to the service's update rather than to one slot."""

Key = tuple[str, Place]


class Backlog:
    """The services and individual slots that need reconciling, plus timers for later work.

    Every task change is relevant in `waiting` (slots with a handover in progress) and `rolling` (services being
    updated). `spread` holds the global services and `global_jobs` the global jobs. Services in `moving` are being
    rebalanced and are reconciled in full whenever a node changes.
    """

    def __init__(self) -> None:
        self.services: set[str] = set()
        self.places: defaultdict[str, set[Place]] = defaultdict(set)
        self.waiting: defaultdict[str, set[Place]] = defaultdict(set)
        self.rolling: set[str] = set()
        self.spread: set[str] = set()
        self.global_jobs: set[str] = set()
        self.moving: set[str] = set()
        self.timers = Timers()

    def __bool__(self) -> bool:
        return bool(self.services or self.places)

    def take(self) -> tuple[str, set[Place] | None]:
        """Pop the next service, with the slots to reconcile or None for the whole service."""
        if self.services:
            service_id = self.services.pop()
            self.places.pop(service_id, None)
            return service_id, None
        service_id = next(iter(self.places))
        return service_id, self.places.pop(service_id)

    def service_changed(self, change: Change[Service]) -> None:
        before, after = change.before, change.after
        if before is None or after is None or _asks(before) != _asks(after):
            self.services.add(change.id)
        if after is not None and after.moves:
            self.moving.add(change.id)
        else:
            self.moving.discard(change.id)
        if after is None:
            self.spread.discard(change.id)
            self.global_jobs.discard(change.id)
        elif after.spec.mode.kind.is_global:
            (self.global_jobs if after.spec.mode.kind.is_job else self.spread).add(change.id)

    def node_changed(self, change: Change[Node]) -> None:
        """Queue the global services, global jobs and rebalancing services that a node change may affect."""
        before, after = change.before, change.after
        if before is not None and after is not None and _traits(before) == _traits(after):
            return
        self.services |= self.global_jobs | self.moving
        if before is not None and (before.spec.availability is Availability.PAUSE or before.state is NodeState.DOWN):
            # An update may have skipped this node's tasks.
            self.services |= self.spread
            return
        for service_id in self.spread:
            self.places[service_id].add(Place(node_id=change.id))

    def task_changed(self, change: Change[Task]) -> None:
        before, after = change.before, change.after
        task = after if after is not None else before
        assert task is not None, "a change has a row before or after"
        service_id = task.service_id
        awaited = service_id in self.rolling or (service_id in self.waiting and task.place in self.waiting[service_id])
        if awaited or _opens_a_gap(before, after):
            self.places[service_id].add(task.place)

    def task_on_changed_node(self, task: Task) -> None:
        if task.state <= TaskState.RUNNING:
            self.places[task.service_id].add(task.place)

    def wait(self, key: Key, waits: bool, wake_at: float | None) -> None:
        """Record whether to follow a slot's task changes, and the wall-clock time at which to recheck the slot."""
        service_id, place = key
        if waits:
            self.waiting[service_id].add(place)
        elif service_id in self.waiting:
            self.waiting[service_id].discard(place)
        self.timers.set(key, wake_at)

    def forget(self, service_id: str) -> None:
        """Drop the state kept for a removed service."""
        self.waiting.pop(service_id, None)
        self.rolling.discard(service_id)
        self.timers.set((service_id, WHOLE), None)

    def due(self, now: float) -> None:
        """Queue the work whose timers have expired at wall-clock time `now`."""
        for service_id, place in self.timers.due(now):
            places = self.places[service_id]
            if place != WHOLE:
                places.add(place)


def _opens_a_gap(before: Task | None, after: Task | None) -> bool:
    """Return whether a task just stopped being wanted in a slot that is not being removed."""
    return (
        before is not None
        and after is not None
        and before.is_wanted
        and not after.is_wanted
        and after.desired_state is not TaskState.REMOVE
    )


def _asks(service: Service) -> object:
    """Return the fields of a service whose change requires reconciling it."""
    return service.spec, service.updated_at, service.runs


def _traits(node: Node) -> object:
    """Return the fields of a node that determine whether tasks belong on it."""
    return node.state is NodeState.DOWN, node.spec, node.addr, node.description


def matters_to_tasks(before: Node | None, after: Node | None) -> bool:
    """Return whether a node change requires re-evaluating the tasks on that node."""
    if before is None:
        return False
    if after is None:
        return True
    went_or_came = (before.state is NodeState.DOWN) is not (after.state is NodeState.DOWN)
    return went_or_came or before.spec.availability is not after.spec.availability


def may_take_over(before: Node | None, after: Node | None) -> bool:
    """Return whether a node change may allow that node to take over tasks from nodes that are down."""
    if after is None or after.state is not NodeState.READY:
        return False
    return before is None or _traits(before) != _traits(after)


class Timers:
    """One wall-clock timer per key; setting a key again replaces its timer."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, Key]] = []
        self._at: dict[Key, float] = {}

    def set(self, key: Key, at: float | None) -> None:
        """Set the timer of `key` to `at`, or cancel it if `at` is None."""
        if at is None:
            self._at.pop(key, None)
        elif self._at.get(key) != at:
            self._at[key] = at
            heapq.heappush(self._heap, (at, key))

    def next(self) -> float | None:
        """Return the earliest time, if any."""
        while self._heap and self._at.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def due(self, now: float) -> list[Key]:
        """Remove and return the keys whose timers have expired."""
        keys = []
        while (at := self.next()) is not None and at <= now:
            _, key = heapq.heappop(self._heap)
            del self._at[key]
            keys.append(key)
        return keys
