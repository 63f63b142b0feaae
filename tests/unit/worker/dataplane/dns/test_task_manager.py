"""Tests of the DNS servers inside task namespaces."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import dnslib
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import EndpointsUpdate, ServiceEndpoint
from swarmpy.worker.dataplane.dns.forwarder import Forwarder, ForwardTimeouts
from swarmpy.worker.dataplane.dns.resolvers import HostDnsServers
from swarmpy.worker.dataplane.dns.task_manager import CHECK_INTERVAL_S, TaskDnsManager
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER, TaskNamespace, TaskServed
from swarmpy.worker.dataplane.sockets import InProcessSocketProvider
from tests.support.clock import FakeClock, settle
from tests.support.dataplane import FakeNamespaces, task
from tests.support.name_resolution import (
    DnsHarness,
    FakeUpstream,
    answer_records,
    dns_query,
    neighbour,
    network,
    reply,
    run_upstreams,
    service_on_networks,
)
from tests.support.ports import free_port

DEADLINE_S = 60.0
MACHINES, OWN = "127.0.0.12", "127.0.0.13"
UPDATE = EndpointsUpdate(
    revision=1,
    services=(service_on_networks("web", {"net1": "10.1.0.2"}),),
    backends=(task("w1", "id-web"),),
    networks=(network(1),),
    neighbours=(neighbour("w1", "web", "10.1.0.11"), neighbour("t1", "client", "10.1.0.12")),
)


class Servers:
    """Task servers whose namespaces are all this process's own, at free ports."""

    def __init__(self, folder: Path, upstream_port: int) -> None:
        self.world = DnsHarness(UPDATE)
        self.clock = FakeClock()
        self.namespaces = FakeNamespaces()
        self.sockets = InProcessSocketProvider()
        self.served: list[TaskServed] = []
        self.lost = 0
        self.forwarder = Forwarder(
            clock=self.clock, rng=random.Random(1), port=upstream_port, timeouts=ForwardTimeouts(try_s=0.1, total_s=0.3)
        )
        resolv_conf = folder / "resolv.conf"
        resolv_conf.write_text(f"nameserver {MACHINES}\n")
        self.tasks = TaskDnsManager(
            self.world.zone,
            clock=self.clock,
            forwarder=self.forwarder,
            resolvers=HostDnsServers(resolv_conf, clock=self.clock, is_own=lambda _: False),
            namespaces=self.namespaces,
            sockets=self.sockets,
            on_served=self.served.append,
            on_lost=self._on_lost,
        )

    def _on_lost(self) -> None:
        self.lost += 1

    def namespace(
        self,
        task_id: str = "t1",
        *,
        forward: bool = True,
        servers: tuple[str, ...] = (),
        networks: tuple[str, ...] = (),
    ) -> TaskNamespace:
        """Pin a namespace for a task, and return what the worker says of it."""
        path = Path("/pins") / task_id
        self.namespaces.existing[path] = len(self.namespaces.existing) + 1
        port = free_port()
        return TaskNamespace(
            task_id=task_id, netns=str(path), port=port, forward=forward, servers=servers, networks=networks
        )

    async def serve(self, *namespaces: TaskNamespace) -> None:
        self.tasks.serve(namespaces)
        await settle()

    def apply(self, update: EndpointsUpdate) -> None:
        """Bring zone and servers to an update as the data plane does."""
        change = self.world.table.apply(update)
        assert change is not None
        tokens = self.world.zone.apply(change)
        self.tasks.changed(tokens, change.moves.tasks, networks=bool(change.moves.networks))


@contextlib.asynccontextmanager
async def running(folder: Path, upstream_port: int = 53) -> AsyncIterator[Servers]:
    made = Servers(folder, upstream_port)
    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks:
        lives = [tasks.create_task(made.forwarder.run()), tasks.create_task(made.tasks.run())]
        await settle()
        try:
            yield made
        finally:
            for life in lives:
                life.cancel()
            await made.tasks.close()
            made.sockets.close()


