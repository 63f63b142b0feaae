"""Relay of a node's session, heartbeats and tunnels to a leader that the node cannot reach.

Unlike a write, such a call is relayed only if the node asks for that, because a direct call is cheaper. The messages
are passed on undecoded, and the leader identifies the caller in the same way as for a forwarded write.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any

import grpc
import grpc.aio

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.forwarding import CALLER_KEY, FORWARDED_KEY, LeaderForwarder
from swarmpy.rpc.policy import Runs, policy_of
from swarmpy.rpc.server import relay_requests
from swarmpy.rpc.status import ANY_LEADER, RELAY_KEY, to_error
from swarmpy.rpc.tunnel import TUNNEL_KEY
from swarmpy.util.aio.cancellation import race


class NodeRelayInterceptor(grpc.aio.ServerInterceptor):
    """A gRPC interceptor that relays a node's call to the leader if the node asks for that in the call's metadata.

    Only methods marked `Runs.HERE_OR_RELAYED` can be relayed. All other calls run on this manager.

    Args:
        node_id: this manager's node id, sent to the leader.
        caller: returns the calling node, given the RPC context.
    """

    def __init__(self, forwarder: LeaderForwarder, node_id: str, caller: Callable[[Any], str]) -> None:
        self._forwarder, self._node_id, self._caller = forwarder, node_id, caller

    async def intercept_service(self, continuation: Any, details: grpc.HandlerCallDetails) -> Any:
        if policy_of(details.method).runs is Runs.HERE_OR_RELAYED:
            metadata = dict(details.invocation_metadata or ())
            if leader := self._requested_leader(metadata):
                tunnel = [(TUNNEL_KEY, metadata[TUNNEL_KEY])] if TUNNEL_KEY in metadata else []
                return grpc.stream_stream_rpc_method_handler(partial(self._relay, details.method, leader, tunnel))
        return await continuation(details)

    def _requested_leader(self, metadata: dict[str, Any]) -> str:
        """Return the leader's address if a call is to be relayed to it, or else an empty string."""
        consensus = self._forwarder.consensus
        if RELAY_KEY not in metadata or FORWARDED_KEY in metadata or consensus.is_leader:
            return ""
        leader = consensus.leader_addr
        return leader if metadata[RELAY_KEY] in (leader, ANY_LEADER) else ""

    async def _relay(
        self, method: str, leader: str, tunnel: list[tuple[str, Any]], requests: AsyncIterator[bytes], context: Any
    ) -> None:
        metadata = ((FORWARDED_KEY, self._node_id), (CALLER_KEY, self._caller(context)), *tunnel)
        call: Any = self._forwarder.channel(leader).stream_stream(method)(metadata=metadata)
        is_deposed = asyncio.Event()

        def check_leader() -> None:
            # End a relayed session when the leader changes, since the old leader may never end it. An open tunnel does
            # not depend on the leader, so it continues.
            if not tunnel and self._forwarder.consensus.leader_addr != leader:
                is_deposed.set()

        try:
            with self._forwarder.consensus.on_leader_change(check_leader):
                await race(_pass_responses(call, context), relay_requests(requests, call), is_deposed.wait())
        except grpc.RpcError as error:
            raise to_error(error) from error
        finally:
            call.cancel()
        if is_deposed.is_set():
            raise SwarmError(Code.UNAVAILABLE, "the leader changed during the call: try again")


async def _pass_responses(call: Any, context: Any) -> None:
    while (response := await call.read()) is not grpc.aio.EOF:
        await context.write(response)
