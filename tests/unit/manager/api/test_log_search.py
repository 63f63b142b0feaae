"""Searches that follow logs while tasks and services come and go, and searches of older nodes."""

from __future__ import annotations

import asyncio
from contextlib import aclosing, asynccontextmanager

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1.control_pb2 import LogsRequest
from swarmpy.api.v1.logs_pb2 import SearchLogsRequest
from swarmpy.errors import SwarmError
from swarmpy.manager.api.log_search import LogsServicer
from swarmpy.manager.store import watch
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.logs.search import LogQuery
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock
from tests.support.dispatcher_harness import random_source, run_dispatcher
from tests.support.store import put

SHORT_LIVED = Task(id="t2", service_id="s", spec_version=1, slot=2, node_id="n1", state=TaskState.ASSIGNED)


@asynccontextmanager
async def paused_search(harness, worker, **request):
    """Yield the responses of a search of `web` that its reader has paused after the stored lines."""
    servicer = LogsServicer(harness.store, harness.broker, harness.broker.requests, FakeClock(), random_source(3))
    async with aclosing(servicer.SearchLogs(SearchLogsRequest(ref="web", **request), None)) as responses:
        await anext(responses)
        searched = asyncio.ensure_future(anext(responses))
        asked = await worker.next("log_request")
        await worker.send(log_reply=pb.LogReply(id=asked.id, tasks=1, searched_at=100, done=True))
        await searched
        yield responses


async def collect(responses):
    return [response async for response in responses]


async def remove(harness, table, row_id):
    await harness.store.update(lambda tx: tx.delete(table, row_id))


async def test_follow_reads_tasks_that_were_removed_during_the_search_and_ends_with_the_service(tmp_path):
    async with (
        run_dispatcher(tmp_path) as harness,
        harness.worker() as worker,
        paused_search(harness, worker, follow=True) as responses,
    ):
        await harness.store.update(lambda tx: tx.create(TASKS, SHORT_LIVED).id)
        for table, row_id in ((SERVICES, "s"), (TASKS, "t1"), (TASKS, "t2")):
            await remove(harness, table, row_id)
        rest = asyncio.ensure_future(collect(responses))
        following, cancel, last = [await worker.next("log_subscription") for _ in range(3)]
        assert (following.task_ids, following.follow, cancel.cancel) == (["t1", "t2"], True, True)
        assert (last.task_ids, last.follow) == (["t1", "t2"], False)
        line = pb.WorkerLogLine(task_id="t2", at=101, stream=1, data=b"last words\n")
        await worker.send(logs=pb.LogChunk(subscription_id=last.id, lines=[line], done=True))
        *_, page, ending, _ = await rest
        assert b"last words" in page.page
        assert ending.warnings == ["no more lines will follow: web was removed"]


async def test_reader_that_fell_behind_the_store_is_told_to_search_again(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "MIN_HISTORY_CHANGES", 20)
    monkeypatch.setattr(watch, "HISTORY_CHANGES_PER_ROW", 0)
    async with (
        run_dispatcher(tmp_path) as harness,
        harness.worker() as worker,
        paused_search(harness, worker, follow=True) as responses,
    ):
        for _ in range(10):
            await harness.store.update(lambda tx: tx.create(TASKS, SHORT_LIVED).id)
            await remove(harness, TASKS, "t2")
        with pytest.raises(SwarmError, match="search again") as raised:
            await collect(responses)
        assert raised.value.retryable


async def test_node_that_returns_is_asked_for_the_tasks_that_were_removed_meanwhile(tmp_path):
    async with (
        run_dispatcher(tmp_path) as harness,
        harness.broker.subscribe(LogsRequest(ref="web", follow=True)) as reader,
    ):
        reader.add({"n1": ["t1"]})
        async with harness.worker() as worker:
            reader.resume_reconnected()
            assert (await worker.next("log_subscription")).task_ids == ["t1"]


@pytest.mark.parametrize(("ref", "missing"), [("web", ["n1", "n2"]), ("t1", ["n1"]), ("t2", [])])
async def test_search_of_one_task_asks_only_its_node(tmp_path, ref, missing):
    async with run_dispatcher(tmp_path) as harness:
        await put(harness.store, TASKS, replace(SHORT_LIVED, node_id=""))
        await put(harness.store, NODES, *(replace(harness.node(name), state=NodeState.DOWN) for name in ("n1", "n2")))
        servicer = LogsServicer(harness.store, harness.broker, harness.broker.requests, FakeClock(), random_source(3))
        responses = await collect(servicer.SearchLogs(SearchLogsRequest(ref=ref), None))
    assert sorted(node.node_id for response in responses for node in response.missing) == missing


async def test_search_of_current_tasks_asks_only_their_nodes_and_no_kept_logs(tmp_path):
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await put(harness.store, NODES, replace(harness.node("n2"), state=NodeState.DOWN))
        servicer = LogsServicer(harness.store, harness.broker, harness.broker.requests, FakeClock(), random_source(3))
        request = SearchLogsRequest(ref="web", current_only=True)
        searching = asyncio.ensure_future(collect(servicer.SearchLogs(request, None)))
        asked = await worker.next("log_request")
        selector = msgspec.msgpack.decode(asked.search, type=LogQuery).selector
        assert (selector.task_ids, selector.ref) == ({"t1"}, "")
        await worker.send(log_reply=pb.LogReply(id=asked.id, tasks=1, searched_at=100, done=True))
        assert not any(response.missing for response in await searching)
        await remove(harness, SERVICES, "s")
        with pytest.raises(SwarmError, match="no such service or task: web"):
            await collect(servicer.SearchLogs(request, None))
