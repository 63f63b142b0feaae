"""The server-side RPC boundary: converts every handler exception to a gRPC status with a message."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import AsyncIterator, Callable
from typing import Any, TypeAlias

import grpc
import grpc.aio
import structlog

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.rpc.status import MAX_DETAILS_BYTES, STATUS, to_metadata
from swarmpy.util.aio.exception_groups import first_exception

log = structlog.get_logger()


Context: TypeAlias = "grpc.aio.ServicerContext[Any, Any]"
Authorize = Callable[[str, Context], None]


class AuthAndErrorInterceptor(grpc.aio.ServerInterceptor):
    """A server interceptor that authorizes each call and converts exceptions to statuses.

    Args:
        authorize: called with `/package.Service/Method`; raises SwarmError if the caller may not call it.
    """

    def __init__(self, authorize: Authorize | None = None) -> None:
        self._authorize = authorize

    async def intercept_service(self, continuation: Any, details: grpc.HandlerCallDetails) -> Any:
        """Return the wrapped handler for `details.method`, or None for an unknown method."""
        handler: grpc.RpcMethodHandler[Any, Any] | None = await continuation(details)
        if handler is None:
            return None
        codec = (handler.request_deserializer, handler.response_serializer)
        if handler.request_streaming and handler.response_streaming:
            wrapped = self._stream(details.method, handler.stream_stream)
            return grpc.stream_stream_rpc_method_handler(wrapped, *codec)
        if handler.response_streaming:
            wrapped = self._stream(details.method, handler.unary_stream)
            return grpc.unary_stream_rpc_method_handler(wrapped, *codec)
        if handler.request_streaming:
            wrapped = self._unary(details.method, handler.stream_unary)
            return grpc.stream_unary_rpc_method_handler(wrapped, *codec)
        return grpc.unary_unary_rpc_method_handler(self._unary(details.method, handler.unary_unary), *codec)

    def _unary(self, method: str, inner: Any) -> Any:
        """Wrap a handler that returns a single response."""

        async def call(request: Any, context: Context) -> Any:
            try:
                if self._authorize is not None:
                    self._authorize(method, context)
                return await inner(request, context)
            except Exception as error:  # noqa: BLE001  # the boundary: everything leaves as a status
                await context.abort(*_to_status(method, error))

        return call

    def _stream(self, method: str, inner: Any) -> Any:
        """Wrap a streaming handler, which is either a generator or a coroutine that writes its responses.

        The wrapper is a generator, because other interceptors, such as OpenTelemetry's, iterate over every streaming
        handler. But it sends responses with `context.write` and never yields. gRPC does not close a suspended generator
        when the call is cancelled, so after a yield the handler's cleanup would wait for garbage collection.
        """

        async def call(request: Any, context: Context) -> AsyncIterator[None]:
            await serve(request, context)
            return
            yield  # type: ignore[unreachable]  # makes this a generator

        async def serve(request: Any, context: Context) -> None:
            try:
                if self._authorize is not None:
                    self._authorize(method, context)
                if not inspect.isasyncgenfunction(inner):
                    await inner(request, context)
                    return
                async with contextlib.aclosing(inner(request, context)) as responses:
                    async for response in responses:
                        await context.write(response)
            except Exception as error:  # noqa: BLE001  # the boundary: everything leaves as a status
                # Avoid `abort`: its exception keeps the call and its connection alive until garbage collection.
                code, message, metadata = _to_status(method, error)
                context.set_code(code)
                context.set_details(message)
                context.set_trailing_metadata(metadata)

        return call


class UnavailableServiceHandler(grpc.GenericRpcHandler):
    """Rejects all calls to `/package.Service/*` without decoding them, so the service's modules
    need not be imported.
    """

    def __init__(self, service: str, reason: str) -> None:
        """Set up the handler for one service.

        Args:
            service: its full name, `package.Service`.
            reason: the error message.
        """
        self._prefix = f"/{service}/"
        self._reason = reason

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any] | None:
        """Return a rejecting handler for any method of the service, unary or streaming."""
        if not details.method.startswith(self._prefix):
            return None
        return grpc.stream_stream_rpc_method_handler(self._reject)

    async def _reject(self, requests: AsyncIterator[bytes], context: Any) -> None:
        # Read the request first: if the call ends before the caller has written it, the caller does not get the status.
        await anext(requests, None)
        raise precondition(self._reason)


@contextlib.asynccontextmanager
async def serving(server: grpc.aio.Server, grace_s: float) -> AsyncIterator[None]:
    """Run a server during the block. On exit, calls in flight get `grace_s` to finish."""
    await server.start()
    try:
        yield
    finally:
        await server.stop(grace_s)


def _to_status(method: str, raised: Exception) -> tuple[grpc.StatusCode, str, Any]:
    """Convert an exception to a status code, message and trailing metadata."""
    error = first_exception(raised)
    if isinstance(error, grpc.aio.AbortError | grpc.aio.BaseError):
        raise error
    translated = to_swarm_error(method, raised)
    error.__traceback__ = None  # break the reference cycle between the error and its frames
    return STATUS[translated.code], truncate_message(translated.message), to_metadata(translated)


def to_swarm_error(method: str, raised: Exception) -> SwarmError:
    """Return the error for the caller of a handler that has raised. An unexpected exception is logged."""
    error = first_exception(raised)
    if isinstance(error, ValueError):
        return SwarmError(Code.INVALID_ARGUMENT, f"the request is malformed: {error}")
    if isinstance(error, SwarmError):
        return error
    if isinstance(error, NotImplementedError):
        message = f"{method} is not implemented on this node: use a node with a newer release"
        return SwarmError(Code.NOT_SUPPORTED, message)
    log.error("rpc_failed", method=method, exc_info=error)
    message = f"{method} failed with an internal error ({type(error).__name__}): see the log of the serving node"
    return SwarmError(Code.INTERNAL, message)


def truncate_message(message: str) -> str:
    """Make a message fit in a status. An oversized or invalid one would reach the client as a different error."""
    data = message.encode(errors="backslashreplace")  # it may quote a file name that is not UTF-8
    return data[:MAX_DETAILS_BYTES].decode(errors="ignore") + (" ..." if len(data) > MAX_DETAILS_BYTES else "")


async def relay_requests(requests: AsyncIterator[bytes], call: Any) -> None:
    """Forward the request stream and close it, then wait until cancelled.

    This must not return, because the responses and the final status are still being relayed.
    """
    with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):  # the call has ended; its responses say why
        async for request in requests:
            await call.write(request)
        await call.done_writing()
    await asyncio.Event().wait()