async def ask(namespace: TaskNamespace, name: str, *, tcp: bool = False) -> list[str]:
    """Ask in a namespace as a resolver does."""
    packet = dns_query(name)
    if tcp:
        reader, writer = await asyncio.open_connection(TASK_NAME_SERVER, namespace.port)
        writer.write(len(packet).to_bytes(2, "big") + packet)
        answer = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
        writer.close()
        await writer.wait_closed()
        return answer_records(answer)
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        sock.connect((TASK_NAME_SERVER, namespace.port))
        sock.send(packet)
        return answer_records(await asyncio.get_running_loop().sock_recv(sock, 4096))


def is_free(namespace: TaskNamespace) -> bool:
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            for sock in (tcp, udp):
                sock.bind((TASK_NAME_SERVER, namespace.port))
        except OSError:
            return False
        return True


async def test_stacks_on_one_network_resolve_their_own_short_names(tmp_path: Path) -> None:
    numbers = {"shop": 3, "blog": 4}
    update = EndpointsUpdate(
        revision=2,
        services=tuple(
            service_on_networks(f"{stack}_db", {"net1": f"10.1.0.{n}"}, aliases={"net1": ["db", "any"]}, stack=stack)
            for stack, n in numbers.items()
        ),
        backends=tuple(task(stack, f"id-{stack}_db", slot=1) for stack in numbers),
        neighbours=tuple(
            replace(neighbour(stack, f"{stack}_db", f"10.1.1.{n}"), hostname="pg-1") for stack, n in numbers.items()
        ),
    )
    async with running(tmp_path) as it:
        it.apply(update)
        clients = {stack: replace(it.namespace(f"in-{stack}", networks=("net1",)), stack=stack) for stack in numbers}
        outsider = it.namespace("t1")
        await it.serve(outsider, *clients.values())
        for stack, n in numbers.items():
            for name in ("db", "db.net-1"):
                assert await ask(clients[stack], name) == [f"10.1.0.{n}"]
            for name in ("tasks.db", "1.db", "pg-1"):
                assert await ask(clients[stack], name) == [f"10.1.1.{n}"]
        assert await ask(clients["shop"], "db.blog") == ["10.1.0.4"]
        assert await ask(clients["shop"], "any") == await ask(outsider, "db") == ["10.1.0.3", "10.1.0.4"]


async def test_hostname_of_a_missing_member_does_not_resolve_to_another_stack(tmp_path: Path) -> None:
    def service(stack: str, name: str) -> ServiceEndpoint:
        endpoint = service_on_networks(f"{stack}_{name}", {"net1": ""}, stack=stack)
        return replace(endpoint, first_hostname=f"{name}-1")

    update = EndpointsUpdate(
        revision=2,
        services=(service("staging", "pg"), service("shop", "pg"), service("shop", "mq")),
        backends=(task("p", "id-shop_pg", slot=2), task("m", "id-shop_mq", slot=2)),
        neighbours=(
            replace(neighbour("p", "shop_pg", "10.1.1.3"), hostname="pg-2"),
            replace(neighbour("m", "shop_mq", "10.1.1.4"), hostname="mq-2"),
        ),
    )
    async with running(tmp_path) as it:
        it.apply(update)
        staging = replace(it.namespace("in-staging", networks=("net1",)), stack="staging")
        outsider = it.namespace("t1")
        await it.serve(staging, outsider)
        assert await ask(staging, "pg-2.swarm") == ["NXDOMAIN"]
        assert await ask(staging, "mq-2.swarm") == ["10.1.1.4"]
        assert await ask(outsider, "pg-2.swarm") == ["10.1.1.3"]
        it.apply(EndpointsUpdate(revision=3, removed_services=("id-staging_pg",)))
        assert await ask(staging, "pg-2.swarm") == ["10.1.1.3"]


async def test_client_is_identified_by_its_socket(tmp_path: Path) -> None:
    async with running(tmp_path) as it:
        inside, outsider = it.namespace("t1"), it.namespace("t2")
        await it.serve(inside, outsider)
        assert it.served == [TaskServed(task_id="t1"), TaskServed(task_id="t2")]
        assert await ask(inside, "web") == await ask(inside, "web", tcp=True) == ["10.1.0.2"]
        assert await ask(outsider, "web.swarm") == await ask(outsider, "web", tcp=True) == ["127.0.0.2"]
        assert it.tasks.counters()["noerror"] == 4


