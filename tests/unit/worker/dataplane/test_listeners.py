from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator

import msgspec
import pytest

from swarmpy.model.networking.endpoints import AppProtocol, ServiceEndpoint
from swarmpy.worker.dataplane.endpoints import EndpointTable
from swarmpy.worker.dataplane.listeners import ListenerManager, ListenerSpec, desired_listeners, plan
from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.dataplane.sockets import Port
from swarmpy.worker.dataplane.vip_ports import VipPortManager
from tests.support.clock import FakeClock, settle
from tests.support.dataplane import FakeBalancer, FakeSockets, port, service

ADDRESS = "127.0.0.2"


EVERYWHERE = ("0.0.0.0", "::")


def wanted(
    *services: ServiceEndpoint, prefix: str = "127.93", published_on: tuple[str, ...] = (ADDRESS,)
) -> dict[ListenKey, ListenerSpec]:
    return desired_listeners(
        services, published_on=published_on, vip_prefix=prefix, has_vip=lambda name: name != "unasked"
    )


def test_published_ports_are_on_the_node_and_target_ports_on_the_vip() -> None:
    web = service("web", port("8080:80"), port("443"), vip=258)
    assert wanted(web) == {
        ListenKey(ADDRESS, 8080): ListenerSpec("web", web.ports[0]),
        ListenKey("127.93.1.2", 80): ListenerSpec("web", web.ports[0], vip=True),
        ListenKey("127.93.1.2", 443): ListenerSpec("web", web.ports[1], vip=True),
    }


def test_which_ports_get_listeners() -> None:
    assert list(wanted(service("host", port("8080:80@host"), vip=1))) == [ListenKey("127.93.0.1", 80)]
    udp = [ListenKey(ADDRESS, 5353, "udp"), ListenKey("127.93.0.1", 53, "udp")]
    assert list(wanted(service("udp", port("5353:53/udp"), vip=1))) == udp
    assert list(wanted(service("rr", port("8080:80"), vip=1, dnsrr=True))) == [ListenKey(ADDRESS, 8080)]
    assert list(wanted(service("unasked", port("8080:80"), vip=1))) == [ListenKey(ADDRESS, 8080)]
    assert list(wanted(service("web", port("8080:80"), vip=1), prefix="")) == [ListenKey(ADDRESS, 8080)]


def test_explicit_address_overrides_the_default() -> None:
    chosen = msgspec.structs.replace(port("8080:80"), address="127.0.0.9")
    assert list(wanted(service("web", chosen))) == [ListenKey("127.0.0.9", 8080)]


def test_port_without_an_address_binds_all_default_addresses() -> None:
    web = service("web", port("8080:80"))
    assert list(wanted(web, published_on=EVERYWHERE)) == [ListenKey("0.0.0.0", 8080), ListenKey("::", 8080)]
    chosen = msgspec.structs.replace(port("8080:80"), address="127.0.0.9")
    assert list(wanted(service("web", chosen), published_on=EVERYWHERE)) == [ListenKey("127.0.0.9", 8080)]


def test_duplicate_port_is_assigned_deterministically() -> None:
    one, two = (service(name, port("8080:80")) for name in ("a", "b"))
    assert wanted(one, two) == wanted(two, one) == {ListenKey(ADDRESS, 8080): ListenerSpec("a", one.ports[0])}


def test_plan_stops_changed_listeners_before_starting_them() -> None:
    keys = kept, moved, gone, new = [ListenKey(ADDRESS, number) for number in range(1, 5)]
    want = ListenerSpec("a", port("80"))
    steps = plan({kept: want, moved: want, gone: want}, {kept: want, moved: ListenerSpec("b", port("80")), new: want})
    assert steps.stop == (moved, gone)
    assert steps.free == (gone,)
    assert steps.start == (moved, new)
    assert keys


class World:
    def __init__(self, sockets: FakeSockets) -> None:
        self.services: tuple[ServiceEndpoint, ...] = ()
        self.published_on: tuple[str, ...] = (ADDRESS,)
        self.clock = FakeClock()
        self.sockets = sockets
        self.balancer = FakeBalancer()
        self.said: list[str] = []
        self.followed: list[int] = []  # how much had been said by then
        self.listeners = ListenerManager(
            clock=self.clock,
            sockets=sockets,
            data_address=ADDRESS,
            balancer=self.balancer,
            vips=VipPortManager(EndpointTable(), sockets, lambda: "127.93", lambda: None),
            wanted=lambda: wanted(*self.services, published_on=self.published_on),
            on_problem=lambda port, _: self.said.append(f"problem {port.port}"),
            on_cleared=lambda port: self.said.append(f"cleared {port.port}"),
            on_followed=lambda: self.followed.append(len(self.said)),
        )

    async def want(self, *services: ServiceEndpoint) -> None:
        self.services = services
        self.listeners.changed()
        await settle()

    @property
    def ports(self) -> dict[int, str]:
        return {key.port: service_id for key, (_, service_id, _) in self.balancer.listeners.items()}


@contextlib.asynccontextmanager
async def running(world: World) -> AsyncIterator[World]:
    async with asyncio.TaskGroup() as tasks:
        life = tasks.create_task(world.listeners.run())
        yield world
        life.cancel()


