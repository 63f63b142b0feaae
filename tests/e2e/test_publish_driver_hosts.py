"""Ports that the kernel balances over real hosts: tasks on other machines, and containers."""

from __future__ import annotations

import asyncio
import shlex
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
import pytest_asyncio

from scripts.cluster import Node
from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, UpdateConfig
from swarmpy.model.states import UpdateOrder
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.network.nft.ingress import PORTS, PORTS_ANY, PREFIX
from swarmpy.worker.runtime import node_key
from tests.support.link_hosts import connect
from tests.support.load import HttpLoad
from tests.support.overlay_swarm import SERVE, OverlaySwarm, service
from tests.support.swarm import TARGET, WHOAMI, process_spec, whoami_spec, with_env

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "nft"),
]

PORT, WEB_PORT, HOST_PORT, OWN_PORT = 8390, 8391, 8392, 8393
REPLICAS = 4
ASK = """
import socket, sys
for address, _, port in (place.rpartition(":") for place in sys.argv[1:]):
    with socket.create_connection((address, int(port)), timeout=5) as sock:
        sock.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
        print(b"".join(iter(lambda: sock.recv(65536), b"")).partition(b"\\r\\n\\r\\n")[2].decode().strip())
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm() -> AsyncIterator[OverlaySwarm]:
    async with OverlaySwarm(3) as swarm:
        yield swarm


def ports_of(swarm: OverlaySwarm) -> list[int]:
    """Return how many ports the kernel of each host leads."""

    def count(place: int) -> int:
        node = swarm.nodes[place]
        with swarm.on_host(node, NetfilterSocket.open) as sock:
            table = PREFIX + node_key(node.state_dir)
            try:
                return sum(len(dump.elements(sock, table, name)) for name in (PORTS, PORTS_ANY))
            except SwarmError as error:  # it is not there yet, or is being replaced
                assert error.code is Code.NOT_FOUND, error
                return 0

    return [count(place) for place in range(len(swarm.nodes))]


async def led(swarm: OverlaySwarm, count: int) -> None:
    async def all_led() -> bool:
        return ports_of(swarm) == [count] * len(swarm.nodes)

    await swarm.until(all_led, what="the kernel of each host leads the ports")


async def test_updates_scaling_and_restarts_fail_no_request(swarm: OverlaySwarm) -> None:
    await swarm.create(whoami_spec("plain", PORT, replicas=REPLICAS))
    await swarm.running("plain", REPLICAS)
    await led(swarm, 1)
    targets = [f"{node.address}:{PORT}" for node in swarm.nodes]
    with HttpLoad("new", targets, netns=swarm.nodes[0].location.netns) as load:
        for order in UpdateOrder:
            spec = (await swarm.client.services.get("plain")).service
            changed = with_env(spec.spec, f"VERSION={order.name}")
            update = UpdateConfig(parallelism=2, monitor_s=0.2, order=order)
            await swarm.client.services.update(spec, msgspec.structs.replace(changed, update=update))
            await swarm.wait_for_update("plain")
        for replicas in (6, 1, REPLICAS):
            await swarm.client.services.scale("plain", replicas)
            await swarm.running("plain", replicas)
    assert not load.outcome.failed, load.outcome.failures
    assert {who.split("/")[0] for who in load.outcome.answers} >= {str(n + 1) for n in range(REPLICAS)}
    await swarm.remove("plain")


async def test_tasks_that_listen_late_and_killed_processes_fail_no_request(swarm: OverlaySwarm) -> None:
    """Without a health check a task counts as ready as soon as it runs."""
    command = ("sh", "-c", f"sleep 0.7; exec {shlex.join(WHOAMI)}")
    ports = (PortSpec(target=TARGET, published=PORT),)
    await swarm.create(
        process_spec("late", *command, replicas=REPLICAS, ports=ports, update=UpdateConfig(monitor_s=0.1))
    )
    await swarm.running("late", REPLICAS)
    await led(swarm, 1)
    targets = [f"{node.address}:{PORT}" for node in swarm.nodes]
    with HttpLoad("new", targets, netns=swarm.nodes[0].location.netns) as load:
        for victims in (["worker"] * 3, ["manager"]):
            service = (await swarm.client.services.get("late")).service
            await swarm.client.services.update(service, with_env(service.spec, f"VERSION={victims[0]}"))
            for node, victim in zip(swarm.nodes, victims, strict=False):
                node.kill(victim)
            await swarm.wait_for_update("late")
            await swarm.running("late", REPLICAS)
        await led(swarm, 1)
    assert not load.outcome.failed, load.outcome.failures
    assert load.outcome.versions >= {"worker", "manager"}
    await swarm.remove("late")


async def test_a_port_that_the_hosts_firewall_closes_stays_closed(swarm: OverlaySwarm) -> None:
    """And one that it opens for the port's own number is open, whoever balances."""
    await swarm.create(whoami_spec("plain", PORT, replicas=REPLICAS))
    await swarm.create(whoami_spec("closed", WEB_PORT, replicas=REPLICAS))
    await swarm.running("plain", REPLICAS)
    await swarm.running("closed", REPLICAS)
    await led(swarm, 2)
    node = swarm.nodes[1]
    rules = f"ct state established accept; iif lo accept; tcp dport != {WEB_PORT} accept\n"
    filtered(
        node, f"table inet guard {{ chain input {{ type filter hook input priority 0; policy drop; {rules} }}\n }}"
    )

    async def is_left_to_the_balancer() -> bool:
        return ports_of(swarm) == [2, 0, 2]

    await swarm.until(is_left_to_the_balancer, what="the balancer of the guarded host has the ports")
    assert asked(swarm, node.address, PORT, 1)
    with pytest.raises(TimeoutError):
        connect(Path(swarm.nodes[0].location.nsenter[1].removeprefix("--net=")), node.address, WEB_PORT, timeout_s=0.5)
    filtered(node, "delete table inet guard")
    await led(swarm, 2)
    await swarm.remove("plain")
    await swarm.remove("closed")


