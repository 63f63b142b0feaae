"""Delivery of tunnel requests to nodes. Only the leader has node sessions, so other managers ask the leader."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

import grpc.aio

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import tunnels_pb2_grpc
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.api.forwarding import LeaderForwarder
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.store.store import Store

_TASK_ACCESS: Final = "/swarmpy.api.v1.TaskAccess/"


class NodeSession(Protocol):
    """The part of a node's session with the leader that carries tunnel requests."""

    supports_tunnels: bool

    async def request_tunnel(self, request: pb.TunnelRequest) -> pb.TunnelResult | None:
        """Return the node's result, or None if the session ends first."""


class TunnelBroker(tunnels_pb2_grpc.TunnelBrokerServicer):
    """Asks nodes, through the leader, to open a tunnel connection to a manager.

    `get_session` takes a node's id, and returns the node's session with this manager, or None.
    """

    def __init__(
        self, store: Store, get_session: Callable[[str], NodeSession | None], forwarder: LeaderForwarder
    ) -> None:
        self._store = store
        self._get_session = get_session
        self._forwarder = forwarder

    async def request(self, request: pb.TunnelRequest, timeout_s: float) -> pb.TunnelResult:
        """Ask a node to connect to a tunnel and return its result, retrying while the node or the leader reconnects."""

        async def call_leader(channel: grpc.aio.Channel, remaining_s: float) -> pb.TunnelResult:
            stub = tunnels_pb2_grpc.TunnelBrokerStub(channel)
            result: pb.TunnelResult = await stub.RequestTunnel(request, timeout=remaining_s)
            return result

        return await self._forwarder.call(lambda: self._send(request), call_leader, limit_s=timeout_s)

    async def RequestTunnel(self, request: pb.TunnelRequest, context: Any) -> pb.TunnelResult:  # noqa: N802  # gRPC's name
        if not self._forwarder.consensus.is_leader:
            raise self._forwarder.not_leader_error()
        return await self._send(request)

    async def _send(self, request: pb.TunnelRequest) -> pb.TunnelResult:
        node = find_node(self._store.view(), request.node_id)
        session = self._get_session(node.id)
        if session is None and node.is_down:
            message = f"node {node.name} is down: start it, or check its connection to the managers"
            raise SwarmError(Code.UNAVAILABLE, message, retryable=False)
        # An outdated node still gets tunnels if it supports them, since it is upgraded through one.
        is_unsupported = session is not None and not session.supports_tunnels
        if node.outdated_message and (is_unsupported or request.method.startswith(_TASK_ACCESS)):
            raise precondition(node.outdated_message)
        result = None if session is None else await session.request_tunnel(request)
        if result is None:
            message = f"node {node.name} is not connected to the leader: it may be restarting or down; try again"
            raise SwarmError(Code.UNAVAILABLE, message)
        return result
