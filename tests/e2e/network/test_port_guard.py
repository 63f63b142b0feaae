"""Who reaches published ports and the ports of tasks, and under which address, without any firewall on the nodes."""

from __future__ import annotations

import asyncio
import socket
import sys
from dataclasses import replace
from functools import partial

import pytest

from scripts.cluster import Cluster, until
from scripts.cluster.internet import Internet, Site
from scripts.cluster.node import NodeLocation
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.networking.endpoints import Transport
from swarmpy.util.addresses import PUBLIC_CLIENT_ADDRESS
from swarmpy.worker.dataplane.store import load_endpoints
from swarmpy.worker.firewall.guard_plan import GuardPlan, PortGroup
from swarmpy.worker.firewall.guard_table import GuardTable
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.network.link import routing
from tests.e2e.test_ipv6_clients import seen_address
from tests.support.netlab import Namespace, tcp_probe, tcp_server
from tests.support.nft_host import HOST, KEY, LINKS, OUTSIDE, HostLab

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables", "ipv6")]

OFFICE, STRANGER = 8, 9
MASKED = str(PUBLIC_CLIENT_ADDRESS)
REPORT_PEER = """
import contextlib, os, select, socket
ports = {int(value) for name, value in os.environ.items() if name.startswith("PORT")} | {5432, 6379, 8000}
tcp = [socket.create_server(("", port)) for port in ports if PLAIN == (port >= 20000)]
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 0 if PLAIN else 8000))
while True:
    ready = select.select([*tcp, udp], [], [])[0][0]
    if ready is udp:
        peer = udp.recvfrom(1)[1]
        udp.sendto(peer[0].encode(), peer)
    else:
        sock, peer = ready.accept()
        with sock, contextlib.suppress(OSError):
            sock.send(peer[0].encode())
            while sock.recv(1000):
                pass
"""


async def is_dropped(location, address, port):
    def connect():
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with open_in(location.netns, lambda: socket.socket(family)) as sock:
            sock.settimeout(0.3)
            try:
                sock.connect((address, port))
            except OSError as error:
                return isinstance(error, TimeoutError)
            return False

    return await asyncio.to_thread(connect)


async def is_served(location, address, port):
    def request():
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with open_in(location.netns, lambda: socket.socket(family)) as sock:
            sock.settimeout(0.5)
            try:
                sock.connect((address, port))
                return bool(sock.recv(100))
            except OSError:
                return False

    return await asyncio.to_thread(request)


async def create(cluster, name, *flags, is_plain=False):
    """Create a service on the worker, and return the command's output."""
    command = ("--process", sys.executable, "-c", f"PLAIN = {is_plain}{REPORT_PEER}")
    done = await cluster.manager.cli(
        "service", "create", "--detach", f"--name={name}", "--constraint=node.role==worker", *flags, *command
    )
    return done.out + done.err


async def private_port(cluster, name):
    service_id = (await cluster.client.services.get(name)).service.id

    async def find():
        tasks = [task for task in await cluster.client.tasks.list() if task.service_id == service_id and task.ready]
        return next((port.port for task in tasks for port in task.host_ports if not port.address), None)

    return await until(find, what=f"{name} is ready")


async def ruleset_has(node, text):
    return text in await asyncio.to_thread(Namespace(node.location.netns).ruleset)


