"""Encoding of the PROXY protocol header, which passes the client's address to the backend. Pure.

See https://www.haproxy.org/download/1.8/doc/proxy-protocol.txt. Version 1 is a line of text; version 2 is binary.
"""

from __future__ import annotations

import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any, Final

TEXT: Final = 1
_SIGNATURE: Final = b"\r\n\r\n\x00\r\nQUIT\n"
_PROXIED: Final = 0x21  # version 2, PROXY command
_FAMILIES: Final = {4: (b"TCP4", 0x11), 6: (b"TCP6", 0x21)}
_HEAD: Final = struct.Struct("!BBH")
_PORTS: Final = struct.Struct("!HH")

Endpoint = tuple[Any, ...]
"""A socket address: (host, port), plus two more fields for IPv6."""


def encode_header(version: int, client: Endpoint, local: Endpoint) -> bytes:
    """Return the PROXY protocol header to send before the client's data; empty for version 0.

    Args:
        client: the client's address and port.
        local: the address and port that it connected to.
    """
    if not version:
        return b""
    source, target = _normalize_address(client[0]), _normalize_address(local[0])
    name, family = _FAMILIES[source.version]
    if version == TEXT:
        return b"PROXY %s %s %s %d %d\r\n" % (name, _text(source), _text(target), client[1], local[1])
    addresses = source.packed + target.packed + _PORTS.pack(client[1], local[1])
    return _SIGNATURE + _HEAD.pack(_PROXIED, family, len(addresses)) + addresses


def _normalize_address(address: str) -> IPv4Address | IPv6Address:
    """Parse an address, dropping any zone ID (`%eth0`) and unwrapping IPv4-mapped IPv6 addresses."""
    found = ip_address(address.partition("%")[0])
    return (found.ipv4_mapped or found) if isinstance(found, IPv6Address) else found


def _text(address: IPv4Address | IPv6Address) -> bytes:
    return str(address).encode()
