"""Overlay networks across three hosts: tasks are reachable by address, VIP and name, only from the same network."""

from __future__ import annotations

import asyncio
import collections
import shutil
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import dnslib
import msgspec
import pytest

from scripts.cluster import Node
from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.model.spec.service_spec import EndpointSpec, NetworkAttachment, PortSpec
from swarmpy.model.states import EndpointMode, NetworkDriver
from swarmpy.model.workload.task import Task
from tests.support.overlay_swarm import IMAGE, SERVE, OverlaySwarm, address, resource_counts, service
from tests.support.swarm import whoami_spec

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "nft")]

OUTSIDE: Final = "10.99.0.1"
PUBLISHED: Final = 8080
TARGET: Final = 8000
SOON_S: Final = 0.5


@dataclass(frozen=True)
class Front:
    """A network with a server and a client on every host, and one client that is elsewhere."""

    network: str
    vip: str
    web: list[Task]
    clients: list[Task]
    stranger: Task


async def begin(swarm: OverlaySwarm) -> Front:
    network = await swarm.create_network("front")
    elsewhere = await swarm.create_network("elsewhere")
    await swarm.create(service("web", network, command=SERVE, replicas=3, aliases=("www",)))
    await swarm.create(service("client", network, replicas=3, dns=(OUTSIDE,)))
    await swarm.create(service("stranger", elsewhere))
    web, clients = await swarm.running("web", 3), await swarm.running("client", 3)
    (stranger,) = await swarm.running("stranger", 1)
    return Front(network, await swarm.vip("web", network), web, clients, stranger)


async def test_an_overlay_over_three_hosts() -> None:
    async with OverlaySwarm(3) as swarm:
        before = [resource_counts(node) for node in swarm.nodes]
        front = await begin(swarm)
        assert len({task.node_id for task in front.web}) == 3
        by_address(swarm, front)
        await by_vip(swarm, front)
        by_name(swarm, front)
        await outside_names_are_asked_of_the_user_s_server(swarm, front)
        others_reach_nothing(swarm, front)
        await several_networks_one_of_them_internal(swarm, front)
        await names_without_a_vip(swarm, front)
        await tasks_find_their_peers_before_they_listen(swarm, front)
        await packets_are_as_large_as_was_asked_for(swarm, front)
        await one_of_a_kind_on_each_node(swarm)
        for name in ("web", "client", "stranger", "inner", "both", "listed", "peers", "sized", "local"):
            await swarm.remove(name)
        await swarm.until(lambda: swarm.has_resource_counts(before), what="the hosts are as they were")


def by_address(swarm: OverlaySwarm, front: Front) -> None:
    for client in front.clients:
        for task in front.web:
            assert swarm.get(client, address(task, front.network)) == default_task_hostname(task.id)
    far = address(front.web[0], front.network)
    assert swarm.run_in(front.clients[1], "ping", "-c", "1", "-W", "2", far).returncode == 0
    assert swarm.run_in(front.clients[1], "ping", "-c", "1", "-W", "2", "-s", "4000", far).returncode == 0


async def by_vip(swarm: OverlaySwarm, front: Front) -> None:
    for client in front.clients:
        await swarm.wait_for_vip_backends(client, front.vip, front.web)
        answers = collections.Counter(swarm.get(client, front.vip) for _ in range(6))
        assert answers == {default_task_hostname(task.id): 2 for task in front.web}
    assert swarm.run_in(front.clients[0], "ping", "-c", "1", "-W", "2", front.vip).returncode == 0
    # A task reaches its own service, itself too.
    await swarm.wait_for_vip_backends(front.web[0], front.vip, front.web)
    mine = {swarm.get(front.web[0], front.vip) for _ in range(3)}
    assert mine == {default_task_hostname(task.id) for task in front.web}


def by_name(swarm: OverlaySwarm, front: Front) -> None:
    client = front.clients[0]
    everyone = {address(task, front.network) for task in front.web}
    first = next(task for task in front.web if task.slot == 1)
    for name, wanted in {
        "web": {front.vip},
        "WWW": {front.vip},
        "tasks.web": everyone,
        "tasks.www": everyone,
        "1.web": {address(first, front.network)},
        "web.front": {front.vip},
        "web.swarm": {front.vip},
    }.items():
        assert swarm.resolve(client, name) == (dnslib.RCODE.NOERROR, wanted), name
        assert swarm.resolve(client, name, "AAAA") == (dnslib.RCODE.NOERROR, set()), name
    assert front.vip in swarm.run_in(client, "ping", "-c", "1", "-W", "2", "web").stdout
    assert swarm.run_in(client, "wget", "-q", "-O", "-", "http://www/").stdout.strip() in {
        default_task_hostname(t.id) for t in front.web
    }


