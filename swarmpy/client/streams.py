"""Resumable streams of store changes and task logs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.client.log_duplicates import skip_duplicates as skip_duplicates
from swarmpy.client.log_lines import LogBatch, LogLine
from swarmpy.client.results import Change, Changes, ObjectKind
from swarmpy.errors import SwarmError
from swarmpy.model.cluster import Cluster
from swarmpy.model.config import Config
from swarmpy.model.event import NodeEvent
from swarmpy.model.logs.position import LogCursor
from swarmpy.model.network import Network
from swarmpy.model.node import Node
from swarmpy.model.secret import Secret
from swarmpy.model.service import Service
from swarmpy.model.task import Task
from swarmpy.rpc.convert import from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1 import events_pb2
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs


async def watch(
    stub: ControlAsyncStub, call: Caller, *, kinds: Sequence[ObjectKind], since: int, service_id: str
) -> AsyncGenerator[Changes]:
    """Yield store changes indefinitely, resuming from the last revision if the stream breaks.

    Raises:
        SwarmError: COMPACTED if `since` is no longer retained, or the error if no manager responds in time.
    """
    last_revision = since
    while True:
        request = pb.WatchRequest(
            kinds=[pb.ObjectKind.ValueType(kind) for kind in kinds], since=last_revision, service_id=service_id
        )
        progressed = False
        try:
            async with aclosing(call.read(lambda: stub.Watch(request), _to_changes)) as responses:  # noqa: B023 (opened here, before the request changes)
                async for changes in responses:
                    progressed = True
                    last_revision = changes.revision
                    yield changes
        except SwarmError as error:
            if not (error.retryable and progressed):
                raise
        else:
            if not progressed:
                return


async def logs(
    stub: ControlAsyncStub,
    call: Caller,
    ref: str,
    *,
    follow: bool,
    tail: int | None,
    since: float,
    until: float,
) -> AsyncGenerator[LogBatch]:
    """Yield batches of log lines as they arrive. Without `follow`, stop after the last line.

    If the stream breaks, for example during a leader election, it resumes after the last line received.
    """
    request = pb.LogsRequest(ref=ref, follow=follow, since=since, until=until)
    if tail is not None:
        request.tail = tail
    cursors: defaultdict[str, LogCursor] = defaultdict(LogCursor)
    while True:
        progressed = False
        try:
            async with aclosing(call.read(lambda: stub.Logs(request), _to_log_batch)) as batches:
                async for batch in batches:
                    progressed = True
                    lines = tuple(skip_duplicates(batch.lines, cursors))
                    if lines or batch.warnings:
                        yield msgspec.structs.replace(batch, lines=lines)
            return
        except SwarmError as error:
            if not (error.retryable and progressed):
                raise
        for task_id, cursor in cursors.items():
            cursor.prepare_replay()
            request.task_since[task_id] = cursor.since


def _to_changes(response: pb.WatchResponse) -> Changes:
    return Changes(revision=response.revision, changes=tuple(map(_to_change, response.changes)))


def _to_change(message: pb.Change) -> Change:
    kind = message.WhichOneof("object")
    match kind:
        case "cluster":
            return Change(object=from_proto(message.cluster, Cluster), removed=message.removed)
        case "node":
            return Change(object=from_proto(message.node, Node), removed=message.removed)
        case "service":
            return Change(object=from_proto(message.service, Service), removed=message.removed)
        case "config":
            return Change(object=from_proto(message.config, Config), removed=message.removed)
        case "network":
            return Change(object=from_proto(message.network, Network), removed=message.removed)
        case "secret":
            return Change(object=from_proto(message.secret, Secret), removed=message.removed)
        case _:
            return Change(object=from_proto(message.task, Task), removed=message.removed)


def _to_log_batch(response: pb.LogsResponse) -> LogBatch:
    lines = tuple(
        LogLine(
            task_id=line.task_id,
            node_id=line.node_id,
            at=line.at,
            data=line.data,
            stderr=line.stream == pb.LOG_STREAM_STDERR,
            partial=line.partial,
        )
        for line in response.lines
    )
    return LogBatch(lines=lines, warnings=tuple(response.warnings))


def to_events(response: events_pb2.ListEventsResponse) -> tuple[list[NodeEvent], int]:
    """Return a response's events and its store revision."""
    events = [
        NodeEvent(event.kind, event.action, event.id, event.at, dict(event.attributes)) for event in response.events
    ]
    return events, response.revision