async def test_scope_follows_neighbour_row_and_registration(tmp_path: Path) -> None:
    async with running(tmp_path) as it:
        told_of, with_row = it.namespace("t2", networks=("net1",)), it.namespace("t1")
        await it.serve(told_of, with_row)
        assert await ask(told_of, "web") == await ask(with_row, "web") == ["10.1.0.2"]
        it.apply(EndpointsUpdate(revision=2, removed_neighbours=("t1",)))
        assert await ask(with_row, "web") == ["127.0.0.2"]
        assert await ask(told_of, "web") == ["10.1.0.2"]
        it.apply(EndpointsUpdate(revision=3, services=(service_on_networks("web", {"net1": "10.1.0.99"}),)))
        assert await ask(told_of, "web") == ["10.1.0.99"]
        assert it.tasks.counters()["noerror"] == 5, "of scopes that are no more, too"


async def test_sockets_of_removed_namespaces_are_closed(tmp_path: Path) -> None:
    async with running(tmp_path) as it:
        one, two, three = (it.namespace(f"t{n}") for n in (1, 2, 3))
        await it.serve(one, two, three)
        it.tasks.erase("t1")
        await settle()
        assert is_free(one)
        it.tasks.replace([three])
        await settle()
        assert is_free(two)
        del it.namespaces.existing[Path(three.netns)]
        await it.clock.advance(CHECK_INTERVAL_S)
        assert is_free(three)
        assert (it.tasks.registered, it.lost) == ((), 1)
        assert it.served[-1].problem


async def test_recreated_namespace_is_rebound_and_repeats_are_ignored(tmp_path: Path) -> None:
    async with running(tmp_path) as it:
        namespace = it.namespace()
        await it.serve(namespace)
        await it.serve(namespace)
        assert it.served == [TaskServed(task_id="t1")] * 2
        assert len(it.namespaces.entered) == 2, "once for each of its sockets"
        it.namespaces.existing[Path(namespace.netns)] = 99
        await it.clock.advance(CHECK_INTERVAL_S)
        assert len(it.namespaces.entered) == 4
        assert await ask(namespace, "web") == ["10.1.0.2"]


async def test_new_task_does_not_recheck_other_namespaces(tmp_path: Path) -> None:
    async with running(tmp_path) as it:
        for number in range(5):
            await it.serve(it.namespace(f"t{number}"))
        assert [path.name for path in it.namespaces.checked] == [f"t{number}" for number in range(5)]
        await it.clock.advance(CHECK_INTERVAL_S)
        assert len(it.namespaces.checked) == 10


async def test_queries_during_a_restart_are_answered_afterwards(tmp_path: Path) -> None:
    async with running(tmp_path) as it:
        namespace = it.namespace()
        await it.serve(namespace)
        await it.tasks.close()
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.connect((TASK_NAME_SERVER, namespace.port))
            sock.send(dns_query("web"))
            await it.clock.advance(CHECK_INTERVAL_S)
            assert answer_records(await asyncio.get_running_loop().sock_recv(sock, 4096)) == ["10.1.0.2"]
        assert len(it.namespaces.entered) == 2, "they are the same sockets"


async def test_sockets_of_tasks_that_exited_during_a_restart_are_released(tmp_path: Path) -> None:
    async with running(tmp_path) as it:
        with await it.sockets.share("77/udp/53", lambda: socket.socket(type=socket.SOCK_DGRAM)) as left:
            it.tasks.replace([])
            await settle()
            with await it.sockets.share("77/udp/53", lambda: socket.socket(type=socket.SOCK_DGRAM)) as another:
                assert os.fstat(another.fileno()).st_ino != os.fstat(left.fileno()).st_ino


async def test_start_failure_is_reported_and_retried(tmp_path: Path) -> None:
    async with running(tmp_path) as it:
        namespace = it.namespace()
        it.namespaces.error = SwarmError(Code.PERMISSION_DENIED, "this process is not root")
        await it.serve(namespace)
        assert it.served == [TaskServed(task_id="t1", problem="this process is not root")]
        it.namespaces.error = None
        await it.clock.advance(CHECK_INTERVAL_S)
        assert it.served[-1] == TaskServed(task_id="t1")
        assert await ask(namespace, "web") == ["10.1.0.2"]


