"""The DNS wire format: strict query parsing and record encoding. Sans-IO and pure.

dnslib is too slow here, at 80 us per query and 20 us per record. Each change to a 1,000-task service would block the
event loop, which the load balancer shares, for tens of milliseconds. A flood of unknown names would block it
constantly. With this module a cache miss costs microseconds. The tests validate every response with dnslib.
"""

from __future__ import annotations

import ipaddress
import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Final, NamedTuple

TTL_S: Final = 5
NEGATIVE_TTL_S: Final = 2
EDNS_PAYLOAD_BYTES: Final = 1232
PLAIN_PAYLOAD_BYTES: Final = 512
HEADER_BYTES: Final = 12
MAX_LABEL: Final = 63
MAX_NAME: Final = 255
IN: Final = 1
OWNER: Final = b"\xc0\x0c"  # compression pointer to the query name, which is always at offset 12

QR, AA, TC, RD, RA, CD = 0x8000, 0x0400, 0x0200, 0x0100, 0x0080, 0x0010
OPCODE_MASK: Final = 0x7800

_HEADER = struct.Struct("!HHHHHH")
_TAIL = struct.Struct("!HH")
_FIXED = struct.Struct("!HHIH")
_SRV = struct.Struct("!HHIHHHH")
_SOA_TIMES = struct.Struct("!IIIII")


class QType(IntEnum):
    """The record types that this server handles."""

    A = 1
    NS = 2
    SOA = 6
    PTR = 12
    HINFO = 13
    AAAA = 28
    SRV = 33
    OPT = 41
    IXFR = 251
    AXFR = 252
    ANY = 255


class RCode(IntEnum):
    """Response codes; above 15 the upper bits travel in the OPT record."""

    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5
    BADVERS = 16


class Edns(NamedTuple):
    """The client's OPT record: version, UDP payload size, DO bit, and whether it carries options."""

    version: int
    payload_bytes: int
    dnssec_ok: bool
    options: bool


class Query(NamedTuple):
    """A well-formed query. `labels` are lower-cased and exclude the root; `end` is the offset after the question."""

    flags: int
    labels: tuple[bytes, ...]
    qtype: int
    qclass: int
    end: int
    edns: Edns | None


class RejectedQuery(NamedTuple):
    """An invalid or unsupported packet, to be answered with only a header carrying `rcode`."""

    rcode: RCode


class MalformedError(ValueError):
    """The packet does not follow RFC 1035."""


def parse(packet: bytes) -> Query | RejectedQuery | None:
    """Parse a query. Return None if the packet must be dropped: it is a response, or too short for an ID and flags."""
    if len(packet) < 4 or packet[2] & 0x80:
        return None
    if len(packet) < HEADER_BYTES:
        return RejectedQuery(RCode.FORMERR)
    _, flags, questions, answers, authorities, additionals = _HEADER.unpack_from(packet)
    if flags & OPCODE_MASK:
        return RejectedQuery(RCode.NOTIMP)
    if questions != 1 or answers or authorities or additionals > 4:
        return RejectedQuery(RCode.FORMERR)
    try:
        labels, end = read_name(packet, HEADER_BYTES)
        qtype, qclass = _TAIL.unpack_from(packet, end)
        end += _TAIL.size
        edns = _read_additionals(packet, end, additionals)
    except (MalformedError, struct.error):
        return RejectedQuery(RCode.FORMERR)
    return Query(flags, labels, qtype, qclass, end, edns)


def read_name(packet: bytes, offset: int) -> tuple[tuple[bytes, ...], int]:
    """Return the lower-cased labels at offset `offset`, and the offset after them.

    Compression pointers are rejected, because there is no earlier name to point to.
    """
    labels: list[bytes] = []
    start = offset
    while True:
        if offset >= len(packet) or offset - start > 254:
            raise MalformedError("a name runs past its end")
        length = packet[offset]
        offset += 1
        if length == 0:
            return tuple(labels), offset
        if length > 63 or offset + length > len(packet):
            raise MalformedError("a label is cut off or compressed")
        labels.append(packet[offset : offset + length].lower())
        offset += length


