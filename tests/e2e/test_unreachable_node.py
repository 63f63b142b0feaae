"""A node that cannot reach its only manager routes around it by itself, on every path, and back again."""

import asyncio
import contextlib
import socket

import pytest

from swarmpy.docker_json.identifiers import default_task_hostname
from tests.support.link_hosts import connect
from tests.support.overlay_swarm import IMAGE, SERVE, SLEEP, OverlaySwarm, address

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "haproxy", "nft")]

OUTSIDE = 90  # a host on the nodes' network
KERNEL_PORT, BALANCER_PORT = 8080, 8081
TIMEOUT_S = 30.0


def response_body(sock: socket.socket) -> str:
    sock.sendall(b"GET / HTTP/1.0\r\nHost: web.test\r\n\r\n")
    return b"".join(iter(lambda: sock.recv(1 << 16), b"")).partition(b"\r\n\r\n")[2].decode().strip()


def get(*target) -> str:
    with connect(*target, timeout_s=TIMEOUT_S) as sock:
        return response_body(sock)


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

        async def servers(target) -> set[str]:
            return set(await asyncio.gather(*(asyncio.to_thread(get, *target) for _ in range(2))))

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
        await swarm.remove("web")
        await swarm.remove("client")
