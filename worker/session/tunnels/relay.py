"""The node's end of one tunnel: connects to the manager and passes its call to the node's API."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterable, AsyncIterator, Callable
from functools import partial
from typing import Any, Final

import grpc
import grpc.aio

from swarmpy.api.v1 import containers_pb2, dispatcher_pb2, tunnels_pb2_grpc
from swarmpy.api.v1 import tunnels_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.rpc.handler_table import HandlerTable
from swarmpy.rpc.status import RELAY_KEY, to_error
from swarmpy.rpc.tunnel import TUNNEL_KEY, to_result
from swarmpy.util.aio.cancellation import race
from swarmpy.worker.session.tunnels import policy

CONNECT_TIMEOUT_S: Final = 6.0
"""Shorter than the manager's own timeout, so that the manager receives this node's error with the cause."""


async def serve_tunnel(
    request: dispatcher_pb2.TunnelRequest,
    dial: Callable[[str], grpc.aio.Channel],
    api: HandlerTable,
    on_connected: Callable[[], None],
    follower: str = "",
) -> None:
    """Serve a tunnel until the manager closes it or the connection is lost.

    Args:
        dial: returns a new channel to a manager. The channel is separate from the session's, so bulk data cannot delay
            heartbeats.
        follower: the manager that is to relay the tunnel, if the node cannot reach the one that requested it.

    Raises:
        SwarmError: the method is not allowed, or the manager cannot be reached. `on_connected` was not called.
    """
    policy.check_method(request.method)
    metadata = [(TUNNEL_KEY, request.id), *([(RELAY_KEY, request.manager_addr)] if follower else [])]
    # Closing the channel cancels its calls.
    async with dial(follower or request.manager_addr) as manager:
        stub: Any = tunnels_pb2_grpc.TunnelsStub(manager)
        responses = stub.SendResponses(metadata=metadata)
        await _wait_until_accepted(responses, request.manager_addr)
        on_connected()
        requests = stub.ReceiveRequests(pb.ReceiveRequestsRequest(), metadata=metadata)
        # If the connection fails, the manager reports that to the client.
        with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
            await race(responses.read(), _replay(request.method, api, requests, responses))


async def _wait_until_accepted(responses: Any, address: str) -> None:
    problem = f"cannot open a connection to the manager at {address}"
    advice = "allow the node to reach that address, or use another manager"
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            await responses.read()
    except TimeoutError as error:
        raise SwarmError(Code.UNAVAILABLE, f"{problem} (no response): {advice}", retryable=False) from error
    except grpc.RpcError as error:
        cause = to_error(error)
        if cause.code is Code.NOT_FOUND:  # the connection works, but the caller has given up
            raise cause from error
        raise SwarmError(Code.UNAVAILABLE, f"{problem} ({cause}): {advice}", retryable=False) from error


async def _replay(method: str, api: HandlerTable, incoming: AsyncIterable[pb.TunnelMessage], outgoing: Any) -> None:
    """Call the node's API for a manager, and send back the responses and the status.

    Runs until cancelled, or until the connection fails. The API handler reaches the tunnel's gRPC streams only through
    queues. Otherwise it would cancel the streams whenever it cancels one of its own reads or writes. It also must not
    be able to catch a denial by the tunnel policy, or a connection failure.
    """
    requests, responses = asyncio.Queue[bytes | None](1), asyncio.Queue[pb.TunnelResponse](1)

    async def call() -> None:
        failure: SwarmError | None = None
        try:
            await race(
                _receive_requests(method, api, incoming, requests),
                api.call(method, _until_none(requests), lambda data: responses.put(pb.TunnelResponse(data=data))),
            )
        except SwarmError as error:
            failure = error
        await responses.put(pb.TunnelResponse(end=to_result(failure)))
        await asyncio.Event().wait()  # disconnecting now would discard what the client has not read yet

    async def send_responses() -> None:
        while True:
            await outgoing.write(await responses.get())

    await race(call(), send_responses())


async def _receive_requests(
    method: str, api: HandlerTable, incoming: AsyncIterable[pb.TunnelMessage], requests: asyncio.Queue[bytes | None]
) -> None:
    """Queue the incoming requests, followed by None. The first request is checked against the tunnel policy.

    The function runs until cancelled, because responses may continue after the last request.
    """
    is_first = True
    async for request in incoming:
        data = request.data
        if is_first:
            data, is_first = await policy.check_first_request(method, data, partial(_get_container, api)), False
        await requests.put(data)
    await requests.put(None)
    await asyncio.Event().wait()


async def _until_none(requests: asyncio.Queue[bytes | None]) -> AsyncIterator[bytes]:
    while (data := await requests.get()) is not None:
        yield data


async def _get_container(api: HandlerTable, ref: str) -> containers_pb2.Container:
    responses = asyncio.Queue[bytes](1)

    async def request() -> AsyncIterator[bytes]:
        yield containers_pb2.GetContainerRequest(ref=ref).SerializeToString()

    await api.call("/swarmpy.api.v1.Containers/Get", request(), responses.put)
    return containers_pb2.ContainerResponse.FromString(responses.get_nowait()).container
