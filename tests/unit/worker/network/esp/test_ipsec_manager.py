"""Tests of IPsec reconciliation as networks, nodes and keys change, and across restarts."""

from __future__ import annotations

import random
from collections.abc import Iterator
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from swarmpy.model.networking.network_keys import ROTATION_INTERVAL_S, KeyRing, rotate_if_due
from swarmpy.worker.network.esp import ipsec_manager, messages
from swarmpy.worker.network.esp.ipsec_manager import IpsecManager
from swarmpy.worker.network.esp.state import CATCH_ALL_POLICIES, desired_state
from swarmpy.worker.network.link.paths import NodeNetworkConfig
from swarmpy.worker.network.link.request import Request

OWN, ONE, TWO = (IPv4Address(f"10.0.0.{n}") for n in (1, 2, 3))
BODY = 16
SELECTOR = slice(BODY, BODY + 56)


class Kernel:
    """Keeps what it is asked to, under the names that the kernel has for it."""

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.asked = 0

    def run(self, *requests: Request) -> None:
        for request in requests:
            self.asked += 1
            data, kind = request.data, request.data[4]
            if kind == messages.NEW_ASSOCIATION:  # behind the selector: receiver, number
                self.rows.setdefault(data[BODY + 56 : BODY + 76], data)
            elif kind == messages.DELETE_ASSOCIATION:
                del self.rows[data[BODY : BODY + 20]]
            elif kind == messages.SET_POLICY:
                self.rows[data[SELECTOR]] = data
            else:
                del self.rows[data[SELECTOR]]

    def dump(self, request: Request) -> list[bytes]:
        wanted = {0x12: messages.NEW_ASSOCIATION, 0x15: messages.SET_POLICY}[request.data[4]]
        return [row for row in self.rows.values() if row[4] == wanted]

    def close(self) -> None:
        """All stays as it is."""


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Kernel:
    kernel = Kernel()
    monkeypatch.setattr(ipsec_manager, "RtnetlinkSocket", lambda family: kernel)
    return kernel


@pytest.fixture
def place(tmp_path: Path) -> NodeNetworkConfig:
    (tmp_path / "run").mkdir()
    return NodeNetworkConfig(tmp_path, "0" * 12, OWN)


def rings() -> Iterator[KeyRing]:
    rng, now_s = random.Random(1), 1e9
    ring: KeyRing = ()
    while True:
        ring = rotate_if_due(ring, now_s, rng.randbytes) or ring
        now_s += ROTATION_INTERVAL_S
        yield ring


def there(kernel: Kernel, place: NodeNetworkConfig) -> object:
    """Return what stands, as another worker reads it."""
    return IpsecManager(place).read(OWN)


def test_state_follows_added_and_removed_networks(kernel: Kernel, place: NodeNetworkConfig) -> None:
    ring = next(rings())
    node = IpsecManager(place)
    node.guard("a")
    assert there(kernel, place) == desired_state(OWN, (), ())
    node.set_peers("a", [OWN, ONE])
    assert there(kernel, place) == desired_state(OWN, (), ()), "without keys nothing goes out"
    node.set_keys(ring)
    assert there(kernel, place) == desired_state(OWN, [ONE], ring)
    node.guard("b")
    node.set_peers("b", [ONE, TWO])
    node.set_peers("plain", [IPv4Address("10.0.0.9")])
    assert there(kernel, place) == desired_state(OWN, [ONE, TWO], ring)
    asked = kernel.asked
    node.set_peers("b", [TWO, ONE])
    assert kernel.asked == asked, "there was nothing to do"
    node.forget(["b", "plain"])
    assert there(kernel, place) == desired_state(OWN, [ONE], ring)
    node.forget(["a"])
    assert kernel.rows == {}
    assert not place.encrypted.exists()


def test_restarted_worker_keeps_existing_peers(kernel: Kernel, place: NodeNetworkConfig) -> None:
    ring = rings()
    first, second = next(ring), next(ring)
    former = IpsecManager(place)
    former.guard("a")
    former.set_keys(first)
    former.set_peers("a", [ONE])
    node = IpsecManager(place)
    node.set_keys(())
    node.guard("a")
    node.repair()
    assert there(kernel, place) == desired_state(OWN, [ONE], first), "it knows neither keys nor nodes"
    node.set_keys(second)
    assert there(kernel, place) == desired_state(OWN, [ONE], second)
    node.set_peers("a", [TWO])
    assert there(kernel, place) == desired_state(OWN, [TWO], second)


def test_flushed_state_is_restored(kernel: Kernel, place: NodeNetworkConfig) -> None:
    node = IpsecManager(place)
    node.set_keys(next(rings()))
    node.guard("a")
    node.set_peers("a", [ONE])
    before = dict(kernel.rows)
    kernel.rows.clear()
    node.repair()
    assert kernel.rows == before


def test_previous_state_is_removed_after_an_address_change(kernel: Kernel, place: NodeNetworkConfig) -> None:
    IpsecManager(place).guard("a")
    IpsecManager(place).retain([])
    assert kernel.rows == {}
    IpsecManager(place).guard("a")
    moved = NodeNetworkConfig(place.state_dir, place.key, TWO)
    IpsecManager(moved).guard("a")
    assert IpsecManager(moved).read(OWN).policies == frozenset()
    assert IpsecManager(moved).read(TWO).policies == CATCH_ALL_POLICIES


def test_previous_state_is_removed_after_a_port_change(kernel: Kernel, place: NodeNetworkConfig) -> None:
    IpsecManager(place).guard("a")
    chosen = NodeNetworkConfig(place.state_dir, place.key, OWN, 7789)
    IpsecManager(chosen).guard("a")
    assert IpsecManager(place).read(OWN).policies == frozenset()
    assert IpsecManager(chosen).read(OWN).policies == CATCH_ALL_POLICIES
    IpsecManager(place).clear()  # as the node does at its end, which knows no port
    assert kernel.rows == {}


def test_loopback_nodes_use_no_ipsec(kernel: Kernel, place: NodeNetworkConfig) -> None:
    node = IpsecManager(NodeNetworkConfig(place.state_dir, place.key, IPv4Address("127.0.0.2")))
    node.set_keys(next(rings()))
    node.guard("a")
    node.set_peers("a", [IPv4Address("127.0.0.3")])
    node.repair()
    node.forget(["a"])
    assert kernel.asked == 0
