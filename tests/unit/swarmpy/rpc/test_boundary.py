"""Tests of how handler exceptions reach the caller of a real gRPC call."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import control_pb2_grpc
from swarmpy.errors import Code, NotLeaderError, SwarmError
from swarmpy.rpc.dial import COMMON, MAX_MESSAGE_BYTES, unix_channel
from swarmpy.rpc.server import MAX_DETAILS_BYTES, AuthAndErrorInterceptor, Authorize, UnavailableServiceHandler
from swarmpy.rpc.status import connect_failure_reason, to_error


class Failing(control_pb2_grpc.ControlServicer):
    """Raises what it is told, at once or after an answer."""

    def __init__(self, error: Callable[[], Exception]) -> None:
        self._error = error

    async def GetNode(self, request: pb.GetNodeRequest, context: Any) -> pb.GetNodeResponse:  # noqa: N802  # gRPC's
        raise self._error()

    async def ListNodes(self, request: pb.ListNodesRequest, context: Any) -> pb.ListNodesResponse:  # noqa: N802  # gRPC's
        return pb.ListNodesResponse(next_page="x" * (MAX_MESSAGE_BYTES + 1))

    async def Watch(  # noqa: N802  # gRPC's name
        self, request: pb.WatchRequest, context: Any
    ) -> AsyncIterator[pb.WatchResponse]:
        yield pb.WatchResponse(revision=7)
        raise self._error()


@asynccontextmanager
async def serving(
    tmp_path: Path, error: Callable[[], Exception], authorize: Authorize | None = None, outer=()
) -> AsyncIterator[control_pb2_grpc.ControlAsyncStub]:
    server = grpc.aio.server(interceptors=(*outer, AuthAndErrorInterceptor(authorize)), options=COMMON)
    control_pb2_grpc.add_ControlServicer_to_server(Failing(error), server)  # type: ignore[abstract]  # the rest is not served
    server.add_insecure_port(f"unix:{tmp_path}/s")
    await server.start()
    try:
        async with unix_channel(tmp_path / "s") as channel:
            yield control_pb2_grpc.ControlStub(channel)
    finally:
        await server.stop(0)


async def learned(
    tmp_path: Path, error: Callable[[], Exception], authorize: Authorize | None = None
) -> tuple[SwarmError, SwarmError]:
    """Return what the callers of the unary call and of the stream learn."""
    async with serving(tmp_path, error, authorize) as stub:
        with pytest.raises(grpc.RpcError) as unary:
            await stub.GetNode(pb.GetNodeRequest(), timeout=10)
        with pytest.raises(grpc.RpcError) as stream:
            async for answer in stub.Watch(pb.WatchRequest(), timeout=10):
                assert answer.revision == 7
        return to_error(unary.value), to_error(stream.value)


@pytest.mark.parametrize("code", list(Code))
async def test_an_error_crosses_the_wire_unchanged(tmp_path: Path, code: Code) -> None:
    for retryable in (False, True):
        sentence = f"nœud {code.value}: 100 % lost\nsecond line"
        about = "image" if retryable else ""
        for error in await learned(tmp_path, partial(SwarmError, code, sentence, retryable=retryable, about=about)):
            assert (error.code, error.message, error.retryable, error.about) == (code, sentence, retryable, about)


async def test_value_error_becomes_invalid_argument(tmp_path: Path) -> None:
    for error in await learned(tmp_path, lambda: ValueError("7 is not a valid NodeRole")):
        assert error.code is Code.INVALID_ARGUMENT
        assert error.message == "the request is malformed: 7 is not a valid NodeRole"


async def test_unexpected_exception_is_internal_and_leaks_no_details(tmp_path: Path) -> None:
    for error in await learned(tmp_path, lambda: KeyError("secret-key")):
        assert error.code is Code.INTERNAL
        assert "failed with an internal error (KeyError): see the log of the serving node" in error.message
        assert "secret-key" not in error.message
        assert "Traceback" not in error.message


async def test_first_exception_of_a_group_is_reported(tmp_path: Path) -> None:
    def group() -> Exception:
        return ExceptionGroup("", [ExceptionGroup("", [SwarmError(Code.COMPACTED, "start again at 7")])])

    for error in await learned(tmp_path, group):
        assert (error.code, error.message) == (Code.COMPACTED, "start again at 7")


async def test_long_message_is_truncated(tmp_path: Path) -> None:
    for letter in ("x", "ü", "\U0001f600"):
        for error in await learned(tmp_path, partial(SwarmError, Code.INVALID_ARGUMENT, letter * 50_000)):
            assert error.code is Code.INVALID_ARGUMENT
            assert error.message.startswith(letter * 100)
            assert len(error.message.encode()) <= MAX_DETAILS_BYTES + 4


async def test_authorization_precedes_the_handler(tmp_path: Path) -> None:
    asked = []

    def refuse(method: str, context: Any) -> None:
        asked.append(method)
        raise SwarmError(Code.PERMISSION_DENIED, "not you")

    for error in await learned(tmp_path, lambda: AssertionError("it was served"), refuse):
        assert (error.code, error.message) == (Code.PERMISSION_DENIED, "not you")
    assert asked == ["/swarmpy.api.v1.Control/GetNode", "/swarmpy.api.v1.Control/Watch"]


async def test_unimplemented_method_is_not_supported(tmp_path: Path) -> None:
    async with serving(tmp_path, ValueError) as stub:
        with pytest.raises(grpc.RpcError) as raised:
            await stub.GetTask(pb.GetTaskRequest(ref="t"), timeout=10)
        assert to_error(raised.value).code is Code.NOT_SUPPORTED


async def test_grpc_error_details_are_not_shown(tmp_path: Path) -> None:
    async with serving(tmp_path, ValueError) as stub:
        request = pb.GetNodeRequest(ref="x" * (MAX_MESSAGE_BYTES + 1))
        large_answer = pb.ListNodesRequest()
        calls: list[Awaitable[Any]] = [stub.GetNode(request, timeout=60), stub.ListNodes(large_answer, timeout=60)]
        for call in calls:
            with pytest.raises(grpc.RpcError) as raised:
                await call
            error = to_error(raised.value)
            assert (error.code, error.retryable) == (Code.RESOURCE_EXHAUSTED, False)
            assert error.message == "the request or its response is too large: send or request less at a time"
    async with unix_channel(tmp_path / "nobody") as channel:
        with pytest.raises(grpc.RpcError) as raised:
            await control_pb2_grpc.ControlStub(channel).GetNode(pb.GetNodeRequest(), timeout=10)
        assert to_error(raised.value).message == "cannot connect: nothing is listening there"
        assert connect_failure_reason(raised.value) == "nothing is listening there"


async def test_not_leader_error_carries_leader_and_manager_addresses(tmp_path: Path) -> None:
    managers = ("10.0.0.1:2377", "[fd00::2]:2377")
    for told in (NotLeaderError("ask the other", managers[1], managers), NotLeaderError("nobody leads")):
        for error in await learned(tmp_path, partial(_same, told)):
            assert isinstance(error, NotLeaderError)
            assert (error.message, error.leader, error.managers) == (told.message, told.leader, told.managers)


def _same(error: Exception) -> Exception:
    return error


class Tracing(grpc.aio.ServerInterceptor):
    """Wraps a streaming handler as OpenTelemetry's instrumentation does: by iterating over it."""

    async def intercept_service(self, continuation, details):
        handler = await continuation(details)

        async def traced(request, context):
            async for response in handler.unary_stream(request, context):
                yield response

        return grpc.unary_stream_rpc_method_handler(traced, handler.request_deserializer, handler.response_serializer)


