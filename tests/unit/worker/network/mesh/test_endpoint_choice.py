"""Tests of the ranking of a peer's endpoints, and of the recovery of silent peers."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from swarmpy.model.networking.mesh import MeshConfig, MeshPeer
from swarmpy.worker.network.mesh.endpoint_choice import KEEPALIVE_S, EndpointSelector, keepalive_s, rank_candidates
from swarmpy.worker.network.mesh.wg_config import PeerStatus

CONFIG = MeshConfig("10.253.0.0/20", 4788, 1420)
LAN = [IPv4Network("192.168.1.0/24")]
FIRST, SECOND, LEARNED = "203.0.113.1:4788", "192.168.1.1:4788", "203.0.113.9:61000"


def node(*endpoints: str, observed: str = "") -> MeshPeer:
    return MeshPeer("10.253.0.1", "key", endpoints, observed)


@pytest.mark.parametrize(
    ("own", "peer", "expected"),
    [
        pytest.param(
            node("192.168.1.2", observed="203.0.113.1"),
            node("192.168.1.3", observed="203.0.113.1"),
            ["192.168.1.3", "203.0.113.1"],
            id="behind the same NAT",
        ),
        pytest.param(
            node("192.168.1.2"),
            node("192.168.1.3", observed="203.0.113.2"),
            ["203.0.113.2", "192.168.1.3"],
            id="another site with the same range",
        ),
        pytest.param(
            node("192.168.1.2"), node("192.168.1.2", observed="203.0.113.2"), ["203.0.113.2"], id="the same address"
        ),
        pytest.param(
            node("192.168.1.2"), node("203.0.113.2", "192.168.1.3"), ["192.168.1.3", "203.0.113.2"], id="the same LAN"
        ),
        pytest.param(
            node("203.0.113.1"), node("10.1.0.3", "203.0.113.2"), ["203.0.113.2", "10.1.0.3"], id="behind 1:1 NAT"
        ),
        pytest.param(node("2001:db8::1"), node("203.0.113.2", "2001:db8::2"), ["2001:db8::2"], id="only IPv6 here"),
        pytest.param(
            node("203.0.113.1"), node("10.253.0.9", "127.0.0.1", "name", observed="10.253.0.9"), [], id="unusable"
        ),
    ],
)
def test_candidates_are_ranked(own: MeshPeer, peer: MeshPeer, expected: list[str]) -> None:
    assert rank_candidates(peer, own, CONFIG, LAN) == expected


def test_keepalives_are_sent_only_through_nat() -> None:
    assert keepalive_s(node("203.0.113.1"), ["203.0.113.2"]) == 0
    assert keepalive_s(node("192.168.1.2"), ["192.168.1.3"]) == 0
    assert keepalive_s(node("192.168.1.2", observed="203.0.113.1"), ["203.0.113.2"]) == KEEPALIVE_S
    assert keepalive_s(node("192.168.1.2"), ["203.0.113.2"]) == KEEPALIVE_S  # at the leader's site


class Device:
    """A device with one peer, which a selector checks once a second."""

    def __init__(self, status: PeerStatus | None = None, saved: str = "") -> None:
        self.selector = EndpointSelector({"peer": saved} if saved else {})
        self.status = status
        self.candidates: tuple[str, ...] = (FIRST, SECOND)
        self._now_s = 0.0

    def run(self, seconds: int, *, sent: int = 0, received: int = 0) -> list[str]:
        """Return what happens in each second: the endpoint that is set, "probe" or nothing."""
        events = []
        for _ in range(seconds):
            self._now_s += 1
            if (status := self.status) is not None:
                counters = (status.received_bytes + received, status.sent_bytes + sent)
                self.status = PeerStatus(status.endpoint, status.has_handshake, *counters)
            statuses = {"peer": self.status} if self.status else {}
            actions = self.selector.step(self._now_s, {"peer": self.candidates}, statuses)
            endpoint = (actions.initial | actions.resets).get("peer")
            if endpoint is not None:
                self.status = PeerStatus(endpoint)
            events.append(endpoint or ("probe" if actions.probes else ""))
        return events


def working_device() -> Device:
    device = Device(PeerStatus(LEARNED, has_handshake=True, received_bytes=92))
    assert device.run(2, sent=64, received=64) == ["probe", ""]
    return device


def test_a_new_peer_is_tried_at_each_candidate_in_turn() -> None:
    assert Device().run(5) == [FIRST, "probe", SECOND, "probe", FIRST]


def test_the_endpoint_of_a_peer_that_responds_is_never_overwritten() -> None:
    device = working_device()
    device.candidates = ("203.0.113.7:4788",)
    assert device.run(60, sent=64, received=64) == [""] * 60
    assert device.selector.working_endpoints == {"peer": LEARNED}


def test_idle_peers_and_keepalives_cause_no_traffic() -> None:
    device = working_device()
    assert device.run(30) + device.run(30, sent=32) == [""] * 60


def test_a_silent_peer_is_reset_where_it_last_worked_and_then_at_its_candidates() -> None:
    assert working_device().run(8, sent=64) == ["probe", "probe", "probe", LEARNED, "probe", FIRST, "probe", SECOND]


def test_a_response_to_the_last_probe_keeps_the_session() -> None:
    device = working_device()
    assert device.run(3, sent=64) + device.run(1, received=64) == ["probe", "probe", "probe", ""]


def test_a_peer_that_has_moved_is_tried_at_its_new_address_first() -> None:
    device = working_device()
    device.candidates = ("203.0.113.7:4788",)
    assert device.run(3) == ["probe", "probe", "203.0.113.7:4788"]


def test_a_new_device_starts_with_the_port_that_a_nat_has_mapped() -> None:
    assert Device(saved=LEARNED).run(1) == [LEARNED]
    device = working_device()
    device.status = None
    assert device.run(1) == [LEARNED]


def test_a_peer_without_candidates_is_left_to_make_contact() -> None:
    device = Device()
    device.candidates = ()
    assert set(device.run(5)) == {"probe"}
    assert device.status is not None
    device.status = replace(device.status, endpoint=LEARNED)
    assert device.run(1, received=148) == [""]
