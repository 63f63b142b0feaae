"""The resumable stream of store changes."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.client.results import Change, Changes, ObjectKind
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import Network
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.secret import Secret
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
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
    if service_id:  # a wait for a service would last until its timeout, since old managers store no verdict
        await call.require_current_managers()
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


def to_events(response: events_pb2.ListEventsResponse) -> tuple[list[NodeEvent], int]:
    """Return a response's events and its store revision."""
    events = [
        NodeEvent(event.kind, event.action, event.id, event.at, dict(event.attributes)) for event in response.events
    ]
    return events, response.revision
