"""Tests of VIP ports, with nftables redirects and with direct binds."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.worker.dataplane.dns.zone import ServiceNameTarget
from swarmpy.worker.dataplane.endpoints import EndpointTable
from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.dataplane.sockets import Port
from swarmpy.worker.dataplane.vip_ports import PRIVATE_PORTS, VipPortManager
from swarmpy.worker.dataplane.vip_table import PREFIX, VIPS, VipTable
from tests.support.dataplane import FakeSockets, port, service, task
from tests.support.netfilter import FakeNetfilter

HTTP, HTTPS = ListenKey("127.40.0.3", 80), ListenKey("127.40.0.3", 443)


class World:
    """One service, and the kernel's netfilter if this process may use it."""

    def __init__(self, *, may_lead: bool) -> None:
        self.sockets = FakeSockets()
        self.kernel = FakeNetfilter()
        self.table = EndpointTable()
        self.may_lead = may_lead
        self.ready(task("t1", "web", (80, 20001)))
        self.vips = VipPortManager(self.table, self.sockets, lambda: "127.40", lambda: None, self._open_table)

    async def _open_table(self, prefix: str) -> VipTable:
        table = VipTable(self.kernel, prefix)
        if not self.may_lead:
            self.kernel.refuse = errno.EPERM
        table.claim()
        return table

    def ready(self, *backends: object) -> None:
        web = service("web", port("80"), port("443"), vip=3)
        self.table.apply(EndpointsUpdate(revision=1, complete=True, services=(web,), backends=backends))  # type: ignore[arg-type]  # of tests

    @property
    def led(self) -> int:
        """How many ports the kernel leads."""
        return len(self.kernel.tables[f"{PREFIX}127_40"].sets[VIPS])


@pytest.fixture
def world() -> Iterator[Callable[..., World]]:
    made: list[World] = []

    def make(*, may_lead: bool) -> World:
        made.append(World(may_lead=may_lead))
        return made[-1]

    yield make
    for one in made:
        one.sockets.close()


async def bind(world: World, key: ListenKey) -> Port:
    found, sock = await world.vips.bind(key)
    sock.close()
    return found


async def test_nftables_redirects_vip_ports_to_private_ports(world: Callable[..., World]) -> None:
    it = world(may_lead=True)
    assert it.vips.name_target("web") is ServiceNameTarget.UNOPENED
    assert not it.vips.needs_listeners("web")
    it.vips.request("web")
    await it.vips.prepare()
    assert it.vips.needs_listeners("web")
    it.sockets.failing.add(Port("tcp", "127.40.0.3", PRIVATE_PORTS[1]))  # another program's
    assert [(await bind(it, key)).port for key in (HTTP, HTTPS)] == [PRIVATE_PORTS[0], PRIVATE_PORTS[2]]
    heard: list[str] = []
    it.vips.when_open(lambda: heard.append(it.vips.name_target("web").name))
    assert it.vips.sync_redirects()
    assert (heard, it.led) == (["VIP"], 2)
    it.vips.release([HTTPS])
    assert it.vips.sync_redirects()
    assert it.led == 1


async def test_rejected_redirects_are_fully_resent(world: Callable[..., World]) -> None:
    it = world(may_lead=True)
    it.vips.request("web")
    await it.vips.prepare()
    await bind(it, HTTP)
    it.kernel.refuse = errno.ENOMEM
    assert not it.vips.sync_redirects()
    assert it.vips.name_target("web") is ServiceNameTarget.UNOPENED, "nobody is to connect yet"
    assert it.vips.sync_redirects()
    assert it.led == 1


async def test_without_nftables_port_is_bound_unless_a_task_needs_it(
    world: Callable[..., World],
) -> None:
    it = world(may_lead=False)
    it.vips.request("web")
    await it.vips.prepare()
    assert it.vips.needs_listeners("web")
    assert await bind(it, HTTP) == Port("tcp", "127.40.0.3", 80)
    assert it.vips.sync_redirects()
    it.ready()
    assert it.vips.depends_on({"web"})
    assert not it.vips.needs_listeners("web"), "a task that is about to start may want it"
    it.ready(task("t2", "web", (80, 80)))
    assert not it.vips.needs_listeners("web")
    assert it.vips.name_target("web") is ServiceNameTarget.NODES


async def test_services_that_are_gone_are_forgotten(world: Callable[..., World]) -> None:
    it = world(may_lead=True)
    it.vips.request("web")
    it.vips.sync_redirects()
    it.vips.forget(["web"])
    assert not it.vips.requested
    assert it.vips.name_target("web") is ServiceNameTarget.UNOPENED


def test_table_is_updated_incrementally() -> None:
    kernel = FakeNetfilter()
    table = VipTable(kernel, "127.40")
    table.sync({HTTP: 19999})
    table.sync({HTTP: 19999})
    assert len(kernel.batches) == 1
    table.sync({HTTP: 19998, HTTPS: 19999})
    assert len(kernel.batches) == 2
    assert len(kernel.tables[f"{PREFIX}127_40"].sets[VIPS]) == 2
    kernel.refuse = errno.EPERM
    with pytest.raises(SwarmError):
        table.sync({})
