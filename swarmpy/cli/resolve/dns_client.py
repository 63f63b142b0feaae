"""Encoding, sending and parsing of DNS messages with dnslib."""

from __future__ import annotations

import asyncio
from ipaddress import IPv4Address
from typing import Final

import dnslib

from swarmpy.cli.resolve.explanation import DnsLookupResponse
from swarmpy.cli.resolve.matching import is_address, is_srv_name
from swarmpy.errors import Code, SwarmError, invalid

QUERY_TIMEOUT_S: Final = 5.0


def encode_query(name: str, address_type: str = "A") -> bytes:
    """Encode a DNS query: SRV for `_port._tcp.NAME`, PTR for an IP address, otherwise `address_type`.

    Raises:
        SwarmError: INVALID_ARGUMENT if `name` is not a valid DNS name.
    """
    kind = "SRV" if is_srv_name(name) else address_type
    if is_address(name):
        name, kind = IPv4Address(name).reverse_pointer, "PTR"
    if not name.strip(".") or any(character.isspace() for character in name):
        raise invalid(f"{name!r} is not a valid DNS name")
    try:
        return bytes(dnslib.DNSRecord.question(name, kind).pack())
    except (dnslib.DNSError, UnicodeError, ValueError) as error:
        raise invalid(f"{name!r} is not a valid DNS name: {error}") from error


def parse_response(packet: bytes) -> DnsLookupResponse:
    """Parse a DNS response.

    Raises:
        SwarmError: CORRUPT if the packet is malformed.
    """
    try:
        record = dnslib.DNSRecord.parse(packet)
    except dnslib.DNSError as error:
        raise SwarmError(Code.CORRUPT, f"cannot parse the DNS response: {error}") from error
    addresses = tuple(str(row.rdata) for row in record.rr if row.rtype == dnslib.QTYPE.A)
    others = tuple(str(row.rdata) for row in record.rr if row.rtype in (dnslib.QTYPE.SRV, dnslib.QTYPE.PTR))
    ipv6 = tuple(str(row.rdata) for row in record.rr if row.rtype == dnslib.QTYPE.AAAA)
    return DnsLookupResponse(str(dnslib.RCODE.get(record.header.rcode)), addresses, others, ipv6)


async def send_query(query: bytes, server: str) -> bytes:
    """Send a DNS query to `server` (`host:port`) and return the response, retrying over TCP if it is truncated.

    Raises:
        SwarmError: UNAVAILABLE if the server does not respond.
    """
    host, _, port = server.rpartition(":")

    request = dnslib.DNSRecord.parse(query)

    def send(*, tcp: bool) -> bytes:
        packet: bytes = request.send(host, int(port), tcp=tcp, timeout=QUERY_TIMEOUT_S)
        return packet

    try:
        packet = await asyncio.to_thread(send, tcp=False)
        return await asyncio.to_thread(send, tcp=True) if dnslib.DNSRecord.parse(packet).header.tc else packet
    except (OSError, dnslib.DNSError) as error:
        raise SwarmError(
            Code.UNAVAILABLE, f"this node's DNS server, {server}, did not respond: {error}", retryable=False
        ) from error
