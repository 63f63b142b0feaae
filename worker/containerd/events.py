"""Subscription to containerd's event stream."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import grpc.aio
from google.protobuf.any_pb2 import Any

from swarmpy.errors import Code, SwarmError
from swarmpy.util.aio.exception_groups import first_exception
from swarmpy.worker.containerd.api import events_pb2 as pb
from swarmpy.worker.containerd.api import task_events_pb2 as task
from swarmpy.worker.containerd.api.events_pb2_grpc import EventsStub
from swarmpy.worker.containerd.transport import UNARY_TIMEOUT_S, Transport, to_unix_time, translate_errors
from swarmpy.worker.containerd.types import Event, OtherEvent, TaskDelete, TaskExit, TaskOOM, TaskStart

_MARKER_TOPIC: Final = "/swarmpy/subscribed"
_MARKER_INTERVAL_S: Final = 0.05
_OPERATION: Final = "subscribe to containerd events"

_Stream = grpc.aio.UnaryStreamCall[pb.SubscribeRequest, pb.Envelope]


class Events:
    """The events of one namespace."""

    def __init__(self, transport: Transport, namespace: str) -> None:
        self._transport = transport
        self._stub = EventsStub(transport.channel)
        self._namespace = namespace

    @asynccontextmanager
    async def subscribe(self, *filters: str) -> AsyncIterator[AsyncIterator[Event]]:
        """Subscribe to the events that match any of the filters, or to all if there are no filters.

        The subscription is active once the block is entered, so a caller that then lists the current state misses
        nothing. containerd does not confirm subscriptions, so a marker event is published repeatedly until it is
        received.

        Args:
            filters: such as `topic~="/tasks/"`.

        Raises:
            SwarmError: UNAVAILABLE if containerd goes down, on entry or from the iterator.
        """
        namespace_filter = f"namespace=={self._namespace}"
        scoped_filters = (
            [f"{namespace_filter},{condition}" for condition in (*filters, f'topic=="{_MARKER_TOPIC}"')]
            if filters
            else [namespace_filter]
        )
        call: _Stream = self._stub.Subscribe(
            pb.SubscribeRequest(filters=scoped_filters), metadata=self._transport.metadata
        )
        try:
            early = await self._wait_until_subscribed(call)
            yield self._iter_events(call, early)
        finally:
            call.cancel()

    async def _wait_until_subscribed(self, call: _Stream) -> list[pb.Envelope]:
        """Wait until the subscription is active. Return the events received before our marker event."""
        token = uuid.uuid4().bytes
        try:
            async with asyncio.timeout(UNARY_TIMEOUT_S), asyncio.TaskGroup() as group:
                publisher = group.create_task(self._publish_markers(token))
                early = await _read_until(call, token)
                publisher.cancel()
        except TimeoutError as error:
            raise SwarmError(
                Code.DEADLINE_EXCEEDED, f"cannot {_OPERATION}: timed out waiting for the first event"
            ) from error
        except ExceptionGroup as failures:
            raise first_exception(failures) from failures
        return early

    async def _publish_markers(self, token: bytes) -> None:
        request = pb.PublishRequest(topic=_MARKER_TOPIC, event=Any(type_url="swarmpy/subscribed", value=token))
        while True:
            await self._transport.call(self._stub.Publish, request, _OPERATION)
            await asyncio.sleep(_MARKER_INTERVAL_S)

    async def _iter_events(self, call: _Stream, early: list[pb.Envelope]) -> AsyncIterator[Event]:
        for envelope in early:
            yield decode_event(envelope)
        while True:
            envelope = await _read(call)
            if envelope.topic != _MARKER_TOPIC:
                yield decode_event(envelope)


async def _read_until(call: _Stream, token: bytes) -> list[pb.Envelope]:
    early = []
    while True:
        envelope = await _read(call)
        if envelope.topic != _MARKER_TOPIC:
            early.append(envelope)
        elif envelope.event.value == token:
            return early


async def _read(call: _Stream) -> pb.Envelope:
    with translate_errors(_OPERATION):
        envelope = await call.read()
    if not isinstance(envelope, pb.Envelope):
        raise SwarmError(Code.UNAVAILABLE, f"cannot {_OPERATION}: containerd closed the stream")
    return envelope


def decode_event(envelope: pb.Envelope) -> Event:
    """Decode one of containerd's event messages into an `Event`."""
    at_s = to_unix_time(envelope.timestamp)
    kind, data = envelope.event.type_url.rpartition("/")[2], envelope.event.value
    match kind:
        case "containerd.events.TaskStart":
            start = task.TaskStart.FromString(data)
            return TaskStart(start.container_id, start.pid, at_s)
        case "containerd.events.TaskExit":
            end = task.TaskExit.FromString(data)
            exec_id = "" if end.id == end.container_id else end.id
            return TaskExit(end.container_id, exec_id, end.pid, end.exit_status, to_unix_time(end.exited_at))
        case "containerd.events.TaskOOM":
            return TaskOOM(task.TaskOOM.FromString(data).container_id, at_s)
        case "containerd.events.TaskDelete":
            deleted = task.TaskDelete.FromString(data)
            exec_id = "" if deleted.id == deleted.container_id else deleted.id
            return TaskDelete(
                deleted.container_id, exec_id, deleted.pid, deleted.exit_status, to_unix_time(deleted.exited_at)
            )
        case _:
            return OtherEvent(envelope.topic, at_s)
