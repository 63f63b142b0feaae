"""Tests of list pagination."""

from __future__ import annotations

from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code
from swarmpy.manager.api import paging
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import from_proto, unpack
from tests.support.api import api, expect_error
from tests.support.store import put


@pytest.mark.parametrize("limit", [1, 3, 7, 0])
@pytest.mark.parametrize("looked_at", [1, 5, 20_000])
async def test_pages_together_contain_all_rows(limit: int, looked_at: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paging, "MAX_SCANNED_ROWS", looked_at)
    monkeypatch.setattr("swarmpy.manager.api.tasks.MAX_SCANNED_ROWS", looked_at)
    async with api() as a:
        tasks = [
            Task(
                id=f"t{i:02}",
                service_id=f"s{i % 3}",
                spec_version=1,
                slot=i,
                node_id=f"n{i % 2}",
                desired_state=TaskState.SHUTDOWN if i % 4 == 0 else TaskState.RUNNING,
            )
            for i in range(20)
        ]
        await put(a.store, TASKS, *tasks)

        async def listed(wanted: pb.TaskFilter) -> list[str]:
            ids: list[str] = []
            page = pb.Page(limit=limit)
            while True:
                answer = await a.servicer.ListTasks(pb.ListTasksRequest(filter=wanted, page=page), None)
                assert not limit or len(answer.tasks) <= limit
                ids += [t.id for t in answer.tasks]
                if not answer.next_page:
                    return ids
                assert answer.next_page > page.token
                page.token = answer.next_page

        assert await listed(pb.TaskFilter()) == [t.id for t in tasks]
        assert await listed(pb.TaskFilter(service_ids=["s1"])) == [t.id for t in tasks if t.service_id == "s1"]
        assert await listed(pb.TaskFilter(node_ids=["n0"], slots=[2, 5, 8])) == ["t02", "t08"]
        stopped = pb.TaskFilter(desired_states=[cast(Any, int(TaskState.SHUTDOWN))])
        assert await listed(stopped) == [t.id for t in tasks if t.desired_state is TaskState.SHUTDOWN]
        assert await listed(pb.TaskFilter(ids=["t1"], service_ids=["nobody"])) == []


@given(st.lists(st.sampled_from([0, 1000, 300_000]), max_size=25), st.sampled_from([0, 3]))
async def test_page_size_is_bounded_for_any_row_size(sizes: list[int], limit: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(paging, "PAGE_BYTES", 500_000)
        async with api() as a:
            rows = [Service(id=f"s{n:02}", spec=ServiceSpec(labels={"a": "b" * size})) for n, size in enumerate(sizes)]
            a.store._state.rows(SERVICES).load(rows)
            found: list[str] = []
            page = pb.Page(limit=limit)
            while True:
                answer = await a.servicer.ListServices(pb.ListServicesRequest(page=page), None)
                assert answer.ByteSize() < 500_000 + 310_000
                found += [listed.service.id for listed in answer.services]
                page.token = answer.next_page
                if not page.token:
                    break
            assert found == [row.id for row in rows]


async def test_packed_rows_match_protobuf_rows() -> None:
    async with api() as a:
        await put(a.store, NODES, Node(id="n", description=NodeDescription(hostname="one")))
        await put(a.store, SERVICES, Service(id="s", spec=ServiceSpec(name="web", labels={"a": "b"})))
        await put(a.store, TASKS, Task(id="t", service_id="s", spec_version=1, slot=1, node_id="n"))
        page = pb.Page(packed=True)

        nodes = [await a.servicer.ListNodes(pb.ListNodesRequest(page=p), None) for p in (page, None)]
        assert [unpack(row.object, Node) for row in nodes[0].rows] == [from_proto(m, Node) for m in nodes[1].nodes]
        tasks = [await a.servicer.ListTasks(pb.ListTasksRequest(page=p), None) for p in (page, None)]
        assert [unpack(row.object, Task) for row in tasks[0].rows] == [from_proto(m, Task) for m in tasks[1].tasks]
        services = [await a.servicer.ListServices(pb.ListServicesRequest(page=p), None) for p in (page, None)]
        (row,), (listed,) = services[0].rows, services[1].services
        assert unpack(row.object, Service) == from_proto(listed.service, Service)
        assert row.status == listed.status and row.status.desired == 1
        assert not nodes[0].nodes and not tasks[0].tasks and not services[0].services


async def test_negative_page_limit_is_rejected() -> None:
    async with api() as a:
        for wanted in (pb.TaskFilter(), pb.TaskFilter(service_ids=["s"])):
            request = pb.ListTasksRequest(filter=wanted, page=pb.Page(limit=-1))
            assert (await expect_error(a.servicer.ListTasks(request, None))).code is Code.INVALID_ARGUMENT
