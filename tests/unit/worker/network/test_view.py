"""Tests of the network view built from endpoints: neighbours and VIP backends."""

from __future__ import annotations

import pickle
from ipaddress import IPv4Address, IPv4Interface

import msgspec

from swarmpy.model.networking.endpoints import (
    Backend,
    EndpointsUpdate,
    HostPort,
    Neighbour,
    ServiceEndpoint,
    ServiceNetwork,
    TargetPort,
    TaskHostPorts,
)
from swarmpy.model.networking.network import NetworkAddress, NetworkRow
from swarmpy.worker.network.link.forwarding import Neighbour as ForwardingEntry
from swarmpy.worker.network.nft.vip import Vip, VipPort
from swarmpy.worker.network.view import NetworkView

HERE, THERE = "10.83.0.1", "10.83.0.2"
VIP = IPv4Address("10.0.1.2")


def neighbour(slot: int, node: str = HERE) -> Neighbour:
    address = NetworkAddress(network_id="front", address=f"10.0.1.{10 + slot}")
    return Neighbour(f"t{slot}", "web", slot, f"node-{node}", node, (address,))


def backend(slot: int, node: str = HERE) -> Backend:
    return Backend(f"t{slot}", "web", slot, f"node-{node}", node)


def web(vip: str = str(VIP)) -> ServiceEndpoint:
    return ServiceEndpoint("web", "web", networks=(ServiceNetwork("front", vip),))


def first(*, local: bool = False, vip: str = str(VIP)) -> EndpointsUpdate:
    """Two neighbours, one of them on another node and not ready."""
    return EndpointsUpdate(
        revision=5,
        complete=True,
        services=(web(vip),),
        backends=(backend(1),),
        networks=(NetworkRow("front", subnet="10.0.1.0/24", local=local),),
        neighbours=(neighbour(1), neighbour(2, THERE)),
    )


def seen(*updates: EndpointsUpdate) -> NetworkView:
    view = NetworkView(HERE)
    for update in updates:
        view.apply(update)
    return view


def backends(*slots: int) -> tuple[Vip, ...]:
    return (Vip(VIP, tuple(IPv4Address(f"10.0.1.{10 + slot}") for slot in slots)),)


def test_nothing_is_known_before_the_first_complete_update() -> None:
    assert not seen(EndpointsUpdate(revision=1)).is_known
    assert seen(first()).is_known


def test_neighbours_include_all_tasks_and_backends_only_ready_ones() -> None:
    view = seen(first())
    places = [ForwardingEntry(IPv4Address(f"10.0.1.1{n}"), IPv4Address(node)) for n, node in ((1, HERE), (2, THERE))]
    assert sorted(view.neighbours("front"), key=lambda row: row.address) == places
    assert view.neighbours("elsewhere") == ()
    assert view.vips(["front"]) == backends(1)
    assert view.vip("front", VIP) == backends(1)[0]
    assert view.vips(["elsewhere"]) == ()


def test_only_what_changed_is_dirty() -> None:
    view = seen(first())
    dirt = view.pop_changes()
    assert dirt.neighbours == {"front"}
    assert dict(dirt.vips) == {"front": {VIP}}
    view.apply(EndpointsUpdate(revision=6, backends=(backend(2, THERE),)))
    dirt = view.pop_changes()
    assert not dirt.neighbours
    assert dict(dirt.vips) == {"front": {VIP}}
    assert view.vips(["front"]) == backends(1, 2)
    view.apply(EndpointsUpdate(revision=7, networks=(NetworkRow("back", subnet="10.0.2.0/24"),)))
    dirt = view.pop_changes()
    assert not dirt.vips
    assert not dirt.neighbours
    assert view.revision == 7


def test_moved_task_updates_both_networks() -> None:
    view = seen(first())
    view.pop_changes()
    address = NetworkAddress(network_id="back", address="10.0.2.5")
    view.apply(EndpointsUpdate(revision=6, neighbours=(Neighbour("t1", "web", 1, "n", THERE, (address,)),)))
    assert view.pop_changes().neighbours == {"front", "back"}
    assert view.neighbours("front") == (ForwardingEntry(IPv4Address("10.0.1.12"), IPv4Address(THERE)),)
    assert view.neighbours("back") == (ForwardingEntry(IPv4Address("10.0.2.5"), IPv4Address(THERE)),)


def test_a_backend_that_is_withdrawn_leaves_the_vip_and_stays_a_neighbour() -> None:
    view = seen(first(), EndpointsUpdate(revision=6, removed_backends=("t1",)))
    assert view.vips(["front"]) == backends()
    assert len(view.neighbours("front")) == 2