async def test_a_stream_works_behind_an_interceptor_that_iterates_over_it(tmp_path):
    async with serving(tmp_path, lambda: SwarmError(Code.COMPACTED, "gone"), outer=(Tracing(),)) as stub:
        call = stub.Watch(pb.WatchRequest(), timeout=10)
        assert (await call.read()).revision == 7
        with pytest.raises(grpc.RpcError) as raised:
            await call.read()
    assert to_error(raised.value).code is Code.COMPACTED


async def test_unavailable_service_gives_its_reason_to_a_caller_that_writes_late(tmp_path: Path) -> None:
    """A tunnel opens the call first, and writes the request when it arrives."""
    server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(),), options=COMMON)
    server.add_generic_rpc_handlers((UnavailableServiceHandler("a.Missing", "it is disabled"),))
    server.add_insecure_port(f"unix:{tmp_path}/s")
    await server.start()
    try:
        async with unix_channel(tmp_path / "s") as channel:
            call = channel.stream_stream("/a.Missing/List")()
            for _ in range(3):  # later calls finish while the first is still open
                with pytest.raises(grpc.RpcError):
                    await channel.unary_unary("/a.Missing/List")(b"")
            await call.write(b"")
            with pytest.raises(grpc.RpcError) as failure:
                await call.read()
    finally:
        await server.stop(0)
    assert to_error(failure.value).message == "it is disabled"
