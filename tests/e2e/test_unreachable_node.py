"""A node that cannot reach its only manager routes around it by itself, on every path, and back again.

If only the overlay's port is blocked, it does so only on the overlay. Without a task in reach, its health path fails.
"""

import asyncio
import contextlib
import socket

import pytest

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.worker.edge.config import HEALTH_PATH
from tests.support.link_hosts import connect
from tests.support.overlay_swarm import IMAGE, SERVE, SLEEP, OverlaySwarm, address

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "haproxy", "nft")]

OUTSIDE = 90  # a host on the nodes' network
KERNEL_PORT, BALANCER_PORT = 8080, 8081
TIMEOUT_S = 30.0


def response_body(sock: socket.socket) -> str:
    sock.sendall(b"GET / HTTP/1.0\r\nHost: web.test\r\n\r\n")
    return b"".join(iter(lambda: sock.recv(1 << 16), b"")).partition(b"\r\n\r\n")[2].decode().strip()


def get(*target, timeout_s: float = TIMEOUT_S) -> str:
    with connect(*target, timeout_s=timeout_s) as sock:
        return response_body(sock)


async def servers(target, timeout_s: float = TIMEOUT_S) -> set[str]:
    return set(await asyncio.gather(*(asyncio.to_thread(get, *target, timeout_s=timeout_s) for _ in range(2))))


async def check_blocked_overlay(swarm: OverlaySwarm, client, paths, local_address: str, local_name: str) -> None:
    """Block the overlay's port in one direction. Only the virtual IP and DNS must avoid the other node."""

    async def is_avoided() -> bool:
        return swarm.resolve(client, "tasks.web")[1] == {local_address}

    async def vip_avoids_it() -> bool:
        with contextlib.suppress(TimeoutError):
            return await servers(paths["virtual IP"], timeout_s=2.0) == {local_name}
        return False

    async def others_use_both() -> bool:
        return all([len(await servers(paths[path])) == 2 for path in ("kernel", "load balancer", "route")])

    await swarm.until_ping("ok")
    with swarm.dropping(swarm.nodes[0], "udp dport 4789"):
        await swarm.until_ping("overlay-blocked")
        await swarm.until(is_avoided, what="DNS leaves out the task on the other node")
        await swarm.until(vip_avoids_it, what="the virtual IP leaves it out")
        await swarm.until(others_use_both, what="ports and routes, which need no overlay, lead to both tasks")


async def check_health_path(swarm: OverlaySwarm) -> None:
    """Leave the route one task, on the manager, and cut the other node off from it."""
    (far, near), outside = swarm.nodes, swarm.hosts.locate(OUTSIDE).netns

    async def until_health(status: int) -> None:
        def has_status() -> bool:
            with connect(outside, near.address, 80, timeout_s=TIMEOUT_S) as sock, sock.makefile("rb") as response:
                sock.sendall(f"GET {HEALTH_PATH} HTTP/1.0\r\n\r\n".encode())
                return int(response.readline().split()[1]) == status

        await swarm.until(lambda: asyncio.to_thread(has_status), what=f"the health path responds with {status}")

    await swarm.manager.cli("service", "update", f"--constraint-add=node.hostname=={far.name}", "web")
    await swarm.running("web", 1)
    await until_health(200)
    with swarm.dropping(near, f"ip saddr {far.address}"):
        await until_health(503)
    await until_health(200)


async def test_connections_avoid_an_unreachable_node_and_established_ones_survive():
    async with OverlaySwarm(2) as swarm:
        cli, (far, near), outside = swarm.manager.cli, swarm.nodes, swarm.hosts.locate(OUTSIDE).netns
        network = await swarm.create_network("n")
        create = ("service", "create", "-d", "--network=n", "--stop-grace-period=0s", "--drain-timeout=0s")
        ports = ("-p", f"{KERNEL_PORT}:80", "-p", f"{BALANCER_PORT}:80,protocol=http", "--route=web.test:80,tls=off")
        await cli(*create, "--name=web", "--mode=global", *ports, IMAGE, *SERVE)
        await cli(*create, "--name=client", f"--constraint=node.hostname=={near.name}", IMAGE, *SLEEP)
        (client,) = await swarm.running("client", 1)
        remote, local = sorted(await swarm.running("web", 2), key=lambda task: task.node_id == client.node_id)
        remote_name, local_name = default_task_hostname(remote.id), default_task_hostname(local.id)
        inside = swarm.netns_path(client)
        paths = {
            "virtual IP": (inside, await swarm.vip("web", network), 80),
            "kernel": (outside, near.address, KERNEL_PORT),
            "load balancer": (outside, near.address, BALANCER_PORT),
            "route": (outside, near.address, 80),
        }

        async def is_balanced() -> bool:
            with contextlib.suppress(ConnectionError):
                return all([await servers(target) == {local_name, remote_name} for target in paths.values()])
            return False

        await swarm.until(is_balanced, what="each path leads to both tasks")
        with connect(inside, address(remote, network), 80, timeout_s=TIMEOUT_S) as established:
            swarm.hosts.unplug(swarm.nodes.index(far) + 1)
            try:
                direct = asyncio.to_thread(get, inside, address(remote, network), 80)
                error, *found = await asyncio.gather(direct, *map(servers, paths.values()), return_exceptions=True)
                assert isinstance(error, ConnectionAbortedError), "the client can try its next address"
                assert dict(zip(paths, found, strict=True)) == {path: {local_name} for path in paths}
                assert swarm.resolve(client, "tasks.web")[1] == {address(local, network)}
                assert len(swarm.resolve(local, "tasks.web")[1]) == 2, "a member still finds its peers"
            finally:
                swarm.hosts.plug_in(swarm.nodes.index(far) + 1)
            assert await asyncio.to_thread(response_body, established) == remote_name
        await swarm.until(is_balanced, what="each path leads to both tasks again")
        await check_blocked_overlay(swarm, client, paths, address(local, network), local_name)
        await swarm.until(is_balanced, what="the virtual IP leads to both tasks again")
        await check_health_path(swarm)
        await swarm.remove("web")
        await swarm.remove("client")
