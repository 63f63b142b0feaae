"""The client's end of tunnels: relays calls on the control socket that name a node, without decoding them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, Final

import grpc

from swarmpy.errors import invalid
from swarmpy.manager.access.audit.trail import AuditedCall, AuditTrail
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.tunnels.audited_calls import audit_detail, audit_targets, is_stat, pruned_targets, subject_of
from swarmpy.manager.api.tunnels.image_calls import WRITE_BLOB, authorize_blob_write
from swarmpy.manager.api.tunnels.opener import TunnelCall, TunnelOpener
from swarmpy.manager.api.tunnels.task_calls import authorize_task_call
from swarmpy.manager.api.tunnels.volume_calls import STACK_VOLUME_CALLS, authorize_stack_volume_call
from swarmpy.manager.store.store import Store
from swarmpy.model.access.audit import AuditTarget
from swarmpy.model.cluster.node import Node
from swarmpy.rpc.policy import PACKAGE, Audit, policy_of
from swarmpy.rpc.status import AUTOMATIC_KEY, NODE_KEY
from swarmpy.util.aio.cancellation import race, run_to_completion

_GREETING_SERVICE: Final = f"{PACKAGE}TaskAccess/"
"""The service whose clients send their first request only after the node has responded."""


class NodeCallProxy(grpc.GenericRpcHandler):
    """Serves each call that has `NODE_KEY` in its metadata through a new tunnel. The node restricts the calls.

    Args:
        read_barrier: waits until the store is up to date.
    """

    def __init__(
        self, opener: TunnelOpener, store: Store, read_barrier: Callable[[], Awaitable[None]], audit: AuditTrail
    ) -> None:
        self._opener = opener
        self._store = store
        self._read_barrier = read_barrier
        self._audit = audit

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any] | None:
        """Return a handler if the call names a node. On the wire, every kind of call is a bidirectional stream."""
        metadata = dict(details.invocation_metadata or ())
        if not isinstance(ref := metadata.get(NODE_KEY), bytes):
            return None
        serve = partial(self._serve, ref.decode(errors="replace"), details.method, AUTOMATIC_KEY in metadata)
        return grpc.stream_stream_rpc_method_handler(serve)

    async def _serve(
        self, ref: str, method: str, is_automatic: bool, requests: AsyncIterator[bytes], context: Any
    ) -> None:
        caller = current_caller()
        is_audited = policy_of(method).audit is not Audit.CHANGES and not (is_automatic and not caller.token_id)
        async with AuditedCall(self._audit, caller) as audited:
            await self._relay(ref, method, requests, context, audited if is_audited else None)

    async def _relay(
        self, ref: str, method: str, requests: AsyncIterator[bytes], context: Any, audited: AuditedCall | None
    ) -> None:
        if current_caller().token_id or method == WRITE_BLOB:
            await self._read_barrier()  # the token may have just been revoked, or the task or upload just been created
        node = await self._opener.find_node(ref)
        requests = self._authorized(method, node, requests, audited)
        if not current_caller().is_admin and not method.startswith(_GREETING_SERVICE):
            # Authorize the first request before connecting, so that a denied call never reaches the node.
            requests = await _started(requests)
        async with self._opener.open(node.id, method, context.time_remaining()) as call:
            # Revoking the caller's token cancels this call. If that interrupted the sending of the headers, gRPC would
            # send them again with the final status, and the client would never get the status.
            await run_to_completion(context.send_initial_metadata(()))
            responses = _relay_responses(call, context, method, audited)
            await race(responses, _relay_requests(call, requests), call.raise_when_lost())

    async def _authorized(
        self, method: str, node: Node, requests: AsyncIterator[bytes], audited: AuditedCall | None
    ) -> AsyncIterator[bytes]:
        """Yield a call's requests. For a non-admin, the first request must name a task or stack of that caller."""
        caller, first = current_caller(), await anext(requests, None)
        if first is None:
            return
        if method == WRITE_BLOB:
            first = authorize_blob_write(self._store.view(), first, node.id)
        elif not caller.is_admin and method in STACK_VOLUME_CALLS:
            first = authorize_stack_volume_call(method, first, node)
        elif not caller.is_admin:
            _, first = authorize_task_call(self._store.view(), method, first, node.id)
        if audited is not None and not is_stat(subject := subject_of(method, first)):
            targets = [*audit_targets(self._store.view(), method, subject), AuditTarget("node", node.name)]
            await audited.start(targets, audit_detail(subject))
        yield first
        async for data in requests:
            yield data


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


async def _relay_responses(call: TunnelCall, context: Any, method: str, audited: AuditedCall | None) -> None:
    while (data := await call.read()) is not None:
        if audited is not None:
            audited.removed += pruned_targets(method, data)
        await context.write(data)


async def _relay_requests(call: TunnelCall, requests: AsyncIterator[bytes]) -> None:
    async for data in requests:
        await call.write(data)
    await call.write(None)
    await asyncio.Event().wait()  # do not return, since the responses are still being relayed
