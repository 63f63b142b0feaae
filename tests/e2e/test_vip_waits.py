"""Connections between containers during a stop-first update, as from a stack's own proxy to its backend."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.model.spec.service_spec import UpdateConfig
from tests.support.link_hosts import connect
from tests.support.overlay_swarm import SERVE, OverlaySwarm, service

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "nft")]


async def test_no_connection_is_refused_while_a_backend_without_ports_is_replaced() -> None:
    async with OverlaySwarm(1) as swarm:
        network = await swarm.create_network("front")
        # The update stays open however slow the machine is.
        update = UpdateConfig(monitor_s=600)
        slow_start = (*SERVE[:2], f"sleep ${{DELAY:-0}}; {SERVE[2]}")
        await swarm.create(service("web", network, command=slow_start, update=update))
        await swarm.create(service("proxy", network))
        (old,), (proxy,) = await swarm.running("web", 1), await swarm.running("proxy", 1)
        vip = await swarm.vip("web", network)
        await swarm.wait_for_vip_backends(proxy, vip, [old])

        def request() -> str:
            assert swarm.resolve(proxy, "web") == (0, {vip})
            with connect(swarm.netns_path(proxy), vip, 80, timeout_s=60) as sock:
                sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
                return b"".join(iter(lambda: sock.recv(4096), b"")).decode().split()[-1]

        async def is_served_by_new_task() -> bool:
            return await asyncio.to_thread(request) != default_task_hostname(old.id)

        await swarm.manager.cli("service", "update", "--detach", "--env-add", "DELAY=2", "web")
        await swarm.until(is_served_by_new_task, what="the new task responds")
        assert request() == default_task_hostname((await swarm.running("web", 1))[0].id)
