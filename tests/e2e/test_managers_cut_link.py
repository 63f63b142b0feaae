"""Three managers, of which two cannot reach each other."""

from __future__ import annotations

import asyncio
import subprocess

import pytest

from scripts.cluster import Cluster, until
from scripts.cluster.network import Namespaces
from swarmpy.errors import SwarmError
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import other_managers

pytestmark = [pytest.mark.e2e, pytest.mark.needs("netns")]


def block_connections(source, destination):
    """Drop the packets to one node's manager port, but not the responses on that node's own connections."""
    rule = f"ip daddr {destination.address} tcp dport 2377 drop"
    rules = f"table ip cut {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}"
    subprocess.run([*source.location.nsenter, "nft", rules], check=True)


@pytest.mark.parametrize("is_one_way", [False, pytest.param(True, marks=pytest.mark.needs("nftables"))])
async def test_a_manager_that_is_cut_off_from_the_leader_serves_commands_and_runs_tasks(is_one_way) -> None:
    network = Namespaces()
    async with Cluster(managers=3, spec=SLOW_HEARTBEAT_SPEC, network=network) as cluster:
        leader = await cluster.leader()
        follower, bridge = other_managers(cluster, leader)
        if is_one_way:
            await asyncio.to_thread(block_connections, follower, leader)
        else:
            network.cut(cluster.nodes.index(leader) + 1, cluster.nodes.index(follower) + 1)

        async def output(*args: str) -> str:
            return (await follower.cli(*args, check=False)).out

        async def bridge_leads() -> bool:
            try:
                rows = await follower.client.nodes.list()
            except SwarmError:
                return False
            return [row.name for row in rows if row.manager.leader] == [bridge.name]

        async def streams_logs() -> bool:
            return "hello" in await output("service", "logs", "web")

        # A transfer of leadership that fails is retried only after 30 s.
        await until(bridge_leads, what="the follower reads that the third manager is the leader", deadline_s=180)
        await follower.cli(
            *("service", "create", "--name=web", "--detach", f"--constraint=node.hostname=={follower.name}"),
            *("--process", "sh", "-c", "echo hello; exec sleep 9999"),
        )
        # Its worker first waits for a ping to the old leader to time out.
        await until(streams_logs, what="the follower's worker runs the task", deadline_s=120)
