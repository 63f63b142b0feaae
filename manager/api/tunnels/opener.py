"""The manager's end of tunnels: opens a call on a node, and carries its serialized messages."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final, NoReturn

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.api.tunnels.registry import Tunnel, TunnelRegistry
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import Node
from swarmpy.rpc.tunnel import raise_for_result
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock

OPEN_TIMEOUT_S: Final = 8.0
"""The time limit for opening a tunnel. It is below a client's default timeout, so that the client learns the cause."""
ERROR_MARGIN_S: Final = 0.2
"""The time reserved for an error to travel one step back toward the client."""
NODE_CHECK_INTERVAL_S: Final = 1.0


class TunnelCall:
    """One RPC to a node, for one reader and one writer.

    Run `raise_when_lost` concurrently with reads and writes. Otherwise they may hang if the node is lost.
    """

    def __init__(self, tunnel: Tunnel, node: Node, store: Store, clock: Clock) -> None:
        self._tunnel, self._node, self._store, self._clock = tunnel, node, store, clock
        self._has_ended = False

    async def write(self, request: bytes | None) -> None:
        """Send a request, or None after the last. It is dropped if the call has ended."""
        if not self._has_ended:
            await self._tunnel.requests.put(request)

    async def read(self) -> bytes | None:
        """Return the next response, or None if the call has succeeded. Raises the node's error if it has failed."""
        response = await self._tunnel.responses.get()
        if not response.HasField("end"):
            return response.data
        self._has_ended = True
        if self._tunnel.requests.full():
            self._tunnel.requests.get_nowait()  # unblocks a waiting `write`, since the node no longer reads
        raise_for_result(response.end, self._node.name)
        return None

    async def raise_when_lost(self) -> NoReturn:
        await race(self._tunnel.disconnected.wait(), self._raise_when_down())
        raise _lost_error(self._node, "its worker stopped, or the network failed")

    async def _raise_when_down(self) -> None:
        """Watch the node's state, since a hung or unplugged node misses its heartbeats long before TCP notices."""
        while True:
            await self._clock.sleep(NODE_CHECK_INTERVAL_S)
            current = self._store.view().get(NODES, self._node.id)
            if current is None:
                raise _lost_error(self._node, "it was removed from the swarm")
            # A follower may still have the row from before the node came back.
            if current.is_down and current.updated_at != self._node.updated_at:
                raise _lost_error(self._node, "it is down")


class TunnelOpener:
    """Opens calls on nodes. It does not authorize the calls, but each node restricts which calls it accepts.

    Args:
        request: asks a node to connect to a tunnel, within a timeout in seconds.
        read_barrier: waits until the store is up to date.
        address: this manager's `host:port`, which nodes connect to.
    """

    def __init__(
        self,
        registry: TunnelRegistry,
        request: Callable[[pb.TunnelRequest, float], Awaitable[pb.TunnelResult]],
        store: Store,
        read_barrier: Callable[[], Awaitable[None]],
        address: str,
        clock: Clock,
    ) -> None:
        self._registry = registry
        self._request = request
        self._store = store
        self._read_barrier = read_barrier
        self._address = address
        self._clock = clock

    @asynccontextmanager
    async def open(self, node_id: str, method: str, remaining_s: float | None = None) -> AsyncIterator[TunnelCall]:
        """Open a call on a node, and cancel it when the block ends.

        `remaining_s` is the time to the caller's deadline.
        """
        node = await self.find_node(node_id)
        with self._registry.open(node.id) as tunnel:
            await self._connect(tunnel, node, method, remaining_s)
            yield TunnelCall(tunnel, node, self._store, self._clock)

    async def find_node(self, ref: str) -> Node:
        """Return the node that a call is addressed to.

        An unknown node does not raise NOT_FOUND, which the caller would take to mean that the container or image is
        missing.
        """
        try:
            return find_node(self._store.view(), ref)
        except SwarmError:
            await self._read_barrier()  # the node may have just joined
        try:
            return find_node(self._store.view(), ref)
        except SwarmError as error:
            raise invalid(f"{error.message}; see `swarmpy node ls`") from error

    async def _connect(self, tunnel: Tunnel, node: Node, method: str, remaining_s: float | None) -> None:
        """Wait until the node has connected. No request is relayed earlier, so a failure here has no side effects."""
        timeout_s = OPEN_TIMEOUT_S if remaining_s is None else min(OPEN_TIMEOUT_S, remaining_s - ERROR_MARGIN_S)
        request = pb.TunnelRequest(id=tunnel.id, node_id=node.id, manager_addr=self._address, method=method)
        try:
            async with asyncio.timeout(timeout_s):
                result = await self._request(request, timeout_s - ERROR_MARGIN_S)
        except TimeoutError as error:
            raise _no_response_error(node) from error
        except SwarmError as error:
            if error.code is Code.DEADLINE_EXCEEDED:
                raise _no_response_error(node) from error
            # This manager has already retried. If the error were retryable, the client would keep retrying until its
            # own deadline, which can be hours away.
            raise SwarmError(error.code, error.message, retryable=False) from error
        # If the node has connected to the tunnel, ignore an error in `result`. The error then only means that the
        # request was repeated after a leader change, and that the node refused the duplicate.
        if not tunnel.claimed:
            raise_for_result(result, node.name)


def _lost_error(node: Node, cause: str) -> SwarmError:
    """Return the error for an interrupted call. It is not retryable, because the call may have taken effect."""
    message = f"lost the connection to node {node.name} during the call: {cause}; see `swarmpy node ls`"
    return SwarmError(Code.UNAVAILABLE, message, retryable=False)


def _no_response_error(node: Node) -> SwarmError:
    message = f"node {node.name} did not respond in time: it may be overloaded or down; see `swarmpy node ls`"
    return SwarmError(Code.UNAVAILABLE, message, retryable=False)
