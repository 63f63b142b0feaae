"""Tests of the Watch API."""

from __future__ import annotations

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import Node
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.api import api, control_servicer, expect_error, web_spec
from tests.support.clock import FakeClock
from tests.support.cluster import random_source
from tests.support.store import put, running_store


async def test_watch_streams_the_requested_changes_from_a_revision() -> None:
    async with api() as a:
        await put(a.store, SERVICES, Service(id="s", spec=web_spec()))
        since = a.store.revision
        await put(a.store, TASKS, Task(id="t", service_id="s", spec_version=1, slot=1))
        await put(a.store, TASKS, Task(id="u", service_id="other", spec_version=1, slot=1))
        await a.store.update(lambda tx: tx.delete(SERVICES, "s"))
        answers = aiter(a.servicer.Watch(pb.WatchRequest(since=since, service_id="s"), None))
        assert (await anext(answers)).revision == since
        (created,) = (await anext(answers)).changes
        assert (created.task.id, created.removed) == ("t", False)
        (removed,) = (await anext(answers)).changes
        assert (removed.service.id, removed.removed) == ("s", True)
        nodes = aiter(a.servicer.Watch(pb.WatchRequest(kinds=[pb.OBJECT_KIND_CLUSTER]), None))
        assert (await anext(nodes)).revision == a.store.revision
        (cluster,) = a.store.view().all(CLUSTERS)
        await put(a.store, CLUSTERS, cluster)
        (told,) = (await anext(nodes)).changes
        assert (told.cluster.id, told.cluster.root_ca.key_pem, told.cluster.join_tokens.worker) == ("c", "", "")


async def test_watch_from_an_old_revision_fails_as_compacted() -> None:
    async with running_store() as store:
        await put(store, NODES, Node(id="n"))
        small = Store(store._proposer, history_changes=2)
        servicer = control_servicer(small, FakeClock(), random_source(), small)
        for data in store._proposer.log:  # type: ignore[attr-defined]  # the fake one
            small.apply(1, data)
        await put(store, NODES, *(Node(id=f"n{i}") for i in range(5)))
        for index, data in enumerate(store._proposer.log[1:], 2):  # type: ignore[attr-defined]  # the fake one
            small.apply(index, data)
        error = await expect_error(anext(aiter(servicer.Watch(pb.WatchRequest(since=1), None))))
        assert error.code is Code.COMPACTED
