"""A capture between the nodes of a swarm with a mesh, on a link with a small MTU."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from scripts.cluster import Namespaces, until
from swarmpy.model.networking.mesh import MeshSpec
from tests.support.marked_traffic import capturing, lost_sizes, run_on, set_mtu, start_paths, wait_for_paths
from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("mesh", "tcpdump", "haproxy")]


async def test_no_path_is_plaintext_and_all_sizes_arrive_after_the_mtu_shrinks() -> None:
    hosts = Namespaces()
    swarm = Swarm(2, network=hosts)
    swarm.spec = replace(swarm.spec, mesh=MeshSpec())
    async with swarm:
        with capturing(hosts, swarm.root / "capture") as capture:
            paths = await start_paths(swarm, hosts, encrypted=True)
            set_mtu(hosts, len(swarm.nodes), 1400)
            client = next(path.source for path in paths if "overlay" in path.name)

            async def has_smaller_mtu() -> bool:
                return "mtu 1270" in run_on(swarm.manager, "nsenter", f"--net={client}", "ip", "link", "show", "eth0")

            await until(has_smaller_mtu, what="a running task has the smaller MTU")
            run_on(swarm.manager, "nft", "flush", "ruleset")

            async def is_guarded() -> bool:
                return "swarmpy_mesh" in run_on(swarm.manager, "nft", "list", "tables")

            await until(is_guarded, what="the guards are restored")
            await wait_for_paths(paths)
            assert await asyncio.to_thread(lost_sizes, paths) == {}
    assert capture.packets > len(paths) and not capture.missed
    assert not capture.markers
    assert capture.unexpected == []