async def outside_names_are_asked_of_the_user_s_server(swarm: OverlaySwarm, front: Front) -> None:
    nodes = await swarm.client.nodes.list()
    near = next(task for task in front.clients if swarm.node_of(task, nodes) is swarm.nodes[0])
    with answering(swarm, swarm.nodes[0]) as asked:
        assert swarm.resolve(near, "example.org") == (dnslib.RCODE.NOERROR, {"192.0.2.77"})
        assert swarm.resolve(near, "web") == (dnslib.RCODE.NOERROR, {front.vip})
    assert asked == ["example.org."]


def others_reach_nothing(swarm: OverlaySwarm, front: Front) -> None:
    assert swarm.resolve(front.stranger, "web")[0] == dnslib.RCODE.NXDOMAIN
    assert swarm.resolve(front.stranger, "www.swarm")[0] == dnslib.RCODE.NXDOMAIN
    assert not swarm.get(front.stranger, front.vip, timeout_s=SOON_S)
    assert not swarm.get(front.stranger, address(front.web[0], front.network), timeout_s=SOON_S)
    for node in swarm.nodes:  # not even their own hosts
        command = [
            *node.location.nsenter,
            "busybox",
            "ping",
            "-c",
            "1",
            "-W",
            "1",
            address(front.web[0], front.network),
        ]
        assert subprocess.run(command, capture_output=True, check=False).returncode != 0


async def several_networks_one_of_them_internal(swarm: OverlaySwarm, front: Front) -> None:
    back = await swarm.create_network("back", internal=True)
    await swarm.create(service("inner", back, command=SERVE, replicas=2))
    await swarm.create(service("both", front.network, back, command=SERVE))
    inner = await swarm.running("inner", 2)
    (both,) = await swarm.running("both", 1)
    await swarm.wait_for_vip_backends(both, await swarm.vip("inner", back), inner)
    assert swarm.get(both, front.vip) in {default_task_hostname(task.id) for task in front.web}
    # Each side sees of it what is on its own network.
    for asker, network in ((front.clients[0], front.network), (inner[0], back)):
        vip = await swarm.vip("both", network)
        assert swarm.resolve(asker, "both") == (dnslib.RCODE.NOERROR, {vip})
        await swarm.wait_for_vip_backends(asker, vip, [both])
        assert swarm.resolve(asker, "tasks.both") == (dnslib.RCODE.NOERROR, {address(both, network)})
    assert not swarm.get(inner[0], front.vip, timeout_s=SOON_S)
    # No way out of an internal network; of the others there is one.
    host = swarm.nodes[0].address
    assert swarm.run_in(inner[0], "ping", "-c", "1", "-W", "1", host).returncode != 0
    assert swarm.run_in(both, "ping", "-c", "1", "-W", "2", host).returncode == 0
    assert swarm.resolve(inner[0], "example.org")[0] == dnslib.RCODE.NXDOMAIN


async def names_without_a_vip(swarm: OverlaySwarm, front: Front) -> None:
    spec = service("listed", front.network, command=SERVE, replicas=2, aliases=("also",))
    await swarm.create(msgspec.structs.replace(spec, endpoint=EndpointSpec(mode=EndpointMode.DNSRR)))
    tasks = await swarm.running("listed", 2)
    everyone = {address(task, front.network) for task in tasks}
    client = front.clients[0]

    async def is_known_everywhere() -> bool:  # the client's node learns of the last task a moment after the manager
        return swarm.resolve(client, "listed") == (dnslib.RCODE.NOERROR, everyone)

    await swarm.until(is_known_everywhere, what="the client's node knows both tasks")
    for name in ("also", "tasks.listed"):
        assert swarm.resolve(client, name) == (dnslib.RCODE.NOERROR, everyone)


