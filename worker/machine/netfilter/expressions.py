"""nftables rule expressions, each a frozen dataclass that encodes its own netlink attributes.

Registers use the kernel's numbering: 0 holds the verdict, 1 to 4 are 16 bytes each, and 8 to 23 address the same space
in 4-byte words (8 is the start of 1). Register data is in network byte order, except where the kernel uses host byte
order (`native`).
"""

from __future__ import annotations

import enum
import sys
from dataclasses import dataclass
from typing import ClassVar, Final, Protocol

from swarmpy.worker.machine.netfilter.attributes import attribute, nested, text, u8, u32, u64

VERDICT_REGISTER: Final = 0
FIRST_REGISTER: Final = 1
FIRST_WORD: Final = 8  # register 1, counted in 4-byte words

IFNAME_BYTES: Final = 16
CT_INVALID: Final = 1
CT_ESTABLISHED: Final = 2
CT_RELATED: Final = 4
CT_NEW: Final = 8
CT_STATUS_DNAT: Final = 0x20
FIB_SOURCE: Final = 1
FIB_DESTINATION: Final = 2
FIB_IN_INTERFACE: Final = 8
FIB_OUT_INTERFACE: Final = 1
FIB_ADDRESS_TYPE: Final = 3
ROUTE_MSS: Final = 3
LOCAL_ADDRESS: Final = 2
CT_TIMEOUT_OBJECT: Final = 7
TCP_OPTIONS: Final = 1
MSS_OPTION: Final = 2


class PacketMetadataKey(enum.IntEnum):
    IN_INTERFACE = 6
    OUT_INTERFACE = 7
    FAMILY = 15
    PROTOCOL = 16  # layer 4 protocol


class ConntrackKey(enum.IntEnum):
    STATE = 0
    DIRECTION = 1
    STATUS = 2
    PROTOCOL = 10  # layer 4 protocol
    DESTINATION_PORT = 12  # this key and DESTINATION_IPV4 need a direction
    # The kernel also has a destination key for any address family (9). It is not used because the `nft` command does
    # not know its size, and crashes on a set whose key includes it.
    DESTINATION_IPV4 = 20


class PacketHeaderLayer(enum.IntEnum):
    """The header that a payload offset is relative to."""

    NETWORK = 1
    TRANSPORT = 2


class CompareOperator(enum.IntEnum):
    EQUAL = 0
    NOT_EQUAL = 1


class NftVerdictCode(enum.IntEnum):
    """nftables verdict codes."""

    DROP = 0
    ACCEPT = 1
    JUMP = -3
    GOTO = -4
    RETURN = -5


class RejectKind(enum.IntEnum):
    ICMP = 0
    TCP_RESET = 1


class NftExpression(Protocol):
    """An expression in an nftables rule."""

    @property
    def name(self) -> str: ...

    def attributes(self) -> bytes: ...


def encode_expression(expression: NftExpression) -> bytes:
    """Encode an expression as an element of a rule's expression list."""
    return nested(1, text(1, expression.name), nested(2, expression.attributes()))


def native(value: int) -> bytes:
    """Encode 4 bytes in host byte order, as used for marks, conntrack states, random numbers and address types."""
    return value.to_bytes(4, sys.byteorder)


def interface(name: str) -> bytes:
    """Encode an interface name, zero-padded, for registers and sets."""
    return name.encode().ljust(IFNAME_BYTES, b"\0")


def data(kind: int, value: bytes) -> bytes:
    return nested(kind, attribute(1, value))


@dataclass(frozen=True)
class NftVerdict:
    """A verdict, which ends the rule. `chain` is the target of JUMP and GOTO."""

    code: NftVerdictCode
    chain: str = ""

    @property
    def name(self) -> str:
        return "immediate"

    def attributes(self) -> bytes:
        return u32(1, VERDICT_REGISTER) + nested(2, self.data())

    def data(self) -> bytes:
        chain = text(2, self.chain) if self.chain else b""
        return nested(2, u32(1, self.code), chain)