async def test_kernel_forwards_directly_to_container_addresses(swarm: OverlaySwarm) -> None:
    port = PortSpec(target=80, published=WEB_PORT)
    spec = service("web", command=SERVE, replicas=3)
    await swarm.create(msgspec.structs.replace(spec, endpoint=EndpointSpec(ports=(port,))))
    tasks = await swarm.running("web", 3)
    await led(swarm, 1)
    for node in swarm.nodes:
        answers = asked(swarm, node.address, WEB_PORT, 6)
        assert len(answers) == 6
        assert len(set(answers)) == 3, answers
    # From inside a container, its own node's port leads to all three, itself among them.
    inside = [swarm.get(tasks[0], swarm.node_of(tasks[0], await swarm.client.nodes.list()).address, port=WEB_PORT)]
    assert inside[0]
    await swarm.remove("web")
    await led(swarm, 0)


async def test_host_mode_containers_respond_on_their_nodes(swarm: OverlaySwarm) -> None:
    port = PortSpec(target=80, published=HOST_PORT, mode=PublishMode.HOST)
    spec = service("own", command=SERVE, replicas=3)
    await swarm.create(msgspec.structs.replace(spec, endpoint=EndpointSpec(ports=(port,))))
    await swarm.running("own", 3)
    answers = [asked(swarm, node.address, HOST_PORT, 1)[0] for node in swarm.nodes]
    assert len(set(answers)) == 3

    async def is_there_by_ipv6() -> bool:
        try:
            for node in swarm.nodes:
                swarm.on_host(node, lambda: socket.create_connection(("::1", HOST_PORT), timeout=5)).close()
        except ConnectionRefusedError:
            return False
        return True

    await swarm.until(is_there_by_ipv6, what="the balancers of the nodes have the port, too")
    assert [asked(swarm, "::1", HOST_PORT, 1, node=node)[0] for node in swarm.nodes] == answers
    await swarm.remove("own")