async def tasks_find_their_peers_before_they_listen(swarm: OverlaySwarm, front: Front) -> None:
    peers = '[ $(nslookup -type=a tasks.peers | grep -c "^Address: 10") = 2 ]'
    script = f"httpd -p 81 -h /bin; until {peers} && nc peers 81 </dev/null; do sleep 0.1; done; {SERVE[-1]}"
    spec = service("peers", front.network, command=("sh", "-c", script), replicas=2)
    await swarm.create(
        msgspec.structs.replace(spec, endpoint=EndpointSpec(ports=(PortSpec(target=80, published=8100),)))
    )
    assert [task.closed_ports for task in await swarm.running("peers", 2)] == [(), ()]


async def packets_are_as_large_as_was_asked_for(swarm: OverlaySwarm, front: Front) -> None:
    """By default what the tunnel leaves of the link between the hosts; the way out has all of that."""
    small = await swarm.create_network("small", options={"mtu": "1300"})
    await swarm.create(service("sized", front.network, small))
    (task,) = await swarm.running("sized", 1)
    links = swarm.run_in(task, "ip", "link").stdout
    sizes = [line.split("mtu ")[1].split()[0] for line in links.splitlines() if ": eth" in line]
    assert sizes == ["1450", "1300", "1500"]


async def one_of_a_kind_on_each_node(swarm: OverlaySwarm) -> None:
    """A bridge network has the same addresses on every node, and nobody on another node is reached."""
    local = await swarm.create_network("local", driver=NetworkDriver.BRIDGE)
    await swarm.create(service("local", local, command=SERVE, replicas=3))
    tasks = await swarm.running("local", 3)
    vip = await swarm.vip("local", local)
    for task in tasks:
        await swarm.wait_for_vip_backends(task, vip, [task])
        assert {swarm.get(task, vip) for _ in range(3)} == {default_task_hostname(task.id)}
        other = next(one for one in tasks if one is not task)
        assert not swarm.get(task, address(other, local), timeout_s=SOON_S)


async def test_shutdown_removes_links_and_rules_after_tasks_are_gone() -> None:
    async with OverlaySwarm(1) as swarm:  # which looks for what is left
        before = [resource_counts(node) for node in swarm.nodes]
        await swarm.create(service("web"))
        await swarm.running("web", 1)
        await swarm.remove("web")
        await swarm.until(lambda: swarm.has_resource_counts(before), what="the task's own are gone")


async def test_tasks_that_outlive_their_network_do_not_disconnect_the_node() -> None:
    async with OverlaySwarm(1) as swarm:
        before = [resource_counts(node) for node in swarm.nodes]
        old, new = await swarm.create_network("old"), await swarm.create_network("new")
        await swarm.create(service("web", old))
        await swarm.running("web", 1)
        found = (await swarm.client.services.get("web")).service
        moved = msgspec.structs.replace(found.spec.task, networks=(NetworkAttachment(target=new),))
        await swarm.client.services.update(found, msgspec.structs.replace(found.spec, task=moved))
        await swarm.wait_for_update("web")
        await swarm.client.networks.remove("old")
        assert [len(task.networks) for task in await swarm.tasks("web")] == [1, 1], "the stopped one is still listed"
        await asyncio.to_thread(swarm.nodes[0].kill, "worker")  # so that there is a new session
        await swarm.client.services.scale("web", 2)
        await swarm.running("web", 2)
        # The tasks hear of the network's end before they hear of their own.
        await swarm.client.services.remove("web")
        await swarm.client.networks.remove("new")
        await swarm.until(lambda: swarm.has_resource_counts(before), what="the tasks have stopped")


async def test_processes_on_a_network_with_a_published_port() -> None:
    async with OverlaySwarm(3) as swarm:
        before = [resource_counts(node) for node in swarm.nodes]
        network = await swarm.create_network("front")
        spec = whoami_spec("web", PUBLISHED, replicas=3)
        joined = msgspec.structs.replace(spec.task, networks=(NetworkAttachment(target=network),))
        await swarm.create(msgspec.structs.replace(spec, task=joined))
        port = PortSpec(target=80, published=PUBLISHED + 1)
        shop = service("shop", network, command=SERVE, replicas=2)
        await swarm.create(msgspec.structs.replace(shop, endpoint=EndpointSpec(ports=(port,))))
        web, shops = await swarm.running("web", 3), await swarm.running("shop", 2)
        vip = await swarm.vip("web", network)
        for asker in (shops[0], web[0]):
            await swarm.wait_for_vip_backends(asker, vip, web, port=TARGET)
            said = [said_by(swarm.get(asker, vip, port=TARGET)) for _ in range(3)]
            assert set(said) == {task.id for task in web}
        assert swarm.resolve(web[0], "shop") == (dnslib.RCODE.NOERROR, {await swarm.vip("shop", network)})
        for node in swarm.nodes:
            assert {said_by(fetch(node, node.address, PUBLISHED)) for _ in range(6)} == {task.id for task in web}
            assert {fetch(node, node.address, PUBLISHED + 1) for _ in range(4)} == {
                default_task_hostname(task.id) for task in shops
            }
        hosts = name_files(web[0])
        assert f"{address(web[0], network)}\t{web[0].id[:12]}" in hosts
        assert "nameserver 127.0.0.11" in hosts
        for name in ("web", "shop"):
            await swarm.remove(name)
        await swarm.until(lambda: swarm.has_resource_counts(before), what="the hosts are as they were")


