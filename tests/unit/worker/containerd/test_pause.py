"""A pause, beside the processes that start or are killed in the container."""

from __future__ import annotations

import asyncio

import grpc
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.containerd import tasks as tasks_module
from swarmpy.worker.containerd.api import task_pb2, tasks_pb2
from swarmpy.worker.containerd.tasks import Tasks
from tests.support.clock import settle

BUSY = SwarmError(Code.INTERNAL, "cannot pause container c: runc did not terminate successfully: unable to freeze")


class FakeTransport:
    """Records the types of the requests. A start takes until `started` is set, and pauses raise `errors` first."""

    def __init__(self, channel):
        self.channel, self.started, self.requests, self.errors = channel, asyncio.Event(), [], []
        self.status = task_pb2.RUNNING

    async def call(self, method, request, what, deadline_s=None):
        self.requests.append(type(request))
        if isinstance(request, tasks_pb2.StartRequest):
            await self.started.wait()
            return tasks_pb2.StartResponse(pid=7)
        if isinstance(request, tasks_pb2.PauseTaskRequest) and self.errors:
            raise self.errors.pop()
        return tasks_pb2.GetResponse(process=task_pb2.Process(status=self.status))


@pytest.fixture
async def transport(tmp_path):
    async with grpc.aio.insecure_channel(f"unix:{tmp_path}/unused") as channel:
        yield FakeTransport(channel)


async def test_a_pause_waits_for_starts_which_do_not_wait_for_each_other(transport):
    tasks = Tasks(transport)
    async with asyncio.TaskGroup() as group:
        for call in (tasks.start("c", "one"), tasks.start("c", "two"), tasks.pause("c")):
            group.create_task(call)
        await settle()
        assert transport.requests == [tasks_pb2.StartRequest] * 2
        transport.started.set()
    assert transport.requests[-1] is tasks_pb2.PauseTaskRequest


async def test_an_unpaused_block_waits_for_the_resume_and_delays_the_next_pause(transport, monkeypatch):
    monkeypatch.setattr(tasks_module, "_PAUSED_POLL_S", 0.0)
    tasks, transport.status = Tasks(transport), task_pb2.PAUSED
    asyncio.get_running_loop().call_soon(setattr, transport, "status", task_pb2.RUNNING)
    async with asyncio.TaskGroup() as group, tasks.unpaused("c"):
        assert transport.status == task_pb2.RUNNING
        group.create_task(tasks.pause("c"))
        await settle()
        assert tasks_pb2.PauseTaskRequest not in transport.requests
    assert transport.requests[-1] is tasks_pb2.PauseTaskRequest


async def test_a_pause_that_runc_gives_up_is_repeated_a_few_times(transport):
    transport.errors = [BUSY] * 2
    await Tasks(transport).pause("c")
    assert len(transport.requests) == 3
    transport.errors = [BUSY] * 100
    with pytest.raises(SwarmError, match="unable to freeze"):
        await Tasks(transport).pause("c")
