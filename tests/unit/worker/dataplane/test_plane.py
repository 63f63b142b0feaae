"""The data plane put together, with fakes for its sockets, its balancer and the clock."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import dnslib
import msgspec

from swarmpy.model.networking.endpoints import EndpointsUpdate, HostPort
from swarmpy.worker.dataplane.plane import DataPlane
from swarmpy.worker.dataplane.protocol import (
    Applied,
    Configure,
    Hello,
    NodePort,
    PortCleared,
    PortProblem,
    TaskGone,
    TaskNamespace,
    Tasks,
    TaskServed,
    ToWorker,
)
from swarmpy.worker.dataplane.sockets import Port
from swarmpy.worker.dataplane.store import load
from swarmpy.worker.dataplane.vip import CLAIM_SOCKET_PREFIX, candidates
from tests.support.clock import FakeClock, settle
from tests.support.dataplane import FakeBalancer, FakeNamespaces, FakeSockets, port, service, task
from tests.support.name_resolution import neighbour, network
from tests.support.ports import free_port

ADDRESS = "127.0.0.2"
ME = Configure(node_id="n1", cluster_id="c1")
WEB = EndpointsUpdate(
    revision=5,
    complete=True,
    services=(service("web", port("8080:80"), vip=3),),
    backends=(task("t1", "web", (80, 40001), slot=1), task("t2", "web", (80, 40002), slot=2)),
)


class Running:
    """A running data plane and its surroundings."""

    def __init__(self, folder: Path, sockets: FakeSockets, namespaces: FakeNamespaces) -> None:
        self.clock = FakeClock()
        self.balancer = FakeBalancer()
        self.told: list[ToWorker] = []
        self.sockets = sockets
        self.plane = DataPlane(
            directory=folder,
            data_address=ADDRESS,
            published_on=(ADDRESS,),
            dns_ports=(53,),
            clock=self.clock,
            sockets=sockets,
            balancer=self.balancer,
            namespaces=namespaces,
            rng=random.Random(1),
            resolv_conf=folder / "resolv.conf",
            on_message=self.told.append,
        )

    async def ask(self, name: str) -> list[str]:
        """Return the addresses that a program of this machine is told."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as asker:
            server = self.sockets.held[Port("udp", ADDRESS, 53)]
            asker.sendto(dnslib.DNSRecord.question(name).pack(), server.getsockname())
            async with asyncio.timeout(60.0):
                answer = await asyncio.get_running_loop().sock_recv(asker, 4096)
        return [str(row.rdata) for row in dnslib.DNSRecord.parse(answer).rr]

    @property
    def listening(self) -> set[str]:
        return {f"{key.address}:{key.port}" for key in self.balancer.listeners}


@contextlib.asynccontextmanager
async def running(
    folder: Path, sockets: FakeSockets | None = None, namespaces: FakeNamespaces | None = None
) -> AsyncIterator[Running]:
    provider = sockets or FakeSockets()
    made = Running(folder, provider, namespaces or FakeNamespaces())
    made.plane.restore()
    try:
        async with asyncio.TaskGroup() as tasks:
            life = tasks.create_task(made.plane.run())
            await settle()
            yield made
            life.cancel()
        await made.plane.close()
    finally:
        provider.close()


