"""Forwarding of users' gRPC calls to the manager, without decoding them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from typing import Any, Final

import grpc
import grpc.aio
from google.protobuf.descriptor import MethodDescriptor

from swarmpy.api.v1 import node_pb2
from swarmpy.client.user_transport import Metadata
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.gateway.connections import Connection, ConnectionTable
from swarmpy.gateway.manager_link import CredentialTransport, ManagerLink
from swarmpy.gateway.methods import forwarded_methods
from swarmpy.rpc.dial import SERVER, Options
from swarmpy.rpc.policy import Users, policy_of
from swarmpy.rpc.server import relay_requests
from swarmpy.rpc.status import NODE_KEY, STALE_KEY, to_error
from swarmpy.rpc.user_port import AUTHORIZATION_KEY, BEARER, MAX_USER_REQUEST_BYTES
from swarmpy.security.user_tokens import TOKEN_SCHEME, parse_user_token
from swarmpy.util.aio.cancellation import race

NODE_INFO: Final = "/swarmpy.api.v1.LocalNode/Info"
FORWARDED_METADATA: Final = (NODE_KEY, STALE_KEY)
MAX_ANONYMOUS_REQUEST_BYTES: Final = 64 * 1024
SERVER_OPTIONS: Final[Options] = tuple(
    {
        **dict(SERVER),
        # These options limit how much a client can make the gateway buffer.
        "grpc.max_receive_message_length": MAX_USER_REQUEST_BYTES,
        "grpc.http2.lookahead_bytes": 1024 * 1024,
        "grpc.max_concurrent_streams": 256,
    }.items()
)


class RpcProxy(grpc.GenericRpcHandler):
    """Serves every method as a bidirectional stream, so that a caller is checked before its request is read."""

    def __init__(self, connections: ConnectionTable, manager: ManagerLink) -> None:
        self._connections = connections
        self._manager = manager
        self._methods = forwarded_methods()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any]:
        return grpc.stream_stream_rpc_method_handler(partial(self._serve, details.method))

    async def _serve(self, method: str, requests: AsyncIterator[bytes], context: Any) -> None:
        connection = self._connections.get(context.peer().removeprefix("unix-abstract:"))
        try:
            if policy_of(method).users is Users.ANYONE:
                await self._serve_anonymous(connection, method, requests, context)
            else:
                await self._serve_user(connection, method, requests, context)
        except grpc.RpcError as error:
            raise to_error(error) from error

    async def _serve_anonymous(
        self, connection: Connection, method: str, requests: AsyncIterator[bytes], context: Any
    ) -> None:
        transport = await self._manager.anonymous(connection)
        request = await _only_request(requests)
        if len(request) > MAX_ANONYMOUS_REQUEST_BYTES:
            raise invalid(f"a login request may have at most {MAX_ANONYMOUS_REQUEST_BYTES} bytes")
        send: Any = transport.channel.unary_unary(method)
        await context.write(await send(request, timeout=context.time_remaining(), metadata=transport.metadata))

    async def _serve_user(
        self, connection: Connection, method: str, requests: AsyncIterator[bytes], context: Any
    ) -> None:
        given = dict(context.invocation_metadata())
        transport = await self._log_in(connection, given.get(AUTHORIZATION_KEY, ""))
        if method == NODE_INFO:
            await context.write((await transport.node_info(node_pb2.InfoRequest())).SerializeToString())
            return
        descriptor = self._methods.get(method)
        if descriptor is None:
            raise SwarmError(Code.PERMISSION_DENIED, f"{method} is not served on the user port: run this on a manager")
        metadata = (*transport.metadata, *((key, given[key]) for key in FORWARDED_METADATA if key in given))
        await _forward(transport.channel, method, descriptor, metadata, requests, context)

    async def _log_in(self, connection: Connection, authorization: str) -> CredentialTransport:
        try:
            token = parse_user_token(authorization.removeprefix(BEARER))
        except SwarmError as error:
            await self._manager.count_failure(connection)
            message = error.message if authorization else "this call needs a token: set SWARMPY_TOKEN"
            raise SwarmError(Code.UNAUTHENTICATED, message) from error
        return await self._manager.log_in(connection, TOKEN_SCHEME + token.text, token.digest)


async def _only_request(requests: AsyncIterator[bytes]) -> bytes:
    request = await anext(requests, None)
    if request is None:
        raise invalid("the call has no request message")
    return request


async def _forward(
    channel: Any,
    method: str,
    descriptor: MethodDescriptor,
    metadata: Metadata,
    requests: AsyncIterator[bytes],
    context: Any,
) -> None:
    options = {"timeout": context.time_remaining(), "metadata": metadata}
    if descriptor.client_streaming:  # on the wire, a client-streaming call looks like a bidirectional one
        call = channel.stream_stream(method)(**options)
        await race(_relay_responses(call, context), relay_requests(requests, call))
    elif descriptor.server_streaming:
        await _relay_responses(channel.unary_stream(method)(await _only_request(requests), **options), context)
    else:
        await context.write(await channel.unary_unary(method)(await _only_request(requests), **options))


async def _relay_responses(call: Any, context: Any) -> None:
    try:
        await call.initial_metadata()
        await context.send_initial_metadata(())
        async for response in call:
            await context.write(response)
    finally:
        call.cancel()