async def test_port_in_use_by_the_task_is_reported(tmp_path: Path) -> None:
    async with running(tmp_path) as it:
        namespace = it.namespace()
        with socket.socket(type=socket.SOCK_DGRAM) as taken:
            taken.bind((TASK_NAME_SERVER, namespace.port))
            await it.serve(namespace)
        assert "it is in use by another process" in it.served[0].problem


async def test_external_names_go_to_host_or_task_servers_or_are_refused(tmp_path: Path) -> None:
    port = free_port()
    upstreams = {
        MACHINES: FakeUpstream(lambda packet, _: [reply(packet, "192.0.2.1")]),
        OWN: FakeUpstream(lambda packet, _: [reply(packet, "192.0.2.2")]),
    }
    async with run_upstreams(upstreams, port), running(tmp_path, port) as it:
        plain, own, closed = it.namespace("t1"), it.namespace("t2", servers=(OWN,)), it.namespace("t3", forward=False)
        await it.serve(plain, own, closed)
        entered = len(it.namespaces.entered)
        for tcp in (False, True):
            assert await ask(plain, "example.com", tcp=tcp) == ["192.0.2.1"]
            assert len(it.namespaces.entered) == entered + tcp
            assert await ask(own, "example.com", tcp=tcp) == ["192.0.2.2"]
            assert len(it.namespaces.entered) == entered + 1 + tcp, "a task's own servers are asked from inside"
            assert await ask(closed, "example.com", tcp=tcp) == ["NXDOMAIN"]
        assert await ask(plain, "secret.swarm") == ["NXDOMAIN"]
        assert await ask(plain, "tasks.web.swarm") == ["10.1.0.11"]
        assert {name for upstream in upstreams.values() for name, _ in upstream.queries} == {"example.com."}
        assert it.tasks.counters()["forwarded"] == 4


async def test_own_dns_server_is_not_used_as_an_upstream(tmp_path: Path) -> None:
    port = free_port()
    upstreams = {
        MACHINES: FakeUpstream(lambda packet, _: [reply(packet, "192.0.2.1")]),
        OWN: FakeUpstream(lambda packet, _: [reply(packet, "192.0.2.2")]),
        TASK_NAME_SERVER: FakeUpstream(lambda packet, _: [reply(packet, "192.0.2.3")]),
    }
    async with run_upstreams(upstreams, port), running(tmp_path, port) as it:
        alone = it.namespace("t1", servers=(TASK_NAME_SERVER,))
        beside = it.namespace("t2", servers=(TASK_NAME_SERVER, OWN))
        await it.serve(alone, beside)
        assert await ask(alone, "example.com") == ["192.0.2.1"]
        assert await ask(beside, "example.com") == ["192.0.2.2"]


async def test_upstream_timeout_is_servfail_and_does_not_block_others(tmp_path: Path) -> None:
    port = free_port()
    async with run_upstreams({MACHINES: FakeUpstream(lambda *_: [])}, port), running(tmp_path, port) as it:
        namespace = it.namespace()
        await it.serve(namespace)
        reader, writer = await asyncio.open_connection(TASK_NAME_SERVER, namespace.port)
        for number, name in enumerate(("example.com", "web"), 1):
            packet = dns_query(name, number=number)
            writer.write(len(packet).to_bytes(2, "big") + packet)
        answers = []
        for _ in range(2):
            size = int.from_bytes(await reader.readexactly(2), "big")
            answers.append(dnslib.DNSRecord.parse(await reader.readexactly(size)))
        assert [a.header.id for a in answers] == [2, 1]
        assert answers[1].header.rcode == dnslib.RCODE.SERVFAIL
        writer.close()
        await writer.wait_closed()


async def test_removing_a_task_cancels_its_queries(tmp_path: Path) -> None:
    port = free_port()
    async with run_upstreams({OWN: FakeUpstream(lambda *_: [])}, port), running(tmp_path, port) as it:
        namespace = it.namespace(servers=(OWN,))
        await it.serve(namespace)
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.sendto(dns_query("example.com"), (TASK_NAME_SERVER, namespace.port))
            await settle()
            it.tasks.erase("t1")
            await settle()
            assert is_free(namespace)
