"""The choice of each peer's endpoint, and the recovery of peers that have stopped responding. Pure.

WireGuard keeps one endpoint for a peer, and replaces it with the source of each authentic packet. That is always right
for a peer that responds, so such a peer is left alone. For one that does not, WireGuard never tries another address,
and waits 15 s before it suspects its session. `EndpointSelector` does both sooner. After a peer's reboot:

    0 s  bytes were sent and none received: probe the peer, whose kernel would respond
    1 s  still nothing: probe again
    3 s  reset the peer, at the endpoint that worked last; the next probe starts a handshake
    5 s  reset it at its next candidate, and so on in turn, until anything is received
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Network, ip_address, ip_network
from typing import Final

from swarmpy.model.networking.mesh import MeshConfig, MeshPeer
from swarmpy.util.addresses import Address, is_private_address, is_reachable_address
from swarmpy.worker.network.mesh.wg_config import PeerStatus

SILENCE_S: Final = 2.5
"""How long a previously responsive peer may leave probes unanswered.

Checks are a second apart, so this allows three probes.
"""
ATTEMPT_S: Final = 1.5
"""How long to wait for a handshake at one of a peer's candidate addresses before trying the next."""
KEEPALIVE_S: Final = 20
"""The keepalive interval. It is below the 30 s for which Linux and many routers keep an idle UDP NAT mapping."""
_KEEPALIVE_BYTES: Final = 32


def is_usable_endpoint(host: str, address_range: str) -> bool:
    """Return whether a host is an IP address that WireGuard may send to. The tunnel must not run through itself."""
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return is_reachable_address(address) and address not in ip_network(address_range)


def rank_candidates(peer: MeshPeer, own: MeshPeer, config: MeshConfig, routed: Sequence[IPv4Network]) -> list[str]:
    """Return the hosts at which this node may reach a peer, most likely first.

    A private address comes first if the peer seems to be at this node's site, and otherwise last.

    Args:
        routed: the subnets to which this node has routes, other than the default route.
    """
    families = {ip_address(host).version for host in own.endpoints}
    is_behind_same_nat = bool(own.observed_endpoint) and own.observed_endpoint == peer.observed_endpoint
    is_at_other_site = bool(peer.observed_endpoint) and not is_behind_same_nat

    def rank(host: str) -> int:
        if not is_private_address(host):
            return 1
        is_routed = any(ip_address(host) in subnet for subnet in routed)
        return 0 if is_behind_same_nat or (is_routed and not is_at_other_site) else 2

    hosts = dict.fromkeys((*peer.endpoints, peer.observed_endpoint))
    usable = (host for host in hosts if is_usable_endpoint(host, config.address_range) and host not in own.endpoints)
    return sorted((host for host in usable if ip_address(host).version in families), key=rank)


def keepalive_s(own: MeshPeer, candidates: Sequence[str]) -> int:
    """Return the keepalive interval for a peer with these candidates: 0 unless this node reaches it through NAT.

    `observed_endpoint` is set if the leader sees this node behind NAT. The leader cannot see that if it is at the same
    site as this node. So NAT is also assumed if this node has only private addresses and the peer's best address is
    public.
    """
    leaves_site = (
        bool(candidates) and not is_private_address(candidates[0]) and all(map(is_private_address, own.endpoints))
    )
    return KEEPALIVE_S if own.observed_endpoint or leaves_site else 0


def to_endpoints(hosts: Sequence[str], port: int) -> tuple[str, ...]:
    return tuple(str(Address(host, port)) for host in hosts)


@dataclass(slots=True)
class EndpointActions:
    """The actions to take on the WireGuard device's peers. Peers are given by public key, and fields apply in order."""

    initial: dict[str, str] = field(default_factory=dict)
    """The endpoints of the peers that the device does not have yet."""
    resets: dict[str, str] = field(default_factory=dict)
    probes: list[str] = field(default_factory=list)


@dataclass(slots=True)
class _Peer:
    candidates: tuple[str, ...]
    working: str
    status: PeerStatus
    reset_at_s: float | None = None
    """When to reset the peer if it stays silent; None if no response is awaited."""
    attempts: int = 0

    def next_attempt(self, now_s: float) -> str:
        """Start a handshake attempt, and return the endpoint to try.

        Return an empty string if no endpoint of the peer is known. The peer must then make contact itself.
        """
        endpoints = tuple(dict.fromkeys(filter(None, (self.working, *self.candidates))))
        self.reset_at_s = now_s + ATTEMPT_S
        if not endpoints:
            return ""
        self.status = PeerStatus()
        self.attempts += 1
        return endpoints[(self.attempts - 1) % len(endpoints)]


class EndpointSelector:
    """Follows the counters of a device's peers, and decides which to probe and which to reset."""

    def __init__(self, working_endpoints: Mapping[str, str]) -> None:
        """
        Args:
            working_endpoints: by public key, the endpoint at which each peer last responded, as saved earlier.
        """
        self._saved = dict(working_endpoints)
        self._peers: dict[str, _Peer] = {}

    @property
    def working_endpoints(self) -> dict[str, str]:
        """By public key, the endpoint at which each peer last responded."""
        return {key: peer.working for key, peer in self._peers.items() if peer.working}

    def step(
        self, now_s: float, candidates: Mapping[str, tuple[str, ...]], statuses: Mapping[str, PeerStatus]
    ) -> EndpointActions:
        """Compare the peers' counters with their previous values, and return which peers to add, reset and probe.

        Args:
            candidates: by public key, the endpoints of each peer that the device should have, best first.
            statuses: by public key, the status of each peer that the device has now.
        """
        actions = EndpointActions()
        self._peers = {key: self._peers.get(key) or self._new_peer(key, now_s, statuses) for key in candidates}
        for key, peer in self._peers.items():
            if candidates[key] != peer.candidates:
                if peer.candidates:  # the peer has moved, so its new address is the better guess
                    peer.working, peer.attempts, peer.reset_at_s = "", 0, peer.reset_at_s or now_s + ATTEMPT_S
                peer.candidates = candidates[key]
            if key not in statuses:
                peer.attempts = 0
                actions.initial[key] = peer.next_attempt(now_s)
            elif _is_reset_due(peer, statuses[key], now_s) and (endpoint := peer.next_attempt(now_s)):
                actions.resets[key] = endpoint
            if peer.reset_at_s is not None:
                actions.probes.append(key)
        return actions

    def _new_peer(self, key: str, now_s: float, statuses: Mapping[str, PeerStatus]) -> _Peer:
        """Start tracking a peer. If an earlier worker has configured it, it keeps its session if it responds."""
        return _Peer((), self._saved.pop(key, ""), statuses.get(key, PeerStatus()), now_s + SILENCE_S)


def _is_reset_due(peer: _Peer, status: PeerStatus, now_s: float) -> bool:
    """Record a peer's status, and return whether it has been silent for too long."""
    before, peer.status = peer.status, status
    if status.received_bytes and status.received_bytes != before.received_bytes:
        peer.working, peer.attempts, peer.reset_at_s = status.endpoint, 0, None
    elif peer.reset_at_s is None:
        # A keepalive expects no response. Probing after one would make two idle nodes probe each other forever.
        expects_response = status.sent_bytes - before.sent_bytes > _KEEPALIVE_BYTES
        if expects_response or not status.endpoint:
            peer.reset_at_s = now_s + SILENCE_S
    return peer.reset_at_s is not None and now_s >= peer.reset_at_s
