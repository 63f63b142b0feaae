"""The client's end of tunnels: relays calls on the control socket that name a node, without decoding them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, Final

import grpc

from swarmpy.aio.cancellation import race, run_to_completion
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.clock import Clock
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.access.audit.trail import AuditTrail
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.api.tunnels.image_calls import WRITE_BLOB, authorize_blob_write
from swarmpy.manager.api.tunnels.registry import Tunnel, TunnelRegistry
from swarmpy.manager.api.tunnels.task_calls import audit_detail, audit_targets, authorize_task_call
from swarmpy.manager.api.tunnels.volume_calls import STACK_VOLUME_CALLS, authorize_stack_volume_call, volume_targets
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.model.node import Node
from swarmpy.model.states import NodeState
from swarmpy.rpc.policy import PACKAGE, Audit, policy_of
from swarmpy.rpc.status import NODE_KEY
from swarmpy.rpc.tunnel import raise_for_result

OPEN_TIMEOUT_S: Final = 8.0
"""Less than a client's default timeout, so that the client learns the cause."""
ERROR_MARGIN_S: Final = 0.2
"""The time reserved for an error to travel one step back toward the client."""
NODE_CHECK_INTERVAL_S: Final = 1.0
_GREETING_SERVICE: Final = f"{PACKAGE}TaskAccess/"
"""Its clients send their first request only after the node has responded."""


class NodeCallProxy(grpc.GenericRpcHandler):
    """Serves each call that has `NODE_KEY` in its metadata through a new tunnel. The node limits what it allows.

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
        audit: AuditTrail,
    ) -> None:
        self._audit = audit
        self._registry = registry
        self._request = request
        self._store = store
        self._read_barrier = read_barrier
        self._address = address
        self._clock = clock

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any] | None:
        """Return a handler if the call names a node. On the wire, every kind of call is a bidirectional stream."""
        ref = dict(details.invocation_metadata or ()).get(NODE_KEY)
        if not isinstance(ref, bytes):
            return None
        return grpc.stream_stream_rpc_method_handler(partial(self._serve, ref.decode(errors="replace"), details.method))

    async def _serve(self, ref: str, method: str, requests: AsyncIterator[bytes], context: Any) -> None:
        if current_caller().token_id or method == WRITE_BLOB:
            await self._read_barrier()  # the token may have just been revoked, or the task or upload just been created
        node = await self._find_node(ref)
        requests = self._authorized(method, node, requests)
        if not current_caller().is_admin and not method.startswith(_GREETING_SERVICE):
            requests = await _started(requests)  # a refused call does not reach the node
        with self._registry.open(node.id) as tunnel:
            await self._connect(tunnel, node, method, context.time_remaining())
            # If a revocation interrupted this, gRPC would repeat the headers with the status, which is then lost.
            await run_to_completion(context.send_initial_metadata(()))
            await race(
                _relay_responses(tunnel, node, context),
                _relay_requests(tunnel, requests),
                _raise_on_disconnect(tunnel, node),
                self._raise_when_down(node),
            )

    async def _authorized(self, method: str, node: Node, requests: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Yield a call's requests. Unless the caller is an admin, the first must name its own task or stack."""
        caller, first = current_caller(), await anext(requests, None)
        if first is None:
            return
        if method == WRITE_BLOB:
            first = authorize_blob_write(self._store.view(), first, node.id)
        elif not caller.is_admin and method in STACK_VOLUME_CALLS:
            first = authorize_stack_volume_call(method, first)
        elif not caller.is_admin:
            _, first = authorize_task_call(self._store.view(), method, first, node.id)
        if policy_of(method).audit is not Audit.CHANGES:
            targets = [*volume_targets(method, first), *audit_targets(self._store.view(), method, first, node)]
            await self._audit.record_access(caller, targets, audit_detail(method, first))
        yield first
        async for data in requests:
            yield data

    async def _find_node(self, ref: str) -> Node:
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
        """Wait until the node has connected. No request is relayed before that, so a failure has no effect."""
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
            # The retries are done. A client would continue them until its own deadline, which can be hours away.
            raise SwarmError(error.code, error.message, retryable=False) from error
        if not tunnel.claimed:  # otherwise a request repeated after a leader change was refused as a duplicate
            raise_for_result(result, node.name)

    async def _raise_when_down(self, node: Node) -> None:
        """Watch the node's state, since a hung or unplugged node misses its heartbeats long before TCP notices."""
        while True:
            await self._clock.sleep(NODE_CHECK_INTERVAL_S)
            current = self._store.view().get(NODES, node.id)
            if current is None:
                raise _lost_error(node, "it was removed from the swarm")
            # A follower may still have the row from before the node came back.
            if current.state is NodeState.DOWN and current.updated_at != node.updated_at:
                raise _lost_error(node, "it is down")


async def _started(requests: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Wait for the first request, and return an iterator over all of them."""
    first = await anext(requests, None)
    if first is None:
        raise invalid("the call has no request")

    async def replay() -> AsyncIterator[bytes]:
        yield first
        async for data in requests:
            yield data

    return replay()


async def _relay_responses(tunnel: Tunnel, node: Node, context: Any) -> None:
    while not (response := await tunnel.responses.get()).HasField("end"):
        await context.write(response.data)
    raise_for_result(response.end, node.name)


async def _relay_requests(tunnel: Tunnel, requests: AsyncIterator[bytes]) -> None:
    async for data in requests:
        await tunnel.requests.put(data)
    await tunnel.requests.put(None)
    await tunnel.closed.wait()  # the responses continue


async def _raise_on_disconnect(tunnel: Tunnel, node: Node) -> None:
    await tunnel.disconnected.wait()
    raise _lost_error(node, "its worker stopped, or the network failed")


def _lost_error(node: Node, cause: str) -> SwarmError:
    """Return the error for an interrupted call. It is not retryable, because the call may have taken effect."""
    message = f"lost the connection to node {node.name} during the call: {cause}; see `swarmpy node ls`"
    return SwarmError(Code.UNAVAILABLE, message, retryable=False)


def _no_response_error(node: Node) -> SwarmError:
    message = f"node {node.name} did not respond in time: it may be overloaded or down; see `swarmpy node ls`"
    return SwarmError(Code.UNAVAILABLE, message, retryable=False)