async def test_public_clients_reach_only_what_is_meant_for_them():
    internet = Internet({})
    async with Cluster(workers=1, spec=ClusterSpec(heartbeat_period_s=20.0), network=internet) as cluster:
        manager, (worker,) = cluster.manager, cluster.workers
        office, stranger = internet.locate(OFFICE), internet.locate(STRANGER)
        await manager.cli("network", "create", "--driver", "overlay", "net")
        ports = ("5432:5432", "6379:6379,mode=host", "81:8000", "81:8000/udp", f"82:8000,allow={office.address}")
        output = await create(cluster, "db", "--network=net", *(f"--publish={port}" for port in ports))
        assert "the database port 5432 of db is closed to public clients" in output
        await create(cluster, "plain", "--publish=83:8000", is_plain=True)
        container_port, process_port = await private_port(cluster, "db"), await private_port(cluster, "plain")

        await until(partial(ruleset_has, manager, "port-0.0.0.0-81-udp"), what="the kernel forwards the ports")
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            assert await seen_address(stranger, manager.address, 81, kind) == MASKED
        assert await seen_address(office, manager.address, 82) == MASKED
        assert await seen_address(stranger, manager.address, 83) == MASKED
        assert await seen_address(stranger, "2001:db8::2", 83) == MASKED
        for port in (5432, 6379, process_port):
            assert await seen_address(manager.location, worker.address, port)
        closed = [(worker.address, port) for port in (82, 5432, 6379, process_port, container_port)]
        closed += [(manager.address, 5432), ("2001:db8::1", 5432), ("2001:db8::2", 6379)]
        assert all(await asyncio.gather(*(is_dropped(stranger, *target) for target in closed)))

        edit = output.partition("`swarmpy service update ")[2].partition("`")[0].replace("ADDRESS", office.address)
        await manager.cli("service", "update", "--detach", *edit.split())
        assert await seen_address(office, manager.address, 5432) == MASKED
        assert await is_dropped(stranger, manager.address, 5432)

        # As after a reboot, a new worker finds no rules in the kernel, and no manager responds.
        def is_saved():
            saved = load_endpoints(worker.state_dir)
            allowed = [port.allow for row in saved.services for port in row.ports if port.published == 5432]
            return allowed == [(f"{office.address}/32",)]

        await until(partial(asyncio.to_thread, is_saved), what="the worker has saved its endpoints")
        manager.freeze()
        try:
            worker.freeze("worker")
            await asyncio.to_thread(Namespace(worker.location.netns).run, "nft", "flush", "ruleset")
            await asyncio.to_thread(worker.kill, "worker")
            for rule in ("@process_ports drop", "!= @nodes drop"):
                await until(partial(ruleset_has, worker, rule), what=f"the rule `{rule}` is back")
            assert all(
                await asyncio.gather(*(is_dropped(stranger, worker.address, port) for port in (5432, process_port)))
            )
            for port in (process_port, container_port, 6379):
                assert await seen_address(manager.location, worker.address, port)
        finally:
            manager.thaw()


async def test_private_clients_keep_their_access_and_the_load_balancer_masks_public_ones():
    site = Site(1)
    internet = Internet({1: site, 2: site, OFFICE: site, STRANGER: site})
    options = ("--stop-tasks", "--publish-driver=balancer")
    async with Cluster(workers=1, network=internet, options=options) as cluster:
        manager, neighbor, stranger = cluster.manager, internet.locate(OFFICE), internet.locate(STRANGER)
        # A public client whose packets a router forwards to the node.
        Namespace(stranger.netns).ip(
            "address add 198.51.100.7/32 dev eth0", f"route add {manager.address} dev eth0 src 198.51.100.7"
        )
        Namespace(manager.location.netns).ip("route add 198.51.100.7 dev eth0")
        await manager.cli("network", "create", "--driver", "overlay", "net")
        await create(cluster, "db", "--network=net", "-p", "5432:5432", "-p", "81:8000", "-p", "81:8000/udp")
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            assert await seen_address(stranger, manager.address, 81, kind) == MASKED
        assert await seen_address(neighbor, manager.address, 5432) == manager.address
        assert await is_dropped(stranger, manager.address, 5432)

        await cluster.workers[0].cli("swarm", "leave")
        assert not await ruleset_has(cluster.workers[0], "swarmpy_guard")


