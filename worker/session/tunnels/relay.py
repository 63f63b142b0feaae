"""The node's end of one tunnel: connects to the manager and replays its call on the node's own socket."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import grpc
import grpc.aio

from swarmpy.aio.cancellation import race
from swarmpy.api.v1 import containers_pb2, containers_pb2_grpc, dispatcher_pb2, tunnels_pb2_grpc
from swarmpy.api.v1 import tunnels_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.rpc.dial import unix_channel
from swarmpy.rpc.status import to_error
from swarmpy.rpc.tunnel import TUNNEL_KEY, to_result
from swarmpy.worker.session.tunnels import policy

CONNECT_TIMEOUT_S: Final = 6.0
"""Less than the manager waits, so that it learns the cause."""


async def serve_tunnel(
    request: dispatcher_pb2.TunnelRequest,
    dial: Callable[[str], grpc.aio.Channel],
    node_socket: Path,
    on_connected: Callable[[], None],
) -> None:
    """Serve a tunnel until the manager closes it or the connection is lost.

    Args:
        dial: returns a new channel to a manager. It is not the session's, so bulk data cannot delay heartbeats.

    Raises:
        SwarmError: the method is not allowed, or the manager cannot be reached. `on_connected` was not called.
    """
    policy.check_method(request.method)
    metadata = ((TUNNEL_KEY, request.id),)
    # Closing the channels cancels their calls.
    async with dial(request.manager_addr) as manager, unix_channel(node_socket) as local:
        stub: Any = tunnels_pb2_grpc.TunnelsStub(manager)
        responses = stub.SendResponses(metadata=metadata)
        await _wait_until_accepted(responses, request.manager_addr)
        on_connected()
        requests = stub.ReceiveRequests(pb.ReceiveRequestsRequest(), metadata=metadata)
        # If the connection fails, the manager reports that to the client.
        with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
            await race(responses.read(), _replay(request.method, local, requests, responses))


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


async def _replay(
    method: str, local: grpc.aio.Channel, requests: AsyncIterable[pb.TunnelMessage], responses: Any
) -> None:
    """Make the call and send its responses and status. Runs until cancelled."""
    call: Any = local.stream_stream(method)()  # on the wire, every kind of call is a bidirectional stream
    failure: SwarmError | None = None
    try:
        await race(_relay_responses(call, responses), _relay_requests(method, local, requests, call))
    except SwarmError as error:
        failure = error
    except grpc.RpcError as error:
        failure = to_error(error)
    finally:
        call.cancel()
    await responses.write(pb.TunnelResponse(end=to_result(failure)))
    await asyncio.Event().wait()  # disconnecting now would discard what the client has not read yet


async def _relay_responses(call: Any, responses: Any) -> None:
    while (data := await call.read()) is not grpc.aio.EOF:
        await responses.write(pb.TunnelResponse(data=data))


async def _relay_requests(
    method: str, local: grpc.aio.Channel, requests: AsyncIterable[pb.TunnelMessage], call: Any
) -> None:
    """Relay the requests, checking the first. Runs until cancelled, since the responses continue."""
    is_first = True
    async for request in requests:
        data = request.data
        if is_first:
            data, is_first = await policy.check_first_request(method, data, partial(_get_container, local)), False
        try:
            await call.write(data)
        except (grpc.RpcError, asyncio.InvalidStateError):
            break  # the call has ended; its reader gets the status
    else:
        await call.done_writing()
    await asyncio.Event().wait()


async def _get_container(local: grpc.aio.Channel, ref: str) -> containers_pb2.Container:
    stub = containers_pb2_grpc.ContainersStub(local)
    response: containers_pb2.ContainerResponse = await stub.Get(containers_pb2.GetContainerRequest(ref=ref))
    return response.container