@pytest.fixture
def world() -> Iterator[World]:
    sockets = FakeSockets()
    made = World(sockets)
    yield made
    for sock, _, _ in made.balancer.listeners.values():
        sock.close()
    sockets.close()


async def test_listeners_follow_the_services(world: World) -> None:
    async with running(world):
        await world.want(service("a", port("8080:80")), service("b", port("8081:80")))
        assert world.ports == {8080: "a", 8081: "b"}
        await world.want(service("b", port("8081:80")))
        assert world.ports == {8081: "b"}
        assert f"unbind {ADDRESS}:8080/tcp" in world.sockets.calls


async def test_port_moving_between_services_keeps_its_socket(world: World) -> None:
    async with running(world):
        await world.want(service("old", port("8080:80")))
        world.balancer.calls.clear()
        await world.want(service("new", port("8080:80")))
        assert world.balancer.calls == [f"unlisten {ADDRESS}:8080", f"listen {ADDRESS}:8080 new 80"]
        assert not any(call.startswith("unbind") for call in world.sockets.calls)


async def test_protocol_change_restarts_the_listener(world: World) -> None:
    async with running(world):
        await world.want(service("a", port("8080:80")))
        await world.want(service("a", port("8080:80+http")))
        ((_, _, served),) = world.balancer.listeners.values()
        assert served.app_protocol is AppProtocol.HTTP


async def test_bind_failure_is_reported_once_and_retried(world: World) -> None:
    taken = Port("tcp", ADDRESS, 8080)
    world.sockets.failing.add(taken)
    async with running(world):
        await world.want(service("a", port("8080:80")), service("b", port("8081:80")))
        assert world.ports == {8081: "b"}
        await world.clock.advance(60.0)
        assert world.said == ["problem 8080"]
        world.sockets.failing.clear()
        await world.clock.advance(15.0)
        assert world.ports == {8080: "a", 8081: "b"}
        assert world.said == ["problem 8080", "cleared 8080"]


async def test_missing_address_is_retried_without_a_report(world: World) -> None:
    chosen = msgspec.structs.replace(port("8080:80"), address="127.0.0.9")
    world.sockets.absent.add("127.0.0.9")
    async with running(world):
        await world.want(service("a", chosen))
        await world.clock.advance(60.0)
        assert world.said == []
        world.sockets.absent.clear()
        await world.clock.advance(1.0)
        assert world.ports == {8080: "a"}


async def test_wildcard_conflict_falls_back_to_the_nodes_addresses(world: World) -> None:
    world.published_on = ("0.0.0.0",)
    world.sockets.failing.add(Port("tcp", "0.0.0.0", 53))
    async with running(world):
        await world.want(service("a", port("53:53")))
        assert list(world.balancer.listeners) == [ListenKey(ADDRESS, 53), ListenKey("127.0.0.1", 53)]
        assert world.said == ["problem 53"]
        await world.want()
        assert world.balancer.listeners == {}
        assert world.said == ["problem 53", "cleared 53"]
        assert world.sockets.calls[-2:] == [f"unbind {ADDRESS}:53/tcp", "unbind 127.0.0.1:53/tcp"]


async def test_wildcard_is_bound_once_a_full_conflict_clears(world: World) -> None:
    world.published_on = ("0.0.0.0",)
    world.sockets.failing.update(Port("tcp", address, 80) for address in ("0.0.0.0", ADDRESS, "127.0.0.1"))
    async with running(world):
        await world.want(service("a", port("80:80")))
        assert world.ports == {}
        world.sockets.failing.clear()
        await world.clock.advance(15.0)
        assert list(world.balancer.listeners) == [ListenKey("0.0.0.0", 80)]
        assert world.said == ["problem 80", "cleared 80"]


async def test_missing_ipv6_is_not_reported(world: World) -> None:
    world.published_on = EVERYWHERE
    world.sockets.absent.add("::")
    async with running(world):
        await world.want(service("a", port("8080:80")))
        assert list(world.balancer.listeners) == [ListenKey("0.0.0.0", 8080)]
        assert world.said == []


async def test_problem_is_cleared_when_its_port_is_removed(world: World) -> None:
    world.sockets.failing.add(Port("tcp", ADDRESS, 8080))
    async with running(world):
        await world.want(service("a", port("8080:80")))
        await world.want()
        assert world.said == ["problem 8080", "cleared 8080"]


async def test_failed_unbind_is_retried(world: World) -> None:
    async with running(world):
        await world.want(service("a", port("8080:80")))
        world.sockets.failing.add(Port("tcp", ADDRESS, 8080))
        await world.want()
        world.sockets.failing.clear()
        await world.clock.advance(20.0)
        assert world.sockets.calls[-1] == f"unbind {ADDRESS}:8080/tcp"


async def test_stop_does_not_unbind_ports(world: World) -> None:
    async with running(world):
        await world.want(service("a", port("8080:80")))
    await world.listeners.stop()
    assert world.ports == {}
    assert not any(call.startswith("unbind") for call in world.sockets.calls)


async def test_callback_runs_after_all_ports_were_tried(world: World) -> None:
    world.sockets.failing.add(Port("tcp", ADDRESS, 8080))
    async with running(world):
        await world.want(service("a", port("8080:80")), service("b", port("8081:80")))
        assert (world.said, world.followed, world.listeners.is_behind) == (["problem 8080"], [1], False)
