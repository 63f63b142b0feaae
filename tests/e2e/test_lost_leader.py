"""A worker that reaches every manager except the leader."""

from __future__ import annotations

import asyncio
import subprocess

import pytest

from scripts.cluster import Cluster, until
from scripts.cluster.network import Namespaces
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec
from tests.support.managers import wait_for_tasks

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables")]


def nft(node, command):
    subprocess.run([*node.location.nsenter, "nft", command], check=True)


def drop_packets(node, peer):
    """Drop a peer's packets in both directions as they arrive, so that neither sender gets an error."""
    for receiver, sender in ((node, peer), (peer, node)):
        rule = f"ip saddr {sender.address} drop"
        nft(receiver, f"table ip cut {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}")


def sessions(node):
    return [line for line in node.log().splitlines() if "session_opened" in line]


async def test_a_worker_that_loses_only_the_leader_keeps_its_tasks_and_gets_new_ones() -> None:
    # The timeout of 9 s leaves time for a busy machine, and still ends before the worker has a new session.
    spec = ClusterSpec(heartbeat_period_s=3.0)
    async with Cluster(managers=3, workers=1, spec=spec, network=Namespaces()) as cluster:
        leader, (worker,) = await cluster.leader(), cluster.workers
        await leader.cli("secret", "create", "word", "-", stdin=b"hello")

        async def create(name, *options):
            on_worker, command = "--constraint=node.role==worker", ("sh", "-c", "echo started; exec sleep 9999")
            await leader.cli(
                "service", "create", "--name", name, "--detach", on_worker, *options, "--process", *command
            )
            return await wait_for_tasks(cluster, name, 1)

        before = await create("old")
        await asyncio.to_thread(drop_packets, worker, leader)
        await create("new", "--secret=word")

        async def streams_logs():
            return "started" in (await leader.cli("service", "logs", "new", check=False)).out

        await until(streams_logs, what="the leader gets the worker's logs")
        with pytest.raises(SwarmError, match="containers are disabled"):  # the worker's own response, through a tunnel
            await leader.client.on_node(worker.name).volumes.list()

        opened = len(sessions(worker))
        for node in (worker, leader):
            await asyncio.to_thread(nft, node, "delete table ip cut")
        await until(lambda: len(sessions(worker)) > opened, what="the worker leaves the relay")
        assert await wait_for_tasks(cluster, "old", 1) == before
        assert "nodes_down" not in leader.log()
