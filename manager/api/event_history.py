"""The cluster's events: a bounded history for `events --since`, and the live stream of detailed events.

Events are derived from the store's commits, so every manager has them and none is written to the log.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import Any, Final

import msgspec
import structlog

from swarmpy.api.v1 import events_pb2 as pb
from swarmpy.api.v1 import events_pb2_grpc
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.stacks import owning_stack, stack_of_service
from swarmpy.manager.api.event_buffer import EventBuffer
from swarmpy.manager.api.ready_events import ReadyEventFilter, without_false_ready
from swarmpy.manager.store.commit import Commit, RowChange
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import (
    ALERTS,
    BACKUPS,
    CONFIGS,
    NETWORKS,
    NODES,
    SECRETS,
    SERVICE_VERSIONS,
    SERVICES,
    TASKS,
    UPGRADES,
    VOLUME_TRANSFERS,
)
from swarmpy.manager.store.watch import CompactedError, Watch, next_or_deadline
from swarmpy.model.access.users import Role
from swarmpy.model.reports.detailed_events import (
    alert_events,
    backup_events,
    gap_event,
    node_events,
    overlap_action,
    service_events,
    task_action,
    task_event,
    transfer_events,
    upgrade_events,
)
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.reports.object_events import object_event
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry

# ruff: noqa: N802  # the methods have the names that the proto gives them

MAX_EVENTS: Final = 2048
"""The size of each of the history's buffers."""
MAX_EVENTS_PER_SOURCE: Final = 128
"""The share of a buffer that one object may take. A service's tasks count as one object."""

_DETAILED: Final = (ALERTS, BACKUPS, NODES, SERVICES, TASKS, UPGRADES, VOLUME_TRANSFERS)
"""The tables whose changes cause detailed events."""
_RETRY_S: Final = 0.1
_log = structlog.get_logger()


