"""Reusable sequences of nftables expressions, from which swarmpy's rules are built."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network
from typing import Final

from swarmpy.worker.machine.netfilter.expressions import (
    CT_STATUS_DNAT,
    FIB_SOURCE,
    FIRST_REGISTER,
    FIRST_WORD,
    LOCAL_ADDRESS,
    CompareOperator,
    CompareRegister,
    ConntrackKey,
    LoadConntrackField,
    LoadPacketBytes,
    LoadPacketMetadata,
    MaskRegister,
    NftExpression,
    PacketHeaderLayer,
    PacketMetadataKey,
    RoutingTableLookup,
    StoreIpv4Header,
    native,
)

SOURCE_OFFSET: Final = 12
DESTINATION_OFFSET: Final = 16
ICMP: Final = 1
TCP: Final = 6
UDP: Final = 17
PROTOCOLS: Final = {"tcp": TCP, "udp": UDP}
LOOPBACK: Final = bytes((127,))
_TCP_FLAGS_OFFSET: Final = 13
_SYN: Final = b"\x02"

Expressions = tuple[NftExpression, ...]


def source(register: int = FIRST_REGISTER) -> LoadPacketBytes:
    return LoadPacketBytes(PacketHeaderLayer.NETWORK, SOURCE_OFFSET, 4, register)


def destination(register: int = FIRST_REGISTER) -> LoadPacketBytes:
    return LoadPacketBytes(PacketHeaderLayer.NETWORK, DESTINATION_OFFSET, 4, register)


def source_port(register: int) -> LoadPacketBytes:
    return LoadPacketBytes(PacketHeaderLayer.TRANSPORT, 0, 2, register)


def destination_port(register: int) -> LoadPacketBytes:
    return LoadPacketBytes(PacketHeaderLayer.TRANSPORT, 2, 2, register)


LOAD_DESTINATION: Final = (
    destination(FIRST_WORD),
    LoadPacketMetadata(PacketMetadataKey.PROTOCOL, FIRST_WORD + 1),
    destination_port(FIRST_WORD + 2),
)
"""Loads a packet's destination address, protocol and port, in the layout of `destination_key`."""
LOAD_PORT: Final = (LoadPacketMetadata(PacketMetadataKey.PROTOCOL, FIRST_WORD), destination_port(FIRST_WORD + 1))
"""Loads a packet's protocol and destination port, in the layout of `protocol_port_key`."""


def destination_key(address: IPv4Address, protocol: int, port: int) -> bytes:
    return address.packed + protocol_port_key(protocol, port)


def protocol_port_key(protocol: int, port: int) -> bytes:
    return pad(bytes((protocol,))) + pad(port.to_bytes(2, "big"))


def endpoint(address: IPv4Address, port: int) -> bytes:
    """Encode an address and a port as an nftables concatenation."""
    return address.packed + pad(port.to_bytes(2, "big"))


def pad(value: bytes) -> bytes:
    """Pad a field to a multiple of 4 bytes, for use in a concatenation."""
    return value + bytes(-len(value) % 4)


def to_address(address: IPv4Address) -> Expressions:
    return destination(), CompareRegister(address.packed)


def from_loopback() -> Expressions:
    return LoadPacketBytes(PacketHeaderLayer.NETWORK, SOURCE_OFFSET, 1), CompareRegister(LOOPBACK)


def to_loopback() -> Expressions:
    return LoadPacketBytes(PacketHeaderLayer.NETWORK, DESTINATION_OFFSET, 1), CompareRegister(LOOPBACK)


def in_interface(prefix: str) -> Expressions:
    """Match packets whose input interface name starts with `prefix`."""
    return LoadPacketMetadata(PacketMetadataKey.IN_INTERFACE), CompareRegister(prefix.encode())


def not_in_interface(prefix: str) -> Expressions:
    return LoadPacketMetadata(PacketMetadataKey.IN_INTERFACE), CompareRegister(
        prefix.encode(), CompareOperator.NOT_EQUAL
    )


def out_interface(prefix: str) -> Expressions:
    """Match packets whose output interface name starts with `prefix`."""
    return LoadPacketMetadata(PacketMetadataKey.OUT_INTERFACE), CompareRegister(prefix.encode())


def not_out_interface(prefix: str) -> Expressions:
    return LoadPacketMetadata(PacketMetadataKey.OUT_INTERFACE), CompareRegister(
        prefix.encode(), CompareOperator.NOT_EQUAL
    )


def source_within(subnet: IPv4Network) -> Expressions:
    return source(), MaskRegister(subnet.netmask.packed), CompareRegister(subnet.network_address.packed)


def destination_within(subnet: IPv4Network) -> Expressions:
    return destination(), MaskRegister(subnet.netmask.packed), CompareRegister(subnet.network_address.packed)


def destination_translated() -> Expressions:
    return _any_bit(ConntrackKey.STATUS, CT_STATUS_DNAT)


def destination_untranslated() -> Expressions:
    return LoadConntrackField(ConntrackKey.STATUS), MaskRegister(native(CT_STATUS_DNAT)), CompareRegister(native(0))


def in_state(bits: int) -> Expressions:
    return _any_bit(ConntrackKey.STATE, bits)


def _any_bit(key: ConntrackKey, bits: int) -> Expressions:
    return LoadConntrackField(key), MaskRegister(native(bits)), CompareRegister(native(0), CompareOperator.NOT_EQUAL)


def destination_local() -> Expressions:
    return RoutingTableLookup(), CompareRegister(native(LOCAL_ADDRESS))


def source_local() -> Expressions:
    return RoutingTableLookup(flags=FIB_SOURCE), CompareRegister(native(LOCAL_ADDRESS))


def type_of_service(value: int) -> Expressions:
    """Match the DSCP bits of the IPv4 header's type-of-service byte."""
    return LoadPacketBytes(PacketHeaderLayer.NETWORK, 1, 1), MaskRegister(b"\xfc"), CompareRegister(bytes((value,)))


def set_type_of_service(value: int) -> Expressions:
    """Set the DSCP bits. The checksum is computed over pairs of bytes, so the byte before them is rewritten too."""
    return (
        LoadPacketBytes(PacketHeaderLayer.NETWORK, 0, 2),
        MaskRegister(b"\xff\x03", bytes((0, value))),
        StoreIpv4Header(2),
    )


def protocol(number: int) -> Expressions:
    return LoadPacketMetadata(PacketMetadataKey.PROTOCOL), CompareRegister(bytes((number,)))


def to_port(number: int, port: int) -> Expressions:
    return *protocol(number), *transport_bytes(2, port.to_bytes(2))


def transport_bytes(offset: int, value: bytes) -> Expressions:
    return LoadPacketBytes(PacketHeaderLayer.TRANSPORT, offset, len(value)), CompareRegister(value)


def time_to_live(value: int) -> Expressions:
    return LoadPacketBytes(PacketHeaderLayer.NETWORK, 8, 1), CompareRegister(bytes((value,)))


def is_reply() -> Expressions:
    return LoadConntrackField(ConntrackKey.DIRECTION), CompareRegister(b"\1")


def tcp_syn() -> Expressions:
    flags = LoadPacketBytes(PacketHeaderLayer.TRANSPORT, _TCP_FLAGS_OFFSET, 1)
    return *protocol(TCP), flags, MaskRegister(_SYN), CompareRegister(_SYN)
