"""The manager's history of swarm events."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

from msgspec.structs import replace

from swarmpy.api.v1 import events_pb2 as pb
from swarmpy.manager.api.event_history import MAX_EVENTS, EventHistory
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.node import Node
from swarmpy.model.service import Service
from swarmpy.model.spec import ServiceMode, ServiceSpec
from swarmpy.model.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.store import put, running_store

WEB = Service(id="s", spec=ServiceSpec(name="web"), created_at=10.0, updated_at=10.0)


@asynccontextmanager
async def recording(store, caught_up=None):
    """Yield a function that lists events. The manager is current once `caught_up` is set, or at once."""
    history = EventHistory(store, FakeClock(), caught_up.wait if caught_up else settle)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(history.run())
        await settle()
        await settle()
        yield lambda **times: history.ListEvents(pb.ListEventsRequest(**times), None)
        task.cancel()


async def test_events_are_listed_by_time_with_the_revision_reached() -> None:
    async with running_store() as store, recording(store) as listed:
        await put(store, SERVICES, WEB)
        await put(store, TASKS, Task(id="t", service_id="s", spec_version=1, slot=1))
        scaled = ServiceSpec(name="web", mode=ServiceMode(replicas=3))
        await put(store, SERVICES, replace(store.view().get(SERVICES, "s"), spec=scaled, updated_at=20.0))
        await store.update(lambda tx: tx.delete(SERVICES, "s"))
        response = await listed()
        assert [event.action for event in response.events] == ["create", "update", "remove"]
        assert response.revision == store.revision
        [update] = (await listed(since=15.0, until=25.0)).events
        assert dict(update.attributes) == {"name": "web", "replicas.old": "1", "replicas.new": "3"}


async def test_replayed_entries_are_not_events() -> None:
    caught_up = asyncio.Event()
    async with running_store() as store, recording(store, caught_up) as listed:
        await put(store, SERVICES, WEB)
        await store.update(lambda tx: tx.delete(SERVICES, "s"))
        caught_up.set()
        await settle()
        await put(store, NODES, Node(id="n"))
        assert [event.id for event in (await listed()).events] == ["n"]


async def test_only_the_latest_events_are_kept() -> None:
    async with running_store() as store, recording(store) as listed:
        await store.update_each([Node(id=f"n{n}") for n in range(MAX_EVENTS + 5)], lambda tx, n: tx.create(NODES, n))
        events = (await listed()).events
        assert (len(events), events[0].id) == (MAX_EVENTS, "n5")