class EventHistory(events_pb2_grpc.EventHistoryServicer):
    """The latest events since this manager started. They are kept in memory only, as in Docker.

    Args:
        read_barrier: returns once this manager has applied every acknowledged write.
    """

    def __init__(self, store: Store, clock: Clock, read_barrier: Callable[[], Awaitable[None]]) -> None:
        self._store = store
        self._clock = clock
        self._read_barrier = read_barrier
        # Separate buffers, so that neither a large deploy nor many failing tasks displace rarer events.
        self._objects, self._transitions, self._task_problems, self._task_starts = (
            EventBuffer(MAX_EVENTS, MAX_EVENTS_PER_SOURCE) for _ in range(4)
        )
        self._numbers = itertools.count()
        self._recording_since = 0.0
        self._watch: Watch | None = None
        self._returned_at: dict[str, float] = {}  # when each node last came up after being down

    async def run(self) -> None:
        """Record events until cancelled. If it is restarted, the history shows a gap."""
        while True:
            # Replayed log entries are skipped: a removal has no timestamp, so it would be dated to the replay.
            await self._catch_up()
            with self._store.watch(CONFIGS, NETWORKS, SECRETS, *_DETAILED) as watch:
                self._watch, self._recording_since = watch, self._clock.now()
                try:
                    while self._watch is not None:
                        await watch.wait()
                        self._record_pending()
                finally:
                    self._watch = None

    async def ListEvents(self, request: pb.ListEventsRequest, context: Any) -> pb.ListEventsResponse:
        await self._read_barrier()
        self._record_pending()
        buffers = [self._objects]
        if request.detailed:
            buffers += [self._transitions, self._task_problems, self._task_starts]
        merged = heapq.merge(*(buffer.select(_may_see) for buffer in buffers))
        recorded = without_false_ready([event for _, event in merged])
        events = [event for event in recorded if request.since <= event.at <= (request.until or event.at)]
        if request.detailed:
            events = [*self._gaps(buffers, request.since), *events]
        return pb.ListEventsResponse(events=_to_proto(events), revision=self._store.revision)

    async def FollowDetailedEvents(
        self, request: pb.FollowDetailedEventsRequest, context: Any
    ) -> AsyncIterator[pb.ListEventsResponse]:
        since, gaps = request.revision or self._store.revision, list[NodeEvent]()
        ready = ReadyEventFilter()
        while True:
            try:
                with self._store.watch(*_DETAILED, since=since) as watch:
                    yield pb.ListEventsResponse(events=_to_proto(gaps), revision=since)
                    while True:
                        events = []
                        if (commit := await self._next_commit(watch, ready.next_due_at)) is not None:
                            since = commit.revision
                            # Update the history first, since a task's event may depend on when its node came back up.
                            self._record_pending()
                            events = [event for change in _distinct(commit) for event in self._visible_events(change)]
                        if events := [*ready.release(self._clock.now()), *ready.add(events)]:
                            yield pb.ListEventsResponse(events=_to_proto(events), revision=since)
            except CompactedError:
                since, gaps = self._store.revision, [gap_event(self._clock.now(), "the event stream fell behind")]

    async def _next_commit(self, watch: Watch, until: float | None) -> Commit | None:
        """Return the next commit, or None if there is none by the Unix time `until`."""
        if until is None:
            return await watch.next()
        return await next_or_deadline(watch, self._clock, self._clock.monotonic() + until - self._clock.now())

    async def _catch_up(self) -> None:
        await retry(
            self._read_barrier,
            self._clock,
            delay_s=_RETRY_S,
            on_retry=lambda error: _log.debug("event_history_waiting_for_quorum", reason=error.message),
        )

    def _gaps(self, buffers: Iterable[EventBuffer], since: float) -> Iterator[NodeEvent]:
        """Yield a marker event for each reason why the history after `since` may be incomplete."""
        recording_since = self._clock.now() if self._watch is None else self._recording_since
        if since < recording_since:
            yield gap_event(recording_since, "this manager started recording then")
        dropped_at = max(buffer.dropped_at for buffer in buffers)
        if dropped_at and since <= dropped_at:
            yield gap_event(dropped_at, "the history keeps only the latest events of each object")

    def _record_pending(self) -> None:
        try:
            commits = self._watch.drain() if self._watch is not None else []
        except CompactedError as error:
            _log.warning("event_history_gap", reason=error.message)
            self._watch = None
            return
        for commit in commits:
            for change in _distinct(commit):
                self._record(change)

    def _record(self, change: RowChange[Any]) -> None:
        if change.table is TASKS:
            for event in self._detailed_events(change):
                buffer = self._task_starts if event.action == "ready" else self._task_problems
                buffer.add(next(self._numbers), event.attributes["service.id"], event, self._stack_of(change))
            return
        before, after = change.before, change.after
        if change.table is NODES and after is None:
            self._returned_at.pop(change.id, None)
        elif change.table is NODES and before and after and before.is_down and not after.is_down:
            self._returned_at[change.id] = self._time_of(change)
        if change.table not in (ALERTS, BACKUPS, UPGRADES, VOLUME_TRANSFERS) and (
            changed := object_event(after or before, before, self._time_of(change), removed=after is None)
        ):
            self._objects.add(next(self._numbers), change.id, changed, self._stack_of(change))
        for event in self._detailed_events(change):
            self._transitions.add(
                next(self._numbers), event.id if change.table is ALERTS else change.id, event, self._stack_of(change)
            )

    def _stack_of(self, change: RowChange[Any]) -> str | None:
        """Return the changed object's stack: None if all users may see the object, "" if it has no known stack."""
        if change.table in (NODES, UPGRADES):
            return None
        row: Any = change.after or change.before
        if change.table is ALERTS:
            return stack_of_service(self._store.view(), row.issue.object_id) or ""
        return owning_stack(self._store.view(), change.table, row) or ""

    def _visible_events(self, change: RowChange[Any]) -> Iterable[NodeEvent]:
        events = list(self._detailed_events(change))
        return events if events and _may_see(self._stack_of(change)) else ()

    def _detailed_events(self, change: RowChange[Any]) -> Iterable[NodeEvent]:
        before, after = change.before, change.after
        if change.table is UPGRADES and after is not None:
            return upgrade_events(before, after, self._time_of(change))
        if change.table is VOLUME_TRANSFERS and after is not None and not after.is_test:
            return transfer_events(before, after, self._time_of(change))
        if change.table is ALERTS and after is not None:
            return alert_events(before, after)
        if before is None or after is None:
            return ()
        if change.table is BACKUPS:
            return backup_events(before, after, self._time_of(change))
        if change.table is NODES:
            return node_events(before, after, self._time_of(change))
        if change.table is SERVICES:
            return service_events(before, after, self._time_of(change))
        return self._task_events(before, after) if change.table is TASKS else ()

    def _task_events(self, before: Task, after: Task) -> Iterable[NodeEvent]:
        view, action = self._store.view(), task_action(before, after)
        returned_at = self._returned_at.get(after.node_id, 0.0)
        if returned_at > after.created_at and (service := view.get(SERVICES, after.service_id)) is not None:
            slot_tasks = view.find(TASKS, "slot", after.slot_key)
            action = overlap_action(service, before, after, slot_tasks, returned_at) or action
        if action is None:
            return ()
        version, node = view.get(SERVICE_VERSIONS, after.service_version_id), view.get(NODES, after.node_id)
        service_name, node_name = version.name if version else after.service_id, node.name if node else ""
        return (task_event(after, *action, service=service_name, node=node_name, at=self._clock.now()),)

    def _time_of(self, change: RowChange[Any]) -> float:
        # The leader's timestamp, where there is one, is the same on all managers however late they apply the change.
        before, after = change.before, change.after
        if after is not None and after.updated_at and (before is None or after.updated_at != before.updated_at):
            return float(after.updated_at)
        return self._clock.now()


def _distinct(commit: Commit) -> Iterator[RowChange[Any]]:
    """Yield a commit's changes without duplicate alerts.

    An alert has one row for each receiver, but its start or end is yielded only once.
    """
    seen = set()
    for change in commit.changes:
        if change.table is ALERTS and change.after is not None:
            key = (change.after.issue.key, change.before and change.before.is_firing, change.after.is_firing)
            if key in seen:
                continue
            seen.add(key)
        yield change


def _may_see(stack: str | None) -> bool:
    return stack is None or current_caller().may(Role.VIEWER, stack)


def _to_proto(events: Iterable[NodeEvent]) -> list[pb.ClusterEvent]:
    return [pb.ClusterEvent(**msgspec.structs.asdict(event)) for event in events]
