"""The handlers of a gRPC API, which its own process can call without a socket."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Any, cast

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from swarmpy.errors import invalid
from swarmpy.rpc.server import to_swarm_error


@dataclass
class _CallDetails(grpc.HandlerCallDetails):
    method: str
    invocation_metadata: tuple[tuple[str, str | bytes], ...] = ()


@dataclass(frozen=True, slots=True)
class _Context:
    """A minimal stand-in for the gRPC context, with the only members that a handler in the table may use."""

    write: Callable[[Any], Awaitable[None]]

    async def send_initial_metadata(self, metadata: tuple[()]) -> None:
        """Do nothing, since the caller does not wait for headers."""


class HandlerTable(grpc.GenericRpcHandler):
    """A table of gRPC handlers. Servicers are added to it as if it were a server, and it can be called in-process.

    The real server gets the table as its only handler.
    """

    def __init__(self) -> None:
        self._services: list[grpc.GenericRpcHandler] = []

    def as_server(self) -> grpc.aio.Server:
        """Return this table typed as a server, to pass to the generated `add_..._to_server` functions."""
        return cast("grpc.aio.Server", self)

    def add_generic_rpc_handlers(self, services: Iterable[grpc.GenericRpcHandler]) -> None:
        self._services += services

    def add_registered_method_handlers(self, service: str, handlers: object) -> None:
        """Do nothing, since `add_generic_rpc_handlers` receives the same handlers."""

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any] | None:
        return next(filter(None, (service.service(details) for service in self._services)), None)

    async def call(
        self, method: str, requests: AsyncIterator[bytes], respond: Callable[[bytes], Awaitable[None]]
    ) -> None:
        """Run any kind of call, with serialized messages. No interceptor runs, so the caller must have authorized it.

        Raises:
            SwarmError: what a server would have sent as the status.
        """
        try:
            if (handler := self.service(_CallDetails(method))) is None:
                raise NotImplementedError  # the same error as from a servicer that lacks the method
            await _run(handler, requests, respond)
        except Exception as error:  # noqa: BLE001  # an RPC boundary
            raise to_swarm_error(method, error) from None


async def _run(handler: Any, requests: AsyncIterator[bytes], respond: Callable[[bytes], Awaitable[None]]) -> None:
    encode = handler.response_serializer or bytes
    context = _Context(lambda response: respond(encode(response)))
    request: Any = (_decode(handler, data) async for data in requests)
    if not handler.request_streaming and (request := await anext(request, None)) is None:
        raise invalid("the call has no request")
    serve = handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream
    result = serve(request, context)
    if inspect.isasyncgen(result):
        async with contextlib.aclosing(result):
            async for response in result:
                await context.write(response)
    elif handler.response_streaming:
        await result
    else:
        await context.write(await result)


def _decode(handler: Any, data: bytes) -> Any:
    try:
        return (handler.request_deserializer or bytes)(data)
    except DecodeError as error:
        raise invalid(f"the request is malformed: {error}") from error