MAIL_STACK: Final = f"""
services:
  resolver:
    image: "{IMAGE}"
    command: >-
      busybox chroot /host {shutil.which("dnsmasq")} --no-daemon --conf-file= --no-resolv --no-hosts
      --address=/mail.test/192.0.2.9
    volumes: [/:/host:ro]
    stop_signal: SIGKILL
    networks: {{default: {{ipv4_address: 10.77.0.254}}}}
  admin: {{image: "{IMAGE}", command: sleep 3600, stop_signal: SIGKILL, dns: [10.77.0.254]}}
networks: {{default: {{driver: bridge, ipam: {{config: [{{subnet: 10.77.0.0/24}}]}}}}}}
"""


@pytest.mark.needs("dnsmasq")
async def test_a_dns_server_in_a_task_serves_others_at_its_fixed_address(tmp_path: Path) -> None:
    (tmp_path / "mail.yaml").write_text(MAIL_STACK)
    async with OverlaySwarm(1) as swarm:
        await swarm.manager.cli(
            "stack", "deploy", "-d", "--resolve-image=never", "-c", str(tmp_path / "mail.yaml"), "m"
        )
        (resolver,), (admin,) = await swarm.running("m_resolver", 1), await swarm.running("m_admin", 1)

        async def resolves() -> bool:
            return swarm.resolve(admin, "mail.test")[1] == {"192.0.2.9"}

        await swarm.until(resolves, what="dnsmasq responds")
        assert swarm.resolve(resolver, "resolver")[1] == {"10.77.0.254"}
        await swarm.manager.restart_daemon()
        await swarm.until(resolves, what="dnsmasq responds after the restart")
        assert [task.id for task in await swarm.running("m_resolver", 1)] == [resolver.id]


def name_files(task: Task) -> str:
    """Return the name files as a process sees them."""
    command = ["nsenter", "-t", str(task.status.pid), "-m", "-n", "cat", "/etc/hosts", "/etc/resolv.conf"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def said_by(body: str) -> str:
    """Return the task that a `whoami` answer names."""
    rows = dict(line.partition(": ")[::2] for line in body.splitlines())
    return rows.get("task", "")


def fetch(node: Node, host: str, port: int) -> str:
    """Return what an HTTP server answers to a program on a node's host."""
    command = [*node.location.nsenter, "busybox", "wget", "-q", "-O", "-", f"http://{host}:{port}/"]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=20).stdout.strip()


@contextmanager
def answering(swarm: OverlaySwarm, node: Node) -> Iterator[list[str]]:
    """Run a name server at `OUTSIDE`, an address of a node's host; yield the names that it was asked for."""
    asked: list[str] = []
    subprocess.run([*node.location.nsenter, "ip", "address", "add", f"{OUTSIDE}/32", "dev", "lo"], check=True)

    def make() -> socket.socket:
        made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        made.bind((OUTSIDE, 53))
        made.settimeout(0.1)
        return made

    def serve() -> None:
        while not done.is_set():
            try:
                data, client = sock.recvfrom(4096)
            except TimeoutError:
                continue
            question = dnslib.DNSRecord.parse(data)
            asked.append(str(question.q.qname))
            answer = question.reply()
            answer.add_answer(dnslib.RR(question.q.qname, rdata=dnslib.A("192.0.2.77")))
            sock.sendto(answer.pack(), client)

    done = threading.Event()
    with swarm.on_host(node, make) as sock:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield asked
        finally:
            done.set()
            thread.join()