async def test_a_forwarded_port_stays_closed_without_the_guards_table():
    internet = Internet({})
    async with Cluster(workers=1, spec=ClusterSpec(heartbeat_period_s=20.0), network=internet) as cluster:
        (worker,), office, stranger = cluster.workers, internet.locate(OFFICE), internet.locate(STRANGER)
        await cluster.manager.cli("network", "create", "--driver", "overlay", "net")
        ports = (
            f"82:8000,allow={office.address}",
            f"6379:6379,mode=host,allow={office.address}",
            "84:5432,allow=10.1.0.0/16",
        )
        await create(cluster, "db", "--network=net", *(f"--publish={port}" for port in ports))
        await until(partial(ruleset_has, worker, "port-0.0.0.0-82-tcp"), what="the kernel forwards the port")
        targets = [(address, port) for address in (worker.address, "2001:db8::2") for port in (82, 6379)]
        for port in (82, 6379):
            assert await seen_address(office, worker.address, port)
        (task,) = (path for path in (worker.state_dir / "run" / "netns").iterdir() if path.name != "fabric")

        for harm in ("flush ruleset inet", "flush ruleset"):
            worker.freeze("worker")
            try:
                await asyncio.to_thread(Namespace(worker.location.netns).run, "nft", harm)
                served = await asyncio.gather(*(is_served(stranger, *target) for target in targets))
                assert served == [False] * len(targets), harm
                if harm.endswith("inet"):
                    assert await seen_address(office, worker.address, 6379)
            finally:
                worker.thaw()
            await until(partial(ruleset_has, worker, "swarmpy_guard"), what="the guard is back")
            assert await seen_address(office, worker.address, 6379)
        assert await seen_address(NodeLocation("", task), worker.address, 84), "a task passes every list"


def test_a_device_that_only_has_a_name_like_ours_is_not_trusted(tmp_path):
    plan = GuardPlan(restricted=(PortGroup("", (), frozenset({(Transport.TCP, 6379)})),))
    with HostLab(tmp_path) as lab, tcp_server(lab.host, "0.0.0.0", 6379):
        spine = lab.namespace("spine")
        lab.wire(lab.host, "spine0", spine, "eth0")
        lab.host.ip("address add 10.8.0.1/24 dev spine0")
        spine.ip("address add 10.8.0.2/24 dev eth0")
        assert spine.can_reach("10.8.0.1", 6379)
        GuardTable(KEY).sync(lab.socket, plan)
        assert not spine.can_reach("10.8.0.1", 6379)
        assert lab.tasks[0].can_reach(HOST, 6379)

        spine.ip("route add default via 10.8.0.1")
        lab.outside.ip(f"route add 10.8.0.0/24 via {HOST}")
        lab.table.links = replace(LINKS, is_router=False, lookalikes=lab.host.call(lambda: routing.lookalikes(KEY)))
        with tcp_server(lab.outside, OUTSIDE, 80), tcp_server(spine, "10.8.0.2", 80):
            assert spine.can_reach(OUTSIDE, 80)
            lab.table.ensure()
            assert not spine.can_reach(OUTSIDE, 80)
            assert not lab.outside.can_reach("10.8.0.2", 80)
            assert lab.tasks[0].can_reach("10.8.0.2", 80)


def test_a_kernel_without_routing_lookups_for_inet_tables_closes_the_port_too(tmp_path):
    class WithoutFib:
        def __init__(self, sock):
            self._sock, self.request = sock, sock.request

        def commit(self, batch):
            if any(b"fib\0" in request.payload for request in batch.requests):
                raise SwarmError(Code.NOT_FOUND, "no such expression")
            self._sock.commit(batch)

    plan = GuardPlan(restricted=(PortGroup("", (), frozenset({(Transport.TCP, 6379)})),))
    with HostLab(tmp_path) as lab, tcp_server(lab.host, HOST, 6379):
        assert tcp_probe(lab.outside, HOST, 6379)
        table = GuardTable("key")
        for _ in range(2):
            table.sync(WithoutFib(lab.socket), plan, verify=True)
            assert not lab.outside.can_reach(HOST, 6379)
