"""A call that outlives its event loop does not disturb the loops that follow."""

from __future__ import annotations

import asyncio
import gc
import io

import pytest

from swarmpy.api.v1 import control_pb2, control_pb2_grpc
from swarmpy.cli.session import Session
from swarmpy.client import BlockingClient
from swarmpy.client.paths import sockets
from swarmpy.rpc.dial import unix_channel
from tests.support.control import FakeCluster
from tests.support.control_server import FakeServer


def run_in_command(state_dir, work):
    return Session(out=io.StringIO(), err=io.StringIO(), environ={}, state_dir=state_dir).run(work)


def run_in_blocking_client(state_dir, work):
    with BlockingClient(state_dir=state_dir) as swarm:
        return swarm.run(work(swarm.client))


@pytest.fixture(params=[run_in_command, run_in_blocking_client])
def run_on_new_loop(request, tmp_path):
    gc.collect()  # a failed future of an earlier test logs when it is collected, which must not happen during this test
    with FakeServer(FakeCluster(), tmp_path):
        yield lambda work: request.param(tmp_path, work)


def test_a_call_that_ends_after_its_loop_was_closed_logs_nothing(run_on_new_loop, tmp_path, caplog):
    async def start_watching(_client):
        channel = unix_channel(sockets(tmp_path).control)  # not the client's, so that the call outlives the loop
        call = control_pb2_grpc.ControlStub(channel).Watch(control_pb2.WatchRequest())
        await call.read()
        return channel, call

    channel, call = run_on_new_loop(start_watching)

    async def cancel_and_list_nodes(client):
        assert call.cancel()
        await channel.close()
        return [node.name for node in await client.nodes.list()]

    assert run_on_new_loop(cancel_and_list_nodes) == ["n1"]
    assert caplog.messages == []


def test_other_errors_in_callbacks_are_logged(run_on_new_loop, caplog):
    closed_loop = asyncio.new_event_loop()
    closed_loop.close()

    async def use_closed_loop(_client):
        asyncio.get_running_loop().call_soon(closed_loop.call_soon_threadsafe, print)
        await asyncio.sleep(0)

    run_on_new_loop(use_closed_loop)
    assert [str(record.exc_info[1]) for record in caplog.records] == ["Event loop is closed"]