ACCEPT: Final = NftVerdict(NftVerdictCode.ACCEPT)
DROP: Final = NftVerdict(NftVerdictCode.DROP)


@dataclass(frozen=True)
class LoadConstant:
    """Puts a constant into a register."""

    value: bytes
    register: int = FIRST_REGISTER
    name: ClassVar[str] = "immediate"

    def attributes(self) -> bytes:
        return u32(1, self.register) + data(2, self.value)


@dataclass(frozen=True)
class LoadPacketMetadata:
    """Loads packet metadata, such as the input interface, into a register."""

    key: PacketMetadataKey
    register: int = FIRST_REGISTER
    name: ClassVar[str] = "meta"

    def attributes(self) -> bytes:
        return u32(1, self.register) + u32(2, self.key)


@dataclass(frozen=True)
class LoadPacketBytes:
    """Loads bytes of the packet into a register."""

    base: PacketHeaderLayer
    offset: int
    length: int
    register: int = FIRST_REGISTER
    name: ClassVar[str] = "payload"

    def attributes(self) -> bytes:
        return u32(1, self.register) + u32(2, self.base) + u32(3, self.offset) + u32(4, self.length)


@dataclass(frozen=True)
class StoreIpv4Header:
    """Writes the first register over the first `length` bytes of the IPv4 header, and updates its checksum."""

    length: int
    name: ClassVar[str] = "payload"

    def attributes(self) -> bytes:
        checksum = u32(6, 1) + u32(7, 10)  # the Internet checksum, and its offset
        return u32(5, FIRST_REGISTER) + u32(2, PacketHeaderLayer.NETWORK) + u32(3, 0) + u32(4, self.length) + checksum


@dataclass(frozen=True)
class ClampMss:
    """Lowers a TCP packet's maximum segment size option to the 2 bytes in a register. The kernel never raises it."""

    register: int = FIRST_REGISTER
    name: ClassVar[str] = "exthdr"

    def attributes(self) -> bytes:
        return u8(2, MSS_OPTION) + u32(3, 2) + u32(4, 2) + u32(6, TCP_OPTIONS) + u32(7, self.register)


@dataclass(frozen=True)
class LoadRouteMss:
    """Loads the largest TCP segment size that the packet's routes allow in both directions, in host byte order."""

    name: ClassVar[str] = "rt"

    def attributes(self) -> bytes:
        return u32(1, FIRST_REGISTER) + u32(2, ROUTE_MSS)


@dataclass(frozen=True)
class ToNetworkOrder:
    """Converts the 2 bytes in the first register from host byte order."""

    name: ClassVar[str] = "byteorder"

    def attributes(self) -> bytes:
        return u32(1, FIRST_REGISTER) + u32(2, FIRST_REGISTER) + u32(3, 1) + u32(4, 2) + u32(5, 2)


@dataclass(frozen=True)
class CompareRegister:
    """Continues the rule only if the register matches `value`. A shorter value compares a prefix."""

    value: bytes
    operator: CompareOperator = CompareOperator.EQUAL
    register: int = FIRST_REGISTER
    name: ClassVar[str] = "cmp"

    def attributes(self) -> bytes:
        return u32(1, self.register) + u32(2, self.operator) + data(3, self.value)


@dataclass(frozen=True)
class MaskRegister:
    """Computes `register = (register & mask) ^ xor`. An empty `xor` means zero."""

    mask: bytes
    xor: bytes = b""
    register: int = FIRST_REGISTER
    name: ClassVar[str] = "bitwise"

    def attributes(self) -> bytes:
        size = len(self.mask)
        both = u32(1, self.register) + u32(2, self.register) + u32(3, size)
        return both + data(4, self.mask) + data(5, self.xor or bytes(size))


