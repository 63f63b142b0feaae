"""Clients of a task that has vanished are reset on every path, but not while only the managers have lost its node."""

import asyncio
import contextlib
import select
import socket
import subprocess
import time

import pytest

from swarmpy.model.states import NodeState
from tests.support.link_hosts import connect
from tests.support.overlay_swarm import IMAGE, SLEEP, OverlaySwarm, address

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "haproxy", "nft")]

OUTSIDE = 90  # a host on the nodes' network
KERNEL_PORT, BALANCER_PORT = 8080, 8081
SILENT_SERVER = ("nc", "-ll", "-p", "7", "-e", "sleep", "600")
LIMIT_S = 20.0
"""Enough for a busy machine, and well below the 60 s after which HAProxy gives up by itself."""


def ended(clients: dict[str, socket.socket]) -> set[str]:
    """Return the paths whose client has got an error, EOF or an error response. The server never sends anything."""
    readable, _, _ = select.select(clients.values(), [], [], 0)
    return {path for path, sock in clients.items() if sock in readable}


async def wait_until_ended(clients: dict[str, socket.socket]) -> None:
    deadline_s = time.monotonic() + LIMIT_S
    while ended(clients) != clients.keys() and time.monotonic() < deadline_s:  # noqa: ASYNC110 - polls sockets
        await asyncio.sleep(0.1)
    assert ended(clients) == clients.keys()


async def test_waiting_clients_are_reset_only_when_the_task_is_unreachable():
    async with OverlaySwarm(2) as swarm:
        cli, (near, far), outside = swarm.manager.cli, swarm.nodes, swarm.hosts.locate(OUTSIDE).netns
        await cli("swarm", "update", "--dispatcher-heartbeat", "1s")
        network = await swarm.create_network("n")
        create = ("service", "create", "-d", "--network", "n", "--stop-grace-period", "0s", "--drain-timeout", "0s")
        ports = (
            "-p",
            f"{KERNEL_PORT}:7",
            "-p",
            f"{BALANCER_PORT}:7,protocol=http",
            "--route",
            "srv.test:7,tls=off",
        )
        # The server never responds, so it would fail the smoke test of a monitored service.
        options = ("--constraint", "node.hostname==node2", "--update-monitor", "1ms", *ports)
        await cli(*create, "--name", "srv", *options, IMAGE, *SILENT_SERVER)
        await cli(*create, "--name", "cl", "--constraint", "node.hostname==node1", IMAGE, *SLEEP)
        (server,), (client,) = await swarm.running("srv", 1), await swarm.running("cl", 1)
        inside, vip = swarm.netns_path(client), await swarm.vip("srv", network)

        async def is_served():
            rules = await asyncio.create_subprocess_exec(
                *near.location.nsenter, "nft", "list", "ruleset", stdout=asyncio.subprocess.PIPE
            )
            is_forwarded = f"-{KERNEL_PORT}-tcp".encode() in (await rules.communicate())[0]
            nodes = (await swarm.client.routes.list()).nodes
            return is_forwarded and any(node.addr == near.address and node.is_current for node in nodes)

        await swarm.until(is_served, what="the kernel forwards the port, and HAProxy has the route")
        paths = {
            "virtual IP": (inside, vip, 7),
            "task address": (inside, address(server, network), 7),
            "kernel": (outside, near.address, KERNEL_PORT),
            "kernel, from the node": (near.location.netns, near.address, KERNEL_PORT),
            "kernel, from a container": (inside, near.address, KERNEL_PORT),
            "load balancer": (outside, near.address, BALANCER_PORT),
            "route, GET": (outside, near.address, 80),
            "route, POST": (outside, near.address, 80),
        }
        with contextlib.ExitStack() as stack:
            clients = {path: stack.enter_context(connect(*target)) for path, target in paths.items()}
            for path, method in (("load balancer", "GET"), ("route, GET", "GET"), ("route, POST", "POST")):
                clients[path].sendall(f"{method} / HTTP/1.1\r\nHost: srv.test\r\n\r\n".encode())

            far.freeze("worker")
            stack.callback(far.thaw)
            await swarm.wait_for_node_state("node2", NodeState.DOWN)
            await asyncio.sleep(2.5)  # two probes and a reset would fit
            assert ended(clients) == set()

            swarm.hosts.cut(1, 2)
            stack.callback(swarm.hosts.restore_all)
            await wait_until_ended(clients)

        connect(inside, vip, 7).close()
        await swarm.wait_for_node_state("node2", NodeState.READY)
        await swarm.remove("srv")
        await swarm.remove("cl")


async def test_waiting_clients_are_reset_when_a_task_stops_just_after_a_network_cut():
    async with OverlaySwarm(2) as swarm:
        cli, near = swarm.manager.cli, swarm.manager
        network = await swarm.create_network("n")
        create = ("service", "create", "-d", "--network", "n", "--stop-grace-period", "0s", "--drain-timeout", "0s")
        await cli(*create, "--name", "srv", "--constraint", "node.hostname==node2", IMAGE, *SILENT_SERVER)
        await cli(*create, "--name", "cl", "--constraint", "node.hostname==node1", IMAGE, *SLEEP)
        (server,), (client,) = await swarm.running("srv", 1), await swarm.running("cl", 1)
        targets = {"virtual IP": await swarm.vip("srv", network), "task address": address(server, network)}

        async def is_logged(event):
            return event in near.log()

        with contextlib.ExitStack() as stack:
            clients = {
                path: stack.enter_context(connect(swarm.netns_path(client), target, 7))
                for path, target in targets.items()
            }
            swarm.hosts.cut(1, 2)
            stack.callback(swarm.hosts.restore_all)
            await swarm.until(lambda: is_logged("peer_unreachable"), what="node1 has noticed the cut")
            swarm.hosts.restore_all()
            await swarm.until(lambda: is_logged("peer_reachable"), what="node1 reaches node2 again")
            assert ended(clients) == set()

            # After a longer cut, the server's FIN waits for the next retransmission. This rule has the same effect.
            rule = "table ip late { chain out { type filter hook output priority 0; tcp sport 7 drop; }; }"
            command = ("nsenter", f"--net={swarm.netns_path(server)}", "nft", rule)
            await asyncio.to_thread(subprocess.run, command, check=True)
            await cli("service", "scale", "-d", "srv=0")
            await wait_until_ended(clients)

        await swarm.remove("srv")
        await swarm.remove("cl")