async def test_wildcard_port_responds_on_each_nodes_loopback(swarm: OverlaySwarm) -> None:
    port = PortSpec(target=80, published=WEB_PORT, address="0.0.0.0")
    spec = service("one", command=SERVE)
    await swarm.create(msgspec.structs.replace(spec, endpoint=EndpointSpec(ports=(port,))))
    (task,) = await swarm.running("one", 1)
    await led(swarm, 1)
    for node in swarm.nodes:
        assert asked(swarm, "127.0.0.1", WEB_PORT, 1, node=node) == [default_task_hostname(task.id)]
    await swarm.remove("one")


async def test_port_used_by_a_host_program_is_not_taken_over(swarm: OverlaySwarm) -> None:
    node = swarm.nodes[1]
    with swarm.on_host(node, lambda: socket.create_server((node.address, OWN_PORT))) as program:
        port = PortSpec(target=80, published=OWN_PORT)
        spec = service("shy", command=SERVE, replicas=3)
        await swarm.create(msgspec.structs.replace(spec, endpoint=EndpointSpec(ports=(port,))))
        await swarm.running("shy", 3)

        async def is_led_elsewhere() -> bool:
            return ports_of(swarm) == [1, 0, 1]

        await swarm.until(is_led_elsewhere, what="the kernel leads the port on the other nodes")
        program.settimeout(5)
        with connect(Path(swarm.nodes[0].location.nsenter[1].removeprefix("--net=")), node.address, OWN_PORT):
            program.accept()[0].close()
    await led(swarm, 1)
    await swarm.remove("shy")


SLOW = (
    "sh",
    "-c",
    "mkdir -p /w/cgi-bin; printf '#!/bin/sh\\nsleep 2\\necho; echo slow\\n' > /w/cgi-bin/s; chmod +x /w/cgi-bin/s;"
    " trap 'exit 0' TERM; httpd -f -p 80 -h /w & wait",
)


async def test_host_mode_requests_finish_before_the_container_stops(swarm: OverlaySwarm) -> None:
    """The program ends at once when it is told to, so it is told only when nobody is connected any more."""
    port = PortSpec(target=80, published=HOST_PORT, mode=PublishMode.HOST)
    spec = service("slow", command=SLOW, replicas=3)
    await swarm.create(msgspec.structs.replace(spec, endpoint=EndpointSpec(ports=(port,))))
    await swarm.running("slow", 3)
    places = [f"{node.address}:{HOST_PORT}/cgi-bin/s" for node in swarm.nodes]
    command = [*swarm.nodes[0].location.nsenter, "busybox", "wget", "-q", "-O", "-"]
    asking = [await asyncio.create_subprocess_exec(*command, place, stdout=subprocess.PIPE) for place in places]

    async def all_are_asked() -> bool:
        found = []
        for task in await swarm.live("slow"):
            inside = ["nsenter", f"--net={swarm.netns_path(task)}", "ss", "-Htn", "state", "established"]
            found.append((await asyncio.to_thread(subprocess.run, inside, capture_output=True, check=True)).stdout)
        return len(found) == 3 and all(found)

    await swarm.until(all_are_asked, what="each of them is being asked")
    await swarm.remove("slow")
    answers = [(await process.communicate())[0] for process in asking]
    assert answers == [b"slow\n"] * 3


def filtered(node: Node, rules: str) -> None:
    """Change the packet filter of a node's host."""
    subprocess.run([*node.location.nsenter, "nft", "-f", "-"], input=rules + "\n", text=True, check=True)


def asked(swarm: OverlaySwarm, address: str, port: int, times: int, *, node: Node | None = None) -> list[str]:
    """Return what is answered to a program on a node's host, the first one's by default."""

    command = [*(node or swarm.nodes[0]).location.nsenter, sys.executable, "-c", ASK, *[f"{address}:{port}"] * times]
    run = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    assert not run.returncode, run.stderr
    return run.stdout.splitlines()
