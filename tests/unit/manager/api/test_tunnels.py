"""Tests of tunnels, from the client's call on the manager to the node's API."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import grpc
import grpc.aio
import msgspec
import pytest

from swarmpy.api.v1 import dispatcher_pb2, tunnels_pb2, tunnels_pb2_grpc
from swarmpy.errors import Code, not_found
from swarmpy.manager.api.tunnels.opener import NODE_CHECK_INTERVAL_S
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.states import NodeState
from swarmpy.reasons import Reason
from swarmpy.rpc.dial import WINDOW_BYTES, manager_channel
from swarmpy.rpc.status import NODE_KEY, to_error
from swarmpy.rpc.tunnel import TUNNEL_KEY
from swarmpy.util.aio.cancellation import race
from tests.support.store import put
from tests.support.tunnels import METHOD, tunnel_rig

CHUNK = bytes(256 * 1024)
MAX_IN_FLIGHT_BYTES = 3 * (2 * WINDOW_BYTES)
"""Each of the two connections holds a window, and less than two more in gRPC's buffers and the relays' queues."""


async def error_of(awaitable):
    with pytest.raises(grpc.RpcError) as raised:
        await awaitable
    return to_error(raised.value)


async def round_trip(call):
    await call.write(b"ping")
    assert await call.read() == b"ping"
    return call


async def mark_down(rig, node_id):
    def change(tx):
        tx.update(NODES, msgspec.structs.replace(tx.get(NODES, node_id), state=NodeState.DOWN, updated_at=1.0))

    await rig.store.update(change)


async def until_stalled(other_call, count):
    """Wait until `count()` has stopped growing for 30 round trips of another tunnel, which must not be affected."""
    before = None
    while before != count():
        before = count()
        assert before * len(CHUNK) < MAX_IN_FLIGHT_BYTES
        for _ in range(30):
            await round_trip(other_call)


async def test_messages_and_the_end_of_requests_are_relayed():
    async with tunnel_rig() as rig:
        call = rig.call()
        for data in (b"one", b"", CHUNK):
            await call.write(data)
            assert await call.read() == data
        await call.done_writing()
        assert [await call.read(), await call.read()] == [b"end of requests", grpc.aio.EOF]
        await rig.until_closed()


async def test_error_keeps_its_code_and_reason_and_names_the_node():
    async def fail(requests, context):
        await context.write(b"partial")
        raise not_found("no such file", Reason.FILE_NOT_FOUND)

    async with tunnel_rig() as rig:
        rig.api.handler = fail
        call = rig.call()
        assert await call.read() == b"partial"
        error = await error_of(call.read())
        assert (error.code, error.reason) == (Code.NOT_FOUND, Reason.FILE_NOT_FOUND)
        assert error.message == "node w1: no such file"


async def test_error_may_quote_a_file_name_that_is_not_utf_8():
    async def fail(requests, context):
        raise not_found("no such file: caf\udce9")

    async with tunnel_rig() as rig:
        rig.api.handler = fail
        error = await error_of(rig.call().read())
        assert (error.code, error.message) == (Code.NOT_FOUND, r"node w1: no such file: caf\udce9")


async def test_error_in_the_middle_of_an_upload_ends_it():
    async def refuse(requests, context):
        await anext(requests)
        raise not_found("no such directory")

    async def upload():
        while True:
            yield CHUNK

    async with tunnel_rig() as rig:
        rig.api.handler = refuse
        error = await error_of(rig.call(requests=upload()).read())
        assert error.code is Code.NOT_FOUND or "while data was being sent" in error.message  # grpc/grpc#36066
        await rig.until_closed()


async def test_handler_that_cancels_its_own_write_still_reports_its_error():
    async def give_up(requests, context):
        async def flood():
            while True:
                await context.write(CHUNK)

        await race(flood(), asyncio.sleep(0))
        raise not_found("the program failed")

    async def read_all(call):
        while await call.read() is not grpc.aio.EOF:
            pass

    async with tunnel_rig() as rig:
        rig.api.handler = give_up
        assert (await error_of(read_all(rig.call()))).message == "node w1: the program failed"


async def test_managers_own_writes_do_not_block_after_the_call_has_ended():
    async def write_more_than_fits(call):
        for _ in range(MAX_IN_FLIGHT_BYTES // len(CHUNK)):
            await call.write(CHUNK)

    async with tunnel_rig() as rig:
        rig.api.handler = lambda requests, _: anext(requests)
        async with rig.opener.open("w1", METHOD) as call:
            assert await asyncio.gather(call.read(), write_more_than_fits(call)) == [None, None]
        await rig.until_closed()


async def test_stalled_client_stops_the_node_and_cancelling_frees_everything():
    sent = []

    async def flood(requests, context):
        while True:
            await context.write(CHUNK)
            sent.append(None)

    async with tunnel_rig() as rig:
        other = await round_trip(rig.call())
        rig.api.handler = flood
        call = rig.call()
        await call.read()
        await until_stalled(other, lambda: len(sent))
        call.cancel()
        other.cancel()
        await rig.until_closed()


async def test_stalled_node_stops_the_client_and_cancelling_frees_everything():
    sent = []

    async def ignore(requests, context):
        await context.write(b"started")
        await asyncio.Event().wait()

    async def flood():
        while True:
            yield CHUNK
            sent.append(None)

    async with tunnel_rig() as rig:
        other = await round_trip(rig.call())
        rig.api.handler = ignore
        call = rig.call(requests=flood())
        await call.read()
        await until_stalled(other, lambda: len(sent))
        call.cancel()
        other.cancel()
        await rig.until_closed()


async def test_cancellation_does_not_interrupt_the_headers():
    """gRPC would send them again with the status, and the client would wait forever. A revocation cancels like this."""
    started, sent = asyncio.Event(), asyncio.get_running_loop().create_future()

    async def send_initial_metadata(metadata):
        started.set()
        await sent

    async with tunnel_rig() as rig:
        handler = rig.proxy.service(SimpleNamespace(method=METHOD, invocation_metadata=((NODE_KEY, b"w1"),)))
        context = SimpleNamespace(time_remaining=lambda: None, send_initial_metadata=send_initial_metadata)
        serving = asyncio.ensure_future(handler.stream_stream(None, context))
        await started.wait()
        serving.cancel()
        await round_trip(rig.call())
        assert not sent.cancelled()
        sent.set_result(None)
        with pytest.raises(asyncio.CancelledError):
            await serving


@pytest.mark.parametrize(
    ("limit", "message"),
    [("manager_limit", "this manager already has 2 calls"), ("node_limit", "node w1: 2 calls from managers")],
)
async def test_concurrent_tunnels_are_limited(limit, message):
    async with tunnel_rig(**{limit: 2}) as rig:
        calls = [await round_trip(rig.call()) for _ in range(2)]
        error = await error_of(rig.call().read())
        assert error.code is Code.RESOURCE_EXHAUSTED
        assert error.message.startswith(message)
        for call in calls:
            call.cancel()
        await rig.until_closed()
        await round_trip(rig.call())


async def test_request_that_is_repeated_after_a_leader_change_opens_one_tunnel():
    async with tunnel_rig() as rig:
        rig.session.results_to_lose = 1
        await round_trip(rig.call())
        assert rig.api.active == 1


async def test_unavailable_nodes_are_explained():
    async with tunnel_rig() as rig:
        errors = [await error_of(rig.call("w3").read()), await error_of(rig.call("w2", timeout_s=0.8).read())]
        await mark_down(rig, "w2")
        errors.append(await error_of(rig.call("w2").read()))
        await rig.until_closed()
    assert [(error.code, error.message.partition(":")[0]) for error in errors] == [
        (Code.INVALID_ARGUMENT, "no such node"),
        (Code.UNAVAILABLE, "node w2 is not connected to the leader"),
        (Code.UNAVAILABLE, "node w2 is down"),
    ]
    assert not any(error.retryable for error in errors)


async def test_outdated_node_can_be_upgraded_but_its_tasks_cannot_be_entered():
    upgrade = "/swarmpy.api.v1.NodeReleases/UploadArchive"
    async with tunnel_rig() as rig:
        description = NodeDescription(hostname="w1", engine_version="0.5.0")
        await put(rig.store, NODES, msgspec.structs.replace(rig.store.view().get(NODES, "w1"), description=description))
        await round_trip(rig.call(method=upgrade))
        errors = [await error_of(rig.call().read())]
        rig.session.supports_tunnels = False
        errors.append(await error_of(rig.call(method=upgrade).read()))
    for error in errors:
        assert error.code is Code.FAILED_PRECONDITION
        assert error.message.startswith("node w1 runs release 0.5.0, which is too old")


async def test_node_that_cannot_reach_the_manager_says_so():
    async with tunnel_rig() as rig:
        rig.worker = rig.identity("removed")
        error = await error_of(rig.call().read())
        assert error.message.startswith(f"node w1: cannot open a connection to the manager at {rig.address}")


async def test_stopped_worker_ends_the_call():
    async with tunnel_rig() as rig:
        call = await round_trip(rig.call())
        rig.runner_task.cancel()
        error = await error_of(call.read())
        assert error.message.startswith("lost the connection to node w1 during the call: its worker stopped")
        assert not error.retryable
        await rig.until_closed()


@pytest.mark.parametrize("cause", ["it is down", "it was removed"])
async def test_call_ends_when_its_node_is_down_or_removed(cause):
    async with tunnel_rig() as rig:
        call = await round_trip(rig.call())
        await (mark_down(rig, "w1") if cause == "it is down" else rig.store.update(lambda tx: tx.delete(NODES, "w1")))
        await rig.clock.advance(NODE_CHECK_INTERVAL_S)
        assert cause in (await error_of(call.read())).message
        await rig.until_closed()


async def test_node_refuses_methods_that_are_not_allowed():
    async with tunnel_rig() as rig:
        error = await error_of(rig.call(method="/swarmpy.api.v1.LocalNode/Leave").read())
        assert error.code is Code.PERMISSION_DENIED


async def test_only_the_requested_node_can_accept_a_tunnel_and_only_once():
    async with tunnel_rig() as rig:
        with rig.registry.open("w1") as tunnel:
            metadata = ((TUNNEL_KEY, tunnel.id),)
            async with manager_channel(rig.identity("w2"), rig.address) as channel:
                stub = tunnels_pb2_grpc.TunnelsStub(channel)
                assert (await error_of(stub.SendResponses(metadata=metadata).read())).code is Code.NOT_FOUND
                requests = stub.ReceiveRequests(tunnels_pb2.ReceiveRequestsRequest(), metadata=metadata)
                assert (await error_of(requests.read())).code is Code.NOT_FOUND
            async with manager_channel(rig.worker, rig.address) as channel:
                stub = tunnels_pb2_grpc.TunnelsStub(channel)
                first = stub.SendResponses(metadata=metadata)
                assert await first.read() == tunnels_pb2.TunnelAccepted()
                assert (await error_of(stub.SendResponses(metadata=metadata).read())).code is Code.NOT_FOUND


async def test_worker_cannot_request_a_tunnel():
    async with tunnel_rig() as rig, manager_channel(rig.identity("w2"), rig.address) as channel:
        request = dispatcher_pb2.TunnelRequest(id="t", node_id="w1", manager_addr=rig.address, method=METHOD)
        error = await error_of(tunnels_pb2_grpc.TunnelBrokerStub(channel).RequestTunnel(request))
        assert error.code is Code.PERMISSION_DENIED