def test_removing_a_service_removes_its_vip() -> None:
    view = seen(first())
    view.pop_changes()
    view.apply(EndpointsUpdate(revision=6, removed_services=("web",), removed_neighbours=("t1", "t2")))
    assert view.vips(["front"]) == ()
    assert view.vip("front", VIP) is None
    assert dict(view.pop_changes().vips) == {"front": {VIP}}
    assert view.neighbours("front") == ()


def test_changed_vip_replaces_the_old_one() -> None:
    view = seen(first(), EndpointsUpdate(revision=6, services=(web("10.0.1.9"),)))
    assert view.vip("front", VIP) is None
    assert view.vips(["front"]) == (Vip(IPv4Address("10.0.1.9"), backends(1)[0].backends),)


def test_without_a_vip_there_is_nothing_to_balance() -> None:
    assert seen(first(vip="")).vips(["front"]) == ()


def test_on_a_local_network_only_this_node_s_tasks_are_reached() -> None:
    view = seen(first(local=True), EndpointsUpdate(revision=6, backends=(backend(2, THERE),)))
    assert view.vips(["front"]) == backends(1)


def test_an_old_update_changes_nothing() -> None:
    view = seen(first(), EndpointsUpdate(revision=4, removed_backends=("t1",)))
    assert view.vips(["front"]) == backends(1)


def test_a_vip_prefers_ready_tasks_and_skips_a_closed_port() -> None:
    port = TargetPort(80)

    def vips(one: dict[str, object], two: dict[str, object]) -> tuple[Vip, ...]:
        rows = msgspec.structs.replace(backend(1), **one), msgspec.structs.replace(backend(2, THERE), **two)
        return seen(first(), EndpointsUpdate(revision=6, backends=rows)).vips(["front"])

    closed = {"closed_ports": (port,)}
    starting = {**closed, "starting": True}
    assert vips(starting, starting) == vips(closed, closed) == backends(1, 2)
    assert vips({}, starting) == vips(closed, starting) == backends(1)
    (everyone,), (second,) = backends(1, 2), backends(2)
    assert vips(closed, {}) == (Vip(VIP, everyone.backends, (VipPort(port, second.backends),)),)


def test_nothing_is_kept_of_removed_networks() -> None:
    view, sizes = seen(EndpointsUpdate(revision=1, complete=True)), set()
    for number in range(10, 15):
        service = ServiceEndpoint("web", "web", networks=(ServiceNetwork(f"net{number}", str(VIP)),))
        view.apply(EndpointsUpdate(revision=2 * number, services=(service,)))
        view.apply(EndpointsUpdate(revision=2 * number + 1, removed_services=("web",)))
        assert (view.vip(f"net{number}", VIP), view.vips([f"net{number}"])) == (None, ())
        view.pop_changes()
        sizes.add(len(pickle.dumps(view)))
    assert len(sizes) == 1


def test_a_vip_repeats_its_tasks_for_a_weighted_canary_and_leaves_out_one_on_standby():
    canary = msgspec.structs.replace(backend(2, THERE), canary=True, canary_weight=0.25)
    view = seen(first(), EndpointsUpdate(revision=6, canary_backends=(canary,)))
    assert [str(address) for address in view.vip("front", VIP).backends] == [*["10.0.1.11"] * 3, "10.0.1.12"]

    view.apply(EndpointsUpdate(revision=7, canary_backends=(msgspec.structs.replace(canary, standby=True),)))
    assert view.vip("front", VIP).backends == (IPv4Address("10.0.1.11"),)


def test_private_ports_include_tasks_that_are_not_ready_but_no_host_mode_ports() -> None:
    view = NetworkView(HERE)
    ports = (HostPort(80, 20001), HostPort(443, 20443, address="0.0.0.0"))
    view.apply(EndpointsUpdate(revision=1, complete=True, host_ports=(TaskHostPorts("t1", "n2", THERE, ports),)))
    assert {(port.address, port.port) for port in view.private_ports} == {(THERE, 20001)}
    assert view.pop_changes().private_ports
    view.apply(EndpointsUpdate(revision=2, removed_host_ports=("t1",)))
    assert (view.private_ports, view.pop_changes().private_ports) == (frozenset(), True)


