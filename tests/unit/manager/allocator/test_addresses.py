"""Tests of subnet, VNI and address allocation."""

from __future__ import annotations

from ipaddress import IPv4Network
from itertools import count

import msgspec

from swarmpy.manager.allocator.addresses import COOLDOWN_S, AddressPool
from swarmpy.manager.allocator.subnets import (
    FIRST_VNI,
    VNI_COUNT,
    ReservedRanges,
    allocate_network,
    pick_subnet,
    pick_vni,
)
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.networking.subnets import parse_ranges
from swarmpy.model.states import NetworkDriver

SINCE_EVER = float("-inf")


def network(subnet: str, *, cursor: int = 0, ip_range: str = "", gateway: str = "") -> Network:
    made = Network(id="n", spec=NetworkSpec(name="web", subnet=subnet, ip_range=ip_range, gateway=gateway))
    return msgspec.structs.replace(allocate_network(made, ReservedRanges(()), (), 24), cursor=cursor)


def all_of(pool: AddressPool, now_s: float = 0.0) -> list[str]:
    taken = []
    while (address := pool.allocate(now_s)) is not None:
        taken.append(address)
    return taken


def test_network_broadcast_and_gateway_addresses_are_reserved() -> None:
    pool = AddressPool(network("10.1.0.0/29"), SINCE_EVER)
    assert all_of(pool) == ["10.1.0.2", "10.1.0.3", "10.1.0.4", "10.1.0.5", "10.1.0.6"]
    assert pool.size == 5
    other = AddressPool(network("10.1.0.0/29", gateway="10.1.0.6"), SINCE_EVER)
    assert all_of(other) == ["10.1.0.1", "10.1.0.2", "10.1.0.3", "10.1.0.4", "10.1.0.5"]


def test_addresses_come_from_the_range_only() -> None:
    pool = AddressPool(network("10.1.0.0/24", ip_range="10.1.0.252/30"), SINCE_EVER)
    assert all_of(pool) == ["10.1.0.252", "10.1.0.253", "10.1.0.254"]


def test_released_address_has_a_cooldown() -> None:
    pool = AddressPool(network("10.1.0.0/29"), SINCE_EVER)
    all_of(pool)
    pool.release("10.1.0.3", 100.0)
    pool.release("10.1.0.2", 110.0)
    assert pool.allocate(100.0 + COOLDOWN_S - 1) is None
    assert pool.next_free_s(100.0) == 100.0 + COOLDOWN_S
    assert pool.allocate(100.0 + COOLDOWN_S) == "10.1.0.3"
    assert pool.next_free_s(130.0) == 110.0 + COOLDOWN_S
    assert pool.allocate(110.0 + COOLDOWN_S) == "10.1.0.2"
    assert pool.next_free_s(200.0) is None


def test_unused_address_is_released_without_cooldown() -> None:
    pool = AddressPool(network("10.1.0.0/29"), SINCE_EVER)
    all_of(pool)
    pool.release_unused("10.1.0.4")
    assert pool.allocate(0.0) == "10.1.0.4"


def test_new_leader_continues_from_the_stored_cursor() -> None:
    first = AddressPool(network("10.1.0.0/28"), SINCE_EVER)
    given = [first.allocate(0.0) for _ in range(4)]
    second = AddressPool(network("10.1.0.0/28", cursor=first.cursor), known_since_s=50.0)
    second.reserve("10.1.0.2")
    fresh = all_of(second, 50.0)
    assert not set(fresh) & set(given)
    assert len(fresh) == second.size - 4, "what was never given need not be waited for"
    assert second.next_free_s(50.0) == 50.0 + COOLDOWN_S
    assert sorted(all_of(second, 50.0 + COOLDOWN_S)) == ["10.1.0.3", "10.1.0.4", "10.1.0.5"]


def test_new_leader_waits_for_a_cooldown_if_the_cursor_has_wrapped() -> None:
    pool = AddressPool(network("10.1.0.0/29", cursor=9), known_since_s=0.0)
    assert pool.free_count(1.0) == 0
    assert pool.allocate(1.0) is None
    assert pool.allocate(COOLDOWN_S) == "10.1.0.2"


def test_first_non_overlapping_subnet_is_picked() -> None:
    taken = parse_ranges(("10.0.0.0/24", "10.0.1.0/25", "10.0.2.7", "10.0.4.0/22", "9.0.0.0/8", "a.example", "fd00::1"))
    assert pick_subnet(["10.0.0.0/8"], 24, taken) == IPv4Network("10.0.3.0/24")
    assert pick_subnet(["10.0.0.0/23"], 24, taken) is None
    assert pick_subnet(["10.0.0.0/23", "10.9.0.0/16"], 16, taken) == IPv4Network("10.9.0.0/16")
    assert pick_subnet(["10.0.0.0/22"], 24, parse_ranges(["10.0.0.0/14"])) is None


def test_subnet_avoids_node_routes() -> None:
    reached = parse_ranges(["10.0.0.0/16", "10.1.0.0/24"])
    assert pick_subnet(["10.0.0.0/8"], 24, (), reached) == IPv4Network("10.1.1.0/24")
    everywhere = parse_ranges(["10.0.0.0/8", "0.0.0.0/1"])
    assert pick_subnet(["10.0.0.0/8"], 24, (), everywhere) == IPv4Network("10.0.0.0/24"), "a VPN's, for instance"


def test_requested_subnets_are_avoided_before_they_are_allocated() -> None:
    asked = Network(id="a", spec=NetworkSpec(name="a", subnet="10.0.0.0/24"))
    picked = allocate_network(Network(id="b", spec=NetworkSpec(name="b")), ReservedRanges((asked,)), ["10.0.0.0/8"], 24)
    assert (picked.subnet, picked.gateway) == ("10.0.1.0/24", "10.0.1.1")


def test_subnet_exhaustion_message_suggests_a_fix() -> None:
    full = ReservedRanges((), parse_ranges(["10.0.0.0/24"]))
    lacking = allocate_network(Network(id="b", spec=NetworkSpec(name="b")), full, ["10.0.0.0/24"], 24)
    assert lacking.subnet == ""
    assert lacking.problem == ("no subnet of /24 is free in 10.0.0.0/24: remove a network, or create it with --subnet")


def test_vni_is_derived_from_the_network_id_unless_in_use() -> None:
    end = FIRST_VNI + VNI_COUNT
    name, number = next((str(n), vni) for n in count() if (vni := pick_vni(str(n), ())) >= end - 1000)
    assert number < end
    assert pick_vni(name, [Network(id="other", vni=4097)]) == number
    others = [Network(id=str(vni), vni=vni) for vni in range(number, end)]
    assert pick_vni(name, others[:1]) == number + 1
    assert pick_vni(name, others) == FIRST_VNI, "behind the last comes the first"


def test_bridge_network_gets_no_vni() -> None:
    local = Network(id="b", spec=NetworkSpec(name="b", driver=NetworkDriver.BRIDGE))
    assert allocate_network(local, ReservedRanges(()), ["10.0.0.0/8"], 24).vni == 0