@dataclass(frozen=True)
class NftSetLookup:
    """Continues the rule only if the key in `register` is in the named set or map.

    For a map, the key's value is loaded into the register `into`. Register 0 makes that value the rule's verdict.
    """

    set: str
    register: int = FIRST_REGISTER
    into: int | None = None
    inverted: bool = False
    name: ClassVar[str] = "lookup"

    def attributes(self) -> bytes:
        parts = text(1, self.set) + u32(2, self.register)
        if self.into is not None:
            parts += u32(3, self.into)
        return parts + (u32(5, 1) if self.inverted else b"")


@dataclass(frozen=True)
class NftSetUpdate:
    """Adds the key in the first register to the named set, or restarts the timeout of that element."""

    set: str
    name: ClassVar[str] = "dynset"

    def attributes(self) -> bytes:
        return text(1, self.set) + u32(3, 1) + u32(4, FIRST_REGISTER)


@dataclass(frozen=True)
class DestinationNat:
    """IPv4 DNAT to the address and port in the given registers. None leaves that part unchanged."""

    address_register: int | None = FIRST_REGISTER
    port_register: int | None = None
    name: ClassVar[str] = "nat"

    def attributes(self) -> bytes:
        given = ((3, self.address_register), (5, self.port_register))
        return u32(1, 1) + u32(2, 2) + b"".join(u32(kind, value) for kind, value in given if value is not None)


@dataclass(frozen=True)
class SourceNat:
    """IPv4 SNAT to the address and port in the given registers. Without a port register, no port is set."""

    address_register: int = FIRST_REGISTER
    port_register: int | None = None
    name: ClassVar[str] = "nat"

    def attributes(self) -> bytes:
        port = b"" if self.port_register is None else u32(5, self.port_register)
        return u32(1, 0) + u32(2, 2) + u32(3, self.address_register) + port


@dataclass(frozen=True)
class Masquerade:
    """SNAT to the address of the output interface."""

    name: ClassVar[str] = "masq"

    def attributes(self) -> bytes:
        return b""


@dataclass(frozen=True)
class NumberGenerator:
    """Loads a sequential number below `modulus` into a register."""

    modulus: int
    register: int = FIRST_REGISTER
    name: ClassVar[str] = "numgen"

    def attributes(self) -> bytes:
        return u32(1, self.register) + u32(2, self.modulus) + u32(3, 0)


@dataclass(frozen=True)
class LoadConntrackField:
    """Loads a conntrack property into a register.

    `original` is True for the connection's original direction, False for replies, and None if `key` has no direction.
    """

    key: ConntrackKey
    register: int = FIRST_REGISTER
    original: bool | None = None
    name: ClassVar[str] = "ct"

    def attributes(self) -> bytes:
        parts = u32(1, self.register) + u32(2, self.key)
        return parts if self.original is None else parts + u8(3, int(not self.original))


@dataclass(frozen=True)
class ConntrackTimeoutRef:
    """Applies a named conntrack timeout policy (see `NftBatch.add_timeouts`) to a new connection."""

    timeouts: str
    name: ClassVar[str] = "objref"

    def attributes(self) -> bytes:
        return u32(1, CT_TIMEOUT_OBJECT) + text(2, self.timeouts)


@dataclass(frozen=True)
class RoutingTableLookup:
    """Looks up the packet in the routing table (FIB). `result` and `flags` use the kernel's constants."""

    result: int = FIB_ADDRESS_TYPE
    flags: int = FIB_DESTINATION
    register: int = FIRST_REGISTER
    name: ClassVar[str] = "fib"

    def attributes(self) -> bytes:
        return u32(1, self.register) + u32(2, self.result) + u32(3, self.flags)


@dataclass(frozen=True)
class Counter:
    name: ClassVar[str] = "counter"

    def attributes(self) -> bytes:
        return u64(1, 0) + u64(2, 0)


@dataclass(frozen=True)
class Reject:
    """Rejects the packet with an ICMP error or a TCP reset. `code` is the ICMP code (3: port unreachable)."""

    kind: RejectKind = RejectKind.ICMP
    code: int = 3
    name: ClassVar[str] = "reject"

    def attributes(self) -> bytes:
        return u32(1, self.kind) + u8(2, self.code if self.kind == RejectKind.ICMP else 0)
