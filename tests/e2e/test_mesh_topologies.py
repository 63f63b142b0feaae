"""The mesh between sites. tests/e2e/test_provision.py covers 1:1 NAT and sites with the same private addresses."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from scripts.cluster import Cluster, until
from scripts.cluster.internet import Internet, Nat, Public, Site
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.mesh import DEFAULT_MESH_PORT, MeshDriver, MeshSpec
from tests.support.mesh import reaches, wg_show

pytestmark = pytest.mark.e2e

SPEC = ClusterSpec(heartbeat_period_s=20.0, mesh=MeshSpec())
HOME = Site(1, Nat.RANDOM_PORTS)


async def wait_for_all_pairs(cluster: Cluster, what: str) -> None:
    addresses = {node: (await node.client.node.info()).data_addr for node in cluster.nodes}

    def all_work() -> bool:
        return all(reaches(one, addresses[other]) for one, other in itertools.permutations(cluster.nodes, 2))

    await until(lambda: asyncio.to_thread(all_work), what=f"all pairs work {what}")


@pytest.mark.needs("mesh")
async def test_workers_behind_one_router_connect_directly_and_survive_its_new_address() -> None:
    internet = Internet({2: HOME, 3: HOME})
    async with Cluster(workers=2, spec=SPEC, network=internet) as cluster:
        await wait_for_all_pairs(cluster, "through NAT")
        assert f"{cluster[2].address}:{DEFAULT_MESH_PORT}" in wg_show(cluster[1], "endpoints")

        internet.change_public_address(HOME)
        await wait_for_all_pairs(cluster, "after the router's address has changed")


@pytest.mark.needs("wireguard", "nftables", "ipv6")
async def test_kernel_module_runs_over_ipv6_once_its_port_is_open() -> None:
    ipv6_only = Public(ipv4=False, ipv6=True)
    internet = Internet({1: ipv6_only, 2: ipv6_only})
    async with Cluster(spec=SPEC, network=internet) as cluster:
        worker = cluster.new_node()
        worker.start()
        await worker.ready()
        internet.block_udp(2, DEFAULT_MESH_PORT)
        with pytest.raises(SwarmError, match="no other node has responded on port 4788/udp"):
            await worker.client.node.join(cluster.join_address, (await cluster.join_tokens()).worker)

        internet.unblock_all()
        await cluster.join([worker])
        await wait_for_all_pairs(cluster, "over IPv6")
        assert {row.description.mesh.driver for row in await cluster.list_nodes()} == {MeshDriver.KERNEL}
        assert [result.mtu for result in await cluster.client.ping.nodes()] == [1420, 1420]
