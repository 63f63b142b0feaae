"""Tests of MTU calculation."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import pytest

from swarmpy.worker.network.link import mtu
from swarmpy.worker.network.link.messages import Link, Route

LOOPBACK = Link(1, "lo", "", 65536, 0, up=True)
WIRE = Link(2, "eth0", "", 1400, 0, up=True)
JUMBO = Link(3, "eth1", "", 9000, 0, up=True)
LINKS = [LOOPBACK, WIRE, JUMBO]
ADDRESSES = [
    (1, IPv4Interface("127.0.0.1/8")),
    (2, IPv4Interface("192.0.2.2/24")),
    (3, IPv4Interface("198.51.100.2/24")),
]


@pytest.mark.parametrize(
    ("address", "size"), [("192.0.2.2", 1400), ("198.51.100.2", 9000), ("127.0.0.9", 65536), ("203.0.113.1", 1500)]
)
def test_mtu_of_the_link_with_an_address(address: str, size: int) -> None:
    assert mtu.for_address(IPv4Address(address), ADDRESSES, LINKS) == size


def test_egress_mtu_follows_the_default_route() -> None:
    anywhere, near = IPv4Network("0.0.0.0/0"), IPv4Network("192.0.2.0/24")
    assert mtu.for_egress([Route(near, 3), Route(anywhere, 2)], LINKS) == 1400
    assert mtu.for_egress([Route(anywhere, 3)], LINKS) == 1500
    assert mtu.for_egress([Route(anywhere, 0)], LINKS) == 1500


def test_egress_mtu_fits_a_smaller_link_to_other_nodes() -> None:
    assert mtu.for_egress([Route(IPv4Network("0.0.0.0/0"), 3)], LINKS, underlay=1400) == 1400
    assert mtu.for_egress([], LINKS, underlay=9000) == 1500


@pytest.mark.parametrize(
    ("wanted", "underlay", "tunnelled", "size"),
    [
        (0, 1500, True, 1450),
        (0, 9000, True, 8950),
        (1300, 1500, True, 1300),
        (1500, 1500, True, 1450),
        (0, 65536, True, 65485),
        (0, 500, True, 576),
        (0, 9000, False, 1500),
        (9000, 1500, False, 9000),
    ],
)
def test_network_mtu_fits_the_underlay(wanted: int, underlay: int, tunnelled: bool, size: int) -> None:
    assert mtu.for_network(wanted, underlay, tunnelled=tunnelled) == size


@pytest.mark.parametrize("underlay", [1400, 1500, 1501, 9000])
def test_encrypted_mtu_fits_the_underlay_after_padding(underlay: int) -> None:
    size = mtu.for_network(0, underlay, tunnelled=True, encrypted=True)

    def on_the_wire(inner: int) -> int:
        said = inner + mtu.OVERHEAD - 20 + 2  # what is encrypted: all behind the outer IPv4 header, and a trailer
        return 20 + 8 + 16 + -(-said // 16) * 16 + 16

    assert on_the_wire(size) <= underlay < on_the_wire(size + 1)
