"""Tests of the swarm event stream across manager outages."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarmpy.client import Client
from swarmpy.client.cluster_events import follow_cluster, follow_events
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.states import NodeRole
from tests.support.control import FakeCluster
from tests.support.control_server import FakeServer


@pytest.mark.parametrize("trouble", ["no swarm yet", "no manager answers"])
async def test_swarm_events_arrive_whenever_the_node_is_a_manager(tmp_path: Path, trouble: str) -> None:
    cluster, interruptions = FakeCluster(), list[str]()
    cluster_id = cluster.info.cluster_id
    if trouble == "no swarm yet":
        cluster.info.ClearField("cluster_id")
    else:
        cluster.refused_watches = 2
    with FakeServer(cluster, tmp_path):
        async with (
            Client.connect(state_dir=tmp_path, timeout_s=5.0) as client,
            aclosing(follow_cluster(client, lambda: 1.0, 0.0, interruptions.append)) as events,
        ):
            event = asyncio.ensure_future(anext(events))
            for number in itertools.count():
                await client.configs.create(ConfigSpec(name=f"c{number}", data=b"x"))
                cluster.info.cluster_id = cluster_id
                if event.done():
                    break
            assert (event.result()["Type"], event.result()["Action"]) == ("config", "create")
    assert len(interruptions) == (trouble == "no manager answers")


@pytest.mark.parametrize(("until", "expected"), [(4.0, "abc"), (9.0, "abcd")])
async def test_past_events_of_node_and_swarm_come_once_and_in_order(until: float, expected: str) -> None:
    async def info():
        return SimpleNamespace(cluster_id="c", role=NodeRole.MANAGER)

    async def recent_events(**_):
        return [NodeEvent("service", "create", "b", 2.0)], 7

    async def of_node(since, until):
        for name, at in (("a", 1.0), ("c", 3.0), ("d", 6.0)):
            if since <= at <= until:
                yield NodeEvent("container", "start", name, at)

    async def emit(document):
        ids.append(document["Actor"]["ID"])

    ids = []
    client = SimpleNamespace(
        has_node=True,
        node=SimpleNamespace(info=info),
        recent_events=recent_events,
        containers=SimpleNamespace(events=of_node),
    )
    await follow_events(client, emit, since=0.5, until=until, now=lambda: 5.0, pause_s=0.0, on_interruption=ids.append)
    assert "".join(ids) == expected


async def test_a_failure_of_the_detailed_events_is_reported(tmp_path: Path) -> None:
    async def no_node_events(**_):
        await interrupted.wait()
        return
        yield

    def on_interruption(message):
        messages.append(message)
        interrupted.set()

    messages, interrupted = [], asyncio.Event()
    with FakeServer(FakeCluster(), tmp_path):
        async with Client.connect(state_dir=tmp_path, timeout_s=5.0) as client:
            client.containers = SimpleNamespace(events=no_node_events)
            options = {"since": 0.0, "until": 0.0, "now": lambda: 1.0, "pause_s": 0.0}
            await follow_events(client, None, **options, on_interruption=on_interruption, detailed=True)
    assert messages == ["the peer does not support this call: upgrade the client and the server to the same release"]
