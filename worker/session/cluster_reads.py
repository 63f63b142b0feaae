"""Proxy that forwards read-only cluster RPCs to the managers, for clients of this node's Docker socket."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc
import grpc.aio

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.reasons import Reason
from swarmpy.rpc.policy import PACKAGE, Nodes, policy_of
from swarmpy.rpc.status import to_error


class ClusterReadProxy(grpc.GenericRpcHandler):
    """Generic gRPC handler that forwards read-only control RPCs as raw bytes and rejects the others."""

    def __init__(self, channel: Callable[[], grpc.aio.Channel | None]) -> None:
        """`channel` returns the channel to the leader, or None while disconnected."""
        self._channel = channel

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any] | None:
        """Return a handler for a control RPC, or None for other services."""
        method = details.method
        if not method.startswith(f"{PACKAGE}Control/"):
            return None

        async def call(request: bytes, context: Any) -> bytes:
            if policy_of(method).nodes is not Nodes.READERS:
                raise precondition("This node is not a swarm manager: run this on a manager", Reason.NOT_A_MANAGER)
            channel: Any = self._channel()
            if channel is None:
                raise SwarmError(Code.UNAVAILABLE, "this node is not connected to any swarm manager; try again")
            try:
                response: bytes = await channel.unary_unary(method)(request, timeout=context.time_remaining())
            except grpc.RpcError as error:
                raise to_error(error) from error
            return response

        return grpc.unary_unary_rpc_method_handler(call)
