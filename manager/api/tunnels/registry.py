"""The open tunnels of one manager, and the gRPC service that nodes connect to them with."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from swarmpy.api.v1 import tunnels_pb2 as pb
from swarmpy.api.v1 import tunnels_pb2_grpc
from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.rpc.tunnel import TUNNEL_KEY
from swarmpy.security.names import CertificateSubject
from swarmpy.util.aio.cancellation import race
from swarmpy.util.ids import RandomBytes, new_id

MAX_TUNNELS: Final = 256


@dataclass(eq=False)
class Tunnel:
    """The link between a client's call and a node's two streams.

    Each queue holds one message, so a reader that stalls stops the writer at the other end.

    Attributes:
        requests: the client's serialized requests, then None.
        claimed: the methods that the node has called for this tunnel.
        closed: the client's call has ended.
        disconnected: the node's response stream has ended.
    """

    id: str
    node_id: str
    requests: asyncio.Queue[bytes | None] = field(default_factory=lambda: asyncio.Queue(1))
    responses: asyncio.Queue[pb.TunnelResponse] = field(default_factory=lambda: asyncio.Queue(1))
    claimed: set[str] = field(default_factory=set)
    closed: asyncio.Event = field(default_factory=asyncio.Event)
    disconnected: asyncio.Event = field(default_factory=asyncio.Event)


class TunnelRegistry:
    """The tunnels that are open or waiting for their node, by id."""

    def __init__(self, random_bytes: RandomBytes, max_tunnels: int = MAX_TUNNELS) -> None:
        self._random_bytes = random_bytes
        self._max_tunnels = max_tunnels
        self._tunnels: dict[str, Tunnel] = {}

    def __len__(self) -> int:
        return len(self._tunnels)

    @contextmanager
    def open(self, node_id: str) -> Iterator[Tunnel]:
        """Register a tunnel to a node for the duration of the block. Raises RESOURCE_EXHAUSTED at the limit."""
        if len(self._tunnels) >= self._max_tunnels:
            raise SwarmError(
                Code.RESOURCE_EXHAUSTED,
                f"this manager already has {self._max_tunnels} calls to nodes open: close some exec sessions or "
                "forwarded connections, or use another manager",
            )
        tunnel = Tunnel(new_id(self._random_bytes), node_id)
        self._tunnels[tunnel.id] = tunnel
        try:
            yield tunnel
        finally:
            del self._tunnels[tunnel.id]
            tunnel.closed.set()

    def claim(self, tunnel_id: str, node_id: str, method: str) -> Tunnel:
        """Return the tunnel that a node is connecting to.

        Raises NOT_FOUND if the tunnel is unknown, is meant for another node, or `method` was already called for it.
        """
        tunnel = self._tunnels.get(tunnel_id)
        if tunnel is None or tunnel.node_id != node_id or method in tunnel.claimed:
            raise not_found("no such tunnel is waiting for this node")
        tunnel.claimed.add(method)
        return tunnel


class TunnelsServicer(tunnels_pb2_grpc.TunnelsServicer):
    """Serves the nodes' ends of tunnels. `peer` identifies the caller by its certificate."""

    def __init__(self, registry: TunnelRegistry, peer: Callable[[Any], CertificateSubject]) -> None:
        self._registry = registry
        self._peer = peer

    async def SendResponses(self, responses: AsyncIterator[pb.TunnelResponse], context: Any) -> None:  # type: ignore[override]  # noqa: N802  # gRPC's name; a coroutine handler
        tunnel = self._claim(context, "SendResponses")

        async def receive() -> None:
            async for response in responses:
                await tunnel.responses.put(response)

        try:
            await context.write(pb.TunnelAccepted())
            await race(tunnel.closed.wait(), receive())
        finally:
            tunnel.disconnected.set()

    async def ReceiveRequests(self, request: pb.ReceiveRequestsRequest, context: Any) -> None:  # type: ignore[override]  # noqa: N802  # gRPC's name; a coroutine handler
        tunnel = self._claim(context, "ReceiveRequests")

        async def send() -> None:
            while (data := await tunnel.requests.get()) is not None:
                await context.write(pb.TunnelMessage(data=data))

        await context.send_initial_metadata(())
        await race(tunnel.closed.wait(), send())
        if tunnel.closed.is_set():  # a normal end would make an interrupted upload look complete
            raise SwarmError(Code.UNAVAILABLE, "the tunnel was closed")

    def _claim(self, context: Any, method: str) -> Tunnel:
        tunnel_id = dict(context.invocation_metadata()).get(TUNNEL_KEY, "")
        return self._registry.claim(tunnel_id, self._peer(context).node_id, method)