async def test_update_reaches_dns_load_balancer_and_listeners(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        assert node.balancer.calls == ["apply ['web'] ready ['t1', 't2']"], "in force before anything else runs"
        assert node.plane.applied() == Applied(revision=5, opening=True)
        await settle()
        prefix = candidates("n1")[0]
        assert node.listening == {f"{ADDRESS}:8080"}
        hello = node.plane.hello()
        assert (hello.vip_prefix, hello.cluster_id, hello.revision) == (prefix, "c1", 5)
        assert hello.dns_port != 0
        assert hello in node.told or [m for m in node.told if isinstance(m, Hello)][-1].vip_prefix == prefix


async def test_unreachable_node_is_avoided_until_the_worker_or_the_data_plane_restarts(tmp_path: Path) -> None:
    far = task("t3", "web", (80, 40003), slot=3, address="127.0.0.3")
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(msgspec.structs.replace(WEB, backends=(*WEB.backends, far)))
        await settle()
        assert len(await node.ask("tasks.web.swarm")) == 2
        node.plane.set_unreachable_nodes(frozenset({far.node_id}))
        assert node.balancer.calls[-2:] == ["apply ['web'] ready ['t1', 't2']", "resend ['t3']"]
        assert await node.ask("tasks.web.swarm") == [ADDRESS]
        assert await node.ask("3.web.swarm") == [far.address]
        node.plane.configure(ME)
        assert far in node.balancer.backends["web"]
        node.plane.set_unreachable_nodes(frozenset({far.node_id}))
    async with running(tmp_path) as node:
        assert far in node.balancer.backends["web"]


async def test_dnat_port_of_a_task_gets_an_ipv6_listener(tmp_path: Path) -> None:
    """The kernel translates IPv4 alone; a port outlives the data plane as the task does, and goes with it."""
    led = (NodePort(transport="tcp", port=80), NodePort(transport="udp", port=53))
    proxy = TaskNamespace(task_id="proxy", netns="/pins/proxy", port=free_port(), ports=led)
    namespaces = FakeNamespaces()
    namespaces.existing[Path(proxy.netns)] = 1
    async with running(tmp_path, namespaces=namespaces) as node:
        node.plane.update_task_dns(proxy)
        await settle()
        assert node.listening == {":::80", ":::53"}
        [behind] = node.balancer.backends["node port 80/tcp"]
        assert (behind.address, behind.ports) == (ADDRESS, (HostPort(target=80, port=80),))
    async with running(tmp_path, namespaces=namespaces) as node:
        assert node.listening == {":::80", ":::53"}
        node.plane.update_task_dns(TaskGone(task_id="proxy"))
        await settle()
        assert (node.listening, node.balancer.backends) == (set(), {})


async def test_vip_opens_on_the_first_local_dns_query(tmp_path: Path) -> None:
    at = f"{candidates('n1')[0]}.0.3"
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        await settle()
        assert await node.ask("web.swarm") == [at]
        assert f"{at}:80" in node.listening, "before the answer left"
    async with running(tmp_path) as node:
        assert f"{at}:80" in node.listening, "programs may know it for long"
        node.plane.apply(EndpointsUpdate(revision=6, removed_services=("web",)))
        await settle()
        assert node.listening == set()


async def test_service_binding_its_target_port_resolves_to_nodes(tmp_path: Path) -> None:
    fixed = EndpointsUpdate(
        revision=5,
        complete=True,
        services=(service("web", port("8080:80"), vip=3),),
        backends=(task("t1", "web", (80, 80)),),
    )
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(fixed)
        await settle()
        assert await node.ask("web.swarm") == [ADDRESS]
        assert node.listening == {f"{ADDRESS}:8080"}


async def test_the_vips_of_an_earlier_release_stay_open(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
    path = tmp_path / "endpoints.msgpack"
    path.write_bytes(msgspec.msgpack.encode(msgspec.structs.replace(load(path), asked=None)))
    async with running(tmp_path) as node:
        assert f"{candidates('n1')[0]}.0.3:80" in node.listening


async def test_withdrawn_task_is_busy_while_the_balancer_reports_it(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        node.balancer.busy_tasks = frozenset({"t1"})
        node.plane.apply(EndpointsUpdate(revision=6, removed_backends=("t1",)))
        assert node.balancer.calls[-1] == "apply ['web'] ready ['t2']"
        assert node.plane.applied() == Applied(revision=6, busy=("t1",), opening=True)


async def test_a_removed_service_leaves_nothing(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        await settle()
        node.plane.apply(EndpointsUpdate(revision=6, removed_services=("web",)))
        assert node.balancer.calls[-2:] == ["apply [] ready []", "remove web"]
        await settle()
        assert node.listening == set()


async def test_an_older_update_changes_nothing(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        node.plane.apply(EndpointsUpdate(revision=4, removed_services=("web",)))
        assert node.plane.applied() == Applied(revision=5, opening=True)
        assert set(node.balancer.backends) == {"web"}


async def test_a_restarted_data_plane_serves_what_the_last_one_did(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        await settle()
        first = node.plane.hello()
        listening = node.listening
    async with running(tmp_path) as node:
        hello = node.plane.hello()
        assert (hello.revision, hello.cluster_id, hello.vip_prefix) == (5, "c1", first.vip_prefix)
        assert node.listening == listening
        assert [b.task_id for b in node.balancer.backends["web"]] == ["t1", "t2"]


async def test_another_cluster_wipes_what_the_last_one_left(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        await settle()
    async with running(tmp_path) as node:
        node.plane.configure(Configure(node_id="n1", cluster_id="c2"))
        await settle()
        assert node.plane.hello().revision == 0
        assert node.listening == set()
        assert node.balancer.backends == {}


async def test_ports_and_dns_work_without_vips_and_the_cause_is_reported(tmp_path: Path) -> None:
    sockets = FakeSockets()
    sockets.taken |= {f"{CLAIM_SOCKET_PREFIX}{prefix}" for prefix in candidates("n1")}
    async with running(tmp_path, sockets) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        await settle()
        assert await node.ask("web.swarm") == [ADDRESS]
        assert node.listening == {f"{ADDRESS}:8080"}
        assert ["/16" in p.message for p in node.plane.problems()] == [True]
        sockets.taken = {"node/netfilter"}
        await node.clock.advance(10.0)
        assert node.plane.problems() == ()
        assert node.plane.hello().vip_prefix == candidates("n1")[0]


async def test_port_problem_is_reported_and_cleared(tmp_path: Path) -> None:
    sockets = FakeSockets()
    taken = Port("tcp", ADDRESS, 8080)
    sockets.failing.add(taken)
    async with running(tmp_path, sockets) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        await settle()
        (problem,) = node.plane.problems()
        assert problem in node.told
        assert "a test says so" in problem.message
        sockets.failing.clear()
        await node.clock.advance(20.0)
        assert node.plane.problems() == ()
        assert PortCleared(transport="tcp", address=ADDRESS, port=8080) in node.told
        assert isinstance(problem, PortProblem)


async def test_restart_detects_port_conflicts_immediately(tmp_path: Path) -> None:
    sockets = FakeSockets()
    sockets.failing.add(Port("tcp", ADDRESS, 8080))
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        await settle()
    node = Running(tmp_path, sockets, FakeNamespaces())
    node.plane.restore()
    await node.plane.listen()
    assert [problem.port for problem in node.plane.problems()] == [8080]
    sockets.close()


async def test_restart_binds_vips_before_accepting_the_worker(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        await settle()
        (at,) = await node.ask("web.swarm")
    sockets = FakeSockets()
    node = Running(tmp_path, sockets, FakeNamespaces())
    node.plane.restore()
    await node.plane.listen()
    assert node.listening == {f"{ADDRESS}:8080", f"{at}:80"}
    for listener, _, _ in node.balancer.listeners.values():
        listener.close()
    sockets.close()


async def test_counters_have_all_parts(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        counters = node.plane.counters()
        assert [row.service_id for row in counters.balancer] == ["web"]
        assert counters.dns["cache_hits"] == 0
        assert counters.rss_bytes > 1 << 20
        assert counters.loop_lag_max_s >= 0.0


async def test_close_drains_then_unlistens_then_closes(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        await settle()
    assert [call.split()[0] for call in node.balancer.calls[-3:]] == ["drain", "unlisten", "close"]


async def test_restart_restores_task_dns_and_drops_missing_namespaces(
    tmp_path: Path,
) -> None:
    namespaces = FakeNamespaces()
    tasks = [TaskNamespace(task_id=f"t{n}", netns=f"/pins/t{n}", port=free_port()) for n in (1, 2)]
    namespaces.existing = {Path(namespace.netns): n for n, namespace in enumerate(tasks)}
    async with running(tmp_path, namespaces=namespaces) as node:
        node.plane.configure(ME)
        node.plane.update_task_dns(Tasks(tasks=tuple(tasks)))
        await settle()
        served = [TaskServed(task_id="t1"), TaskServed(task_id="t2")]
        assert [m for m in node.told if isinstance(m, TaskServed)] == served
    del namespaces.existing[Path("/pins/t2")]
    async with running(tmp_path, namespaces=namespaces) as node:
        problems = {m.task_id: m.problem for m in node.told if isinstance(m, TaskServed)}
        assert problems["t1"] == ""
        assert "no namespace" in problems["t2"]
        node.plane.update_task_dns(TaskGone(task_id="t1"))
    async with running(tmp_path, namespaces=namespaces) as node:
        assert not [m for m in node.told if isinstance(m, TaskServed)]


async def test_network_only_update_is_saved_and_skips_the_balancer(tmp_path: Path) -> None:
    update = EndpointsUpdate(revision=6, networks=(network(1),), neighbours=(neighbour("t1", "web", "10.1.0.2"),))
    async with running(tmp_path) as node:
        node.plane.configure(ME)
        node.plane.apply(WEB)
        calls = len(node.balancer.calls)
        node.plane.apply(update)
        assert (len(node.balancer.calls), node.plane.applied().revision) == (calls, 6)
    saved = load(tmp_path / "endpoints.msgpack").endpoints
    assert (saved.networks, saved.neighbours) == (update.networks, update.neighbours)