def _read_additionals(packet: bytes, offset: int, count: int) -> Edns | None:
    edns: Edns | None = None
    for _ in range(count):
        labels, offset = read_name(packet, offset)
        rtype, payload_bytes, extended, size = _FIXED.unpack_from(packet, offset)
        offset += _FIXED.size + size
        if offset > len(packet):
            raise MalformedError("a record is cut off")
        if rtype == QType.OPT:
            if labels or edns is not None:
                raise MalformedError("an OPT record is not at the root, or not the only one")
            edns = Edns((extended >> 16) & 0xFF, payload_bytes, bool(extended & 0x8000), size > 0)
    if offset != len(packet):
        raise MalformedError("bytes follow the last record")
    return edns


def encode_header(
    flags: int, rcode: int, answers: int, authorities: int, additionals: int, *, questions: int = 1
) -> bytes:
    """Return the ten header bytes after the ID, for the response to a query with `flags`.

    The response is marked authoritative unless `rcode` is an error other than NXDOMAIN. To set the TC (truncated) or RA
    (recursion available) bit in the response, the caller adds it to `flags`.
    """
    echoed = flags & (OPCODE_MASK | RD | CD | TC | RA)
    bits = QR | AA | echoed | (rcode & 0xF)
    if rcode in (RCode.FORMERR, RCode.SERVFAIL, RCode.NOTIMP, RCode.REFUSED, RCode.BADVERS):
        bits &= ~AA
    return _HEADER.pack(0, bits, questions, answers, authorities, additionals)[2:]


def opt_record(edns: Edns, rcode: int) -> bytes:
    """Return the OPT record for the response to an EDNS query."""
    extended = (rcode >> 4) << 24 | (0x8000 if edns.dnssec_ok else 0)
    return b"\0" + _FIXED.pack(QType.OPT, EDNS_PAYLOAD_BYTES, extended, 0)


def is_valid_name(labels: Sequence[str]) -> bool:
    """Return whether the labels form a DNS name within the length limits."""
    return all(0 < len(label) <= MAX_LABEL for label in labels) and sum(len(label) + 1 for label in labels) < MAX_NAME


def encode_name(labels: tuple[bytes, ...]) -> bytes:
    """Return an uncompressed name; each label has 1 to 63 bytes."""
    return b"".join(bytes((len(label),)) + label for label in labels) + b"\0"


def address_record(owner: bytes, address: str) -> bytes:
    """Return an A or, for an IPv6 address, an AAAA record; `owner` is an encoded name or a pointer."""
    packed = ipaddress.ip_address(address).packed
    rtype = QType.A if len(packed) == 4 else QType.AAAA
    return owner + _FIXED.pack(rtype, IN, TTL_S, len(packed)) + packed


def srv_record(target: bytes, port: int) -> bytes:
    """Return an SRV record for the query name. `target` is an encoded name (uncompressed, per RFC 2782)."""
    return OWNER + _SRV.pack(QType.SRV, IN, TTL_S, 6 + len(target), 0, 0, port) + target


def soa_record(zone: tuple[bytes, ...], ttl_s: int) -> bytes:
    """Return the zone's SOA record; its minimum is the negative TTL (RFC 2308)."""
    owner = encode_name(zone)
    times = _SOA_TIMES.pack(1, 3600, 600, 86400, NEGATIVE_TTL_S)
    data = owner + encode_name((b"hostmaster", *zone)) + times
    return owner + _FIXED.pack(QType.SOA, IN, ttl_s, len(data)) + data


def ns_record(zone: tuple[bytes, ...]) -> bytes:
    """Return the zone's NS record. It points to the zone apex, which resolves to this server."""
    owner = encode_name(zone)
    return owner + _FIXED.pack(QType.NS, IN, TTL_S, len(owner)) + owner


def pointer_record(name: bytes) -> bytes:
    """Return a PTR record from the query name to the encoded `name`."""
    return OWNER + _FIXED.pack(QType.PTR, IN, TTL_S, len(name)) + name


def minimal_any_record() -> bytes:
    """Return the synthesised HINFO record that answers ANY (RFC 8482, section 4.2)."""
    return OWNER + _FIXED.pack(QType.HINFO, IN, TTL_S, 9) + b"\x07RFC8482\0"
