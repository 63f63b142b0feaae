"""The text formats of `wg`: the configuration that it reads, and the dump that it prints. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

_NONE: Final = "(none)"
_OFF: Final = "off"


@dataclass(frozen=True, slots=True)
class PeerConfig:
    """A WireGuard peer's settings. The endpoint is left out, because WireGuard updates it when the peer moves."""

    allowed_ips: str
    keepalive_s: int = 0


@dataclass(frozen=True, slots=True)
class DeviceConfig:
    """A device's settings. `peers` is keyed by public key."""

    private_key: str = field(repr=False)
    port: int
    peers: Mapping[str, PeerConfig]


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """A peer's current `host:port`, empty if it has none, and its counters, which include handshakes and keepalives."""

    endpoint: str = ""
    has_handshake: bool = False
    received_bytes: int = 0
    sent_bytes: int = 0


def render(config: DeviceConfig, endpoints: Mapping[str, str]) -> str:
    """Return the input of `wg syncconf`. A peer that is not in `endpoints` keeps the endpoint that it has."""
    lines = ["[Interface]", f"PrivateKey = {config.private_key}", f"ListenPort = {config.port}"]
    for key, peer in config.peers.items():
        lines += ["[Peer]", f"PublicKey = {key}", f"AllowedIPs = {peer.allowed_ips}"]
        lines.append(f"PersistentKeepalive = {peer.keepalive_s}")  # also if 0, to clear an earlier value
        if endpoint := endpoints.get(key):
            lines.append(f"Endpoint = {endpoint}")
    return "\n".join(lines) + "\n"


def reset_arguments(config: DeviceConfig, endpoints: Mapping[str, str]) -> list[str]:
    """Return the arguments of `wg set` that remove each peer in `endpoints` and add it again with that endpoint."""
    arguments = []
    for key, endpoint in endpoints.items():
        peer = config.peers[key]
        arguments += ["peer", key, "remove", "peer", key, "allowed-ips", peer.allowed_ips, "endpoint", endpoint]
        arguments += ["persistent-keepalive", str(peer.keepalive_s)]
    return arguments


def parse_dump(text: str) -> tuple[DeviceConfig, dict[str, PeerStatus]]:
    """Parse the output of `wg show DEVICE dump` into the settings, and each peer's status by public key."""
    (private_key, _, port, *_), *rows = (line.split("\t") for line in text.splitlines())
    peers, statuses = {}, {}
    for key, _, endpoint, allowed_ips, handshake_at, received, sent, keepalive, *_ in rows:
        peers[key] = PeerConfig(allowed_ips, 0 if keepalive == _OFF else int(keepalive))
        statuses[key] = PeerStatus("" if endpoint == _NONE else endpoint, handshake_at != "0", int(received), int(sent))
    return DeviceConfig(private_key, int(port), peers), statuses