def test_vip_uses_a_task_on_a_node_that_is_down_only_as_a_last_resort() -> None:
    view = NetworkView(HERE)
    view.apply(first())
    kept = msgspec.structs.replace(backend(2, THERE), node_is_down=True)
    view.apply(EndpointsUpdate(revision=6, backends=(kept,), neighbours=(neighbour(2, THERE),)))
    assert view.vip("front", VIP) == Vip(VIP, (IPv4Address("10.0.1.11"),))
    view.apply(EndpointsUpdate(revision=7, removed_backends=("t1",)))
    assert view.vip("front", VIP) == Vip(VIP, (IPv4Address("10.0.1.12"),))


def test_task_on_an_unreachable_node_leaves_its_vip_at_once() -> None:
    view = NetworkView(HERE)
    view.apply(msgspec.structs.replace(first(), backends=(backend(1), backend(2, THERE))))
    view.pop_changes()
    view.set_unreachable_nodes(frozenset({f"node-{THERE}"}))
    assert view.vips(["front"]) == (Vip(VIP, (IPv4Address("10.0.1.11"),)),)
    assert view.pop_changes().urgent
    assert [(one.address, one.vip) for one in view.avoided_addresses()] == [("10.0.1.12", str(VIP))]
    assert not view.pop_suspects(), "its established connections may recover"
    view.apply(EndpointsUpdate(revision=6, removed_backends=("t1",)))
    assert view.vips(["front"]) == (Vip(VIP, (IPv4Address("10.0.1.12"),)),)
    assert not view.avoided_addresses()


def test_a_vip_names_its_service_during_an_update() -> None:
    view = seen(first())
    view.pop_changes()
    view.apply(EndpointsUpdate(revision=6, services=(msgspec.structs.replace(web(), is_updating=True),)))
    assert [vip.updating_service for vip in view.vips(["front"])] == ["web"]
    assert dict(view.pop_changes().vips) == {"front": {VIP}}


def test_a_task_reaches_itself_at_its_vip_only_while_no_task_serves() -> None:
    def reached(service_id: str, *serving: Backend, reaches_itself: bool = True) -> list[str]:
        service = msgspec.structs.replace(web(), reaches_itself=reaches_itself)
        (vip,) = seen(msgspec.structs.replace(first(), services=(service,), backends=serving)).vips(["front"])
        return list(map(str, vip.seen_by(service_id, map(IPv4Interface, ("10.0.2.9/24", "10.0.1.11/24"))).backends))

    peer = backend(2, THERE)
    assert reached("web") == reached("web", msgspec.structs.replace(peer, node_is_down=True)) == ["10.0.1.11"]
    assert reached("web", peer) == reached("web", msgspec.structs.replace(peer, starting=True)) == ["10.0.1.12"]
    assert reached("client") == reached("") == reached("web", reaches_itself=False) == []


def test_a_vip_without_backends_leads_to_the_starting_tasks_that_are_last_resorts() -> None:
    update = msgspec.structs.replace(first(), backends=())
    view = seen(update)
    view.apply(
        EndpointsUpdate(revision=6, neighbours=(msgspec.structs.replace(update.neighbours[0], is_last_resort=True),))
    )
    assert [str(address) for vip in view.vips(["front"]) for address in vip.backends] == ["10.0.1.11"]
    view.apply(EndpointsUpdate(revision=7, backends=(msgspec.structs.replace(backend(2, THERE), is_last_resort=True),)))
    assert [str(address) for vip in view.vips(["front"]) for address in vip.backends] == ["10.0.1.12"]


def test_a_vip_follows_the_primary_and_former_primaries_are_listed_until_they_stop() -> None:
    def roles(revision: int, primary: int) -> EndpointsUpdate:
        rows = (msgspec.structs.replace(backend(slot), standby=slot != primary) for slot in (1, 2))
        return EndpointsUpdate(revision=revision, backends=tuple(rows))

    def former() -> set[str]:
        return {address.task_id for address in view.former_primaries()}

    service = msgspec.structs.replace(web(), has_primary=True)
    view = seen(msgspec.structs.replace(first(), services=(service,), backends=roles(5, 1).backends))
    assert (view.vips(["front"]), former()) == (backends(1), {"t2"}), "t2 may have led before this worker started"
    view.set_unreachable_nodes(frozenset([f"node-{HERE}"]))
    assert view.vips(["front"]) == backends(1)
    view.apply(roles(6, 2))
    assert (view.vips(["front"]), former()) == (backends(2), {"t1"})
    view.apply(EndpointsUpdate(revision=7, removed_backends=("t1",), removed_neighbours=("t1",)))
    view.set_unreachable_nodes(frozenset(["t2"]))
    assert (view.vips(["front"]), former()) == ((Vip(VIP, (), updating_service="web"),), {"t2"})
