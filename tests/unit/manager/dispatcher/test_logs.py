"""Tests of log subscriptions between clients and workers, including backpressure."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from pathlib import Path

import msgspec
import pytest

from swarmpy.api.v1 import control_pb2
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.logs import read_logs
from swarmpy.manager.dispatcher import logs
from swarmpy.manager.store.tables import TASKS
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.task import Task
from tests.support.clock import settle
from tests.support.dispatcher_harness import ScriptedWorker, run_dispatcher


def line(task_id: str, text: bytes) -> pb.WorkerLogLine:
    return pb.WorkerLogLine(task_id=task_id, at=1.0, stream=2, data=text)


async def close(answers: object) -> None:
    """End a generator as gRPC does when its caller goes."""
    assert isinstance(answers, AsyncGenerator)
    await answers.aclose()


async def asked(worker: ScriptedWorker) -> pb.LogSubscription:
    subscription = await worker.next("log_subscription")
    assert isinstance(subscription, pb.LogSubscription)
    return subscription


async def test_log_lines_are_returned_until_the_worker_is_done(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        answers = read_logs(harness.store, harness.broker, control_pb2.LogsRequest(ref="web", tail=3))
        first = asyncio.ensure_future(anext(answers))
        subscription = await asked(worker)
        assert (list(subscription.task_ids), subscription.tail, subscription.follow) == (["t1"], 3, False)
        await worker.send(logs=pb.LogChunk(subscription_id=subscription.id, lines=[line("t1", b"hello")]))
        (got,) = (await first).lines
        assert (got.task_id, got.node_id, got.data) == ("t1", "n1", b"hello")
        assert got.stream == control_pb2.LOG_STREAM_STDERR
        await worker.send(logs=pb.LogChunk(subscription_id=subscription.id, done=True, problem="the file was cut"))
        assert list((await anext(answers)).warnings) == ["the file was cut"]
        with pytest.raises(StopAsyncIteration):
            await anext(answers)


async def test_logs_of_rejected_tasks_are_not_requested(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        rejected = Task(id="t0", service_id="s", spec_version=1, slot=1, node_id="n1", state=TaskState.REJECTED)
        await harness.store.update(lambda tx: tx.create(TASKS, rejected).id)
        answers = read_logs(harness.store, harness.broker, control_pb2.LogsRequest(ref="web"))
        first = asyncio.ensure_future(anext(answers))
        subscription = await asked(worker)
        assert list(subscription.task_ids) == ["t1"]
        await worker.send(logs=pb.LogChunk(subscription_id=subscription.id, done=True))
        with pytest.raises(StopAsyncIteration):
            await first


async def test_disconnected_node_produces_a_warning_with_its_name(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        answers = [a async for a in read_logs(harness.store, harness.broker, control_pb2.LogsRequest(ref="t1"))]
        (warning,) = answers[0].warnings
        assert "is not connected: the logs of its 1 task(s) are missing" in warning
        with pytest.raises(SwarmError) as refused:
            await anext(read_logs(harness.store, harness.broker, control_pb2.LogsRequest(ref="nobody")))
        assert refused.value.code is Code.NOT_FOUND


async def test_logs_end_when_the_session_ends(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        answers = read_logs(harness.store, harness.broker, control_pb2.LogsRequest(ref="web"))
        first = asyncio.ensure_future(anext(answers))
        await asked(worker)
        async with harness.worker() as newer:
            assert list((await first).warnings) == ["node host was disconnected: its logs end here"]
            with pytest.raises(StopAsyncIteration):
                await anext(answers)
            await newer.sync(1)


async def test_follow_includes_tasks_assigned_later(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        pending = Task(id="t2", service_id="s", spec_version=1, slot=2, state=TaskState.PENDING)
        await harness.store.update(lambda tx: tx.create(TASKS, pending).id)
        answers = read_logs(harness.store, harness.broker, control_pb2.LogsRequest(ref="web", follow=True))
        first = asyncio.ensure_future(anext(answers))
        subscription = await asked(worker)
        assert list(subscription.task_ids) == ["t1"]
        await harness.change_task(
            "t2", lambda task: msgspec.structs.replace(task, node_id="n1", state=TaskState.ASSIGNED)
        )
        await worker.send(logs=pb.LogChunk(subscription_id=subscription.id, lines=[line("t1", b"a")]))
        await first
        second = asyncio.ensure_future(anext(answers))
        more = await asked(worker)
        assert (more.id, list(more.task_ids)) == (subscription.id, ["t2"])
        await worker.send(logs=pb.LogChunk(subscription_id=subscription.id, lines=[line("t2", b"b")]))
        assert (await second).lines[0].task_id == "t2"
        await close(answers)
        assert (await asked(worker)).cancel


async def send(worker: ScriptedWorker, asked_for: pb.LogSubscription, *texts: bytes, at: float = 1.0) -> None:
    for text in texts:
        lines = [pb.WorkerLogLine(task_id="t1", at=at, stream=1, data=text)]
        await worker.send(logs=pb.LogChunk(subscription_id=asked_for.id, lines=lines))


async def test_stalled_reader_resumes_later_without_blocking_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs, "READER_TIMEOUT_S", 0.0)
    texts = [b"%d" % number for number in range(logs.MAX_QUEUED_CHUNKS + 20)]
    async with (
        run_dispatcher(tmp_path) as harness,
        harness.worker() as worker,
        harness.broker.subscribe(control_pb2.LogsRequest(ref="web", tail=1000)) as reader,
    ):
        assert reader.add({"n1": ["t1"]}) == []
        await send(worker, await asked(worker), *texts)
        assert (await asked(worker)).cancel
        await worker.sync(1)
        assert harness.node().state is NodeState.READY

        async def read(count: int) -> list[bytes]:
            found = [await reader.next() for _ in range(count)]
            return [line.data for each in found if each is not None for line in each[1].lines]

        assert await read(logs.MAX_QUEUED_CHUNKS) == texts[: logs.MAX_QUEUED_CHUNKS]
        rest = asyncio.ensure_future(read(20))
        again = await asked(worker)
        assert list(again.task_since) == [1.0], "of that time there may be more"
        await send(worker, again, *texts)
        assert await rest == texts[logs.MAX_QUEUED_CHUNKS :]
        await worker.send(logs=pb.LogChunk(subscription_id=again.id, done=True))
        assert await reader.next() is None


async def test_follow_continues_with_other_tasks_after_one_ends(tmp_path: Path) -> None:
    """A task that fails is replaced at once, often on the same node."""
    async with (
        run_dispatcher(tmp_path) as harness,
        harness.worker() as worker,
        harness.broker.subscribe(control_pb2.LogsRequest(ref="web", follow=True, tail=0)) as reader,
    ):
        reader.add({"n1": ["t0"]})
        first = await asked(worker)
        await worker.send(logs=pb.LogChunk(subscription_id=first.id, done=True))
        await worker.sync(1)
        reader.add({"n1": ["t1"]}, whole=True)
        found = asyncio.ensure_future(reader.next())
        second = await asked(worker)
        assert 0 < second.task_since[0] < 1e9, "all that it has said is new"
        await send(worker, second, b"hello")
        node_id, chunk = await found or ("", pb.LogChunk())
        assert (node_id, [line.data for line in chunk.lines]) == ("n1", [b"hello"])


async def test_follow_does_not_warn_about_reconnecting_nodes(tmp_path: Path) -> None:
    """After an election that is all of them."""
    request = control_pb2.LogsRequest(ref="web", follow=True)
    async with run_dispatcher(tmp_path) as harness, harness.broker.subscribe(request) as reader:
        async with harness.worker() as worker:
            await worker.sync(1)
        await settle()
        assert harness.node().state is NodeState.READY
        assert reader.add({"n1": ["t1"]}) == []


async def test_follow_resumes_when_a_node_reconnects(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        answers = read_logs(harness.store, harness.broker, control_pb2.LogsRequest(ref="web", follow=True))
        assert "are missing until it reconnects" in (await anext(answers)).warnings[0]
        heard = asyncio.ensure_future(anext(answers))
        async with harness.worker() as worker:
            await send(worker, await asked(worker), b"one", b"two")
            assert [line.data for line in (await heard).lines] == [b"one"]
            assert [line.data for line in (await anext(answers)).lines] == [b"two"]
        assert list((await anext(answers)).warnings) == [
            "node host was disconnected: its logs resume when it reconnects"
        ]
        heard = asyncio.ensure_future(anext(answers))
        async with harness.worker() as worker:
            again = await asked(worker)
            assert (list(again.task_ids), list(again.task_since)) == (["t1"], [1.0])
            await send(worker, again, b"one", b"two", b"three")
            assert [line.data for line in (await heard).lines] == [b"three"]
            await close(answers)
