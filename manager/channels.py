"""Cache of gRPC channels to other managers: one per address, opened on first use."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

import grpc.aio

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import control_pb2_grpc, node_pb2, node_pb2_grpc
from swarmpy.rpc.dial import manager_channel
from swarmpy.rpc.status import to_error
from swarmpy.security.identity import Identity

MAX_CHANNELS: Final = 16


class ChannelCache:
    """LRU cache of up to `MAX_CHANNELS` channels. Evicted channels stay open until the `closing` block ends."""

    def __init__(self, identity: Callable[[], Identity]) -> None:
        self._identity = identity
        self._cached_identity = identity()
        self._channels: OrderedDict[str, grpc.aio.Channel] = OrderedDict()
        self._stack = AsyncExitStack()

    @asynccontextmanager
    async def closing(self) -> AsyncIterator[None]:
        """Close all connections at the end of the block."""
        async with self._stack:
            yield

    def get(self, address: str) -> grpc.aio.Channel:
        """Return the connection to the manager at `address` (host:port)."""
        identity = self._identity()
        if identity is not self._cached_identity:
            self._channels.clear()  # the cached channels would reconnect with the old certificate, which expires soon
            self._cached_identity = identity
        channel = self._channels.get(address)
        if channel is None:
            channel = self._channels[address] = manager_channel(identity, address)
            self._stack.push_async_callback(channel.close)
        self._channels.move_to_end(address)
        if len(self._channels) > MAX_CHANNELS:
            self._channels.popitem(last=False)
        return channel

    async def get_raft_status(self, address: str, timeout_s: float) -> pb.GetConsensusResponse:
        """Query the manager at `address` for its Raft status."""
        stub = control_pb2_grpc.ControlStub(self.get(address))
        try:
            response: pb.GetConsensusResponse = await stub.GetConsensus(pb.GetConsensusRequest(), timeout=timeout_s)
        except grpc.RpcError as error:
            raise to_error(error) from error
        return response

    async def get_health(self, address: str, timeout_s: float) -> node_pb2.HealthResponse:
        """Query the manager at `address` for its health."""
        stub = node_pb2_grpc.HealthStub(self.get(address))
        try:
            response: node_pb2.HealthResponse = await stub.Check(node_pb2.HealthRequest(), timeout=timeout_s)
        except grpc.RpcError as error:
            raise to_error(error) from error
        return response
