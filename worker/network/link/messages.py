"""Encoding and decoding of rtnetlink messages. Pure. See `linux/rtnetlink.h`."""

from __future__ import annotations

import errno
import socket
import struct
import sys
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from typing import Final

from swarmpy.worker.machine.netfilter.attributes import (
    HEADER_BYTES,
    NLM_F_CREATE,
    NLM_F_DUMP,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    attribute,
    nested,
    netlink_request,
    parse,
    string,
    text,
)
from swarmpy.worker.network.link.request import Request

NEW_LINK: Final = 16
DEL_LINK: Final = 17
GET_LINK: Final = 18
SET_LINK: Final = 19
NEW_ADDRESS: Final = 20
DEL_ADDRESS: Final = 21
GET_ADDRESS: Final = 22
NEW_ROUTE: Final = 24
DEL_ROUTE: Final = 25
GET_ROUTE: Final = 26
NEW_NEIGHBOUR: Final = 28
DEL_NEIGHBOUR: Final = 29
GET_NEIGHBOUR: Final = 30

LINK: Final = struct.Struct("=B3xiII")  # family, index, flags, change mask
_ADDRESS: Final = struct.Struct("=BBBxI")  # family, prefix length, flags, link index
_ROUTE: Final = struct.Struct("=BB2xBBBB4x")  # family, prefix length, table, protocol, scope, type
_NEIGHBOUR: Final = struct.Struct("=B3xiHBB")  # family, index, state, flags, type
_BODIES: Final = {GET_LINK: LINK, GET_ADDRESS: _ADDRESS, GET_ROUTE: _ROUTE, GET_NEIGHBOUR: _NEIGHBOUR}

_LINK_ADDRESS: Final = 1
_LINK_NAME: Final = 3
_LINK_MTU: Final = 4
_LINK_PEER: Final = 5
_LINK_MASTER: Final = 10
_LINK_PORT: Final = 12
_LINK_INFO: Final = 18
_LINK_NAMESPACE: Final = 28
_INFO_KIND: Final = 1
_INFO_DATA: Final = 2
_PAIR_PEER: Final = 1
_VXLAN_ID: Final = 1
_VXLAN_LOCAL: Final = 4
_VXLAN_LEARNING: Final = 7
_VXLAN_PROXY: Final = 11
_VXLAN_PORT: Final = 15
_BRIDGE_FORWARD_DELAY: Final = 1
_BRIDGE_SPANNING_TREE: Final = 5
_BRIDGE_MULTICAST_SNOOPING: Final = 23
_PORT_LEARNING: Final = 8
_PORT_UNICAST_FLOOD: Final = 9
_ADDRESS_PEER: Final = 1
_ADDRESS_LOCAL: Final = 2
_ROUTE_DESTINATION: Final = 1
_ROUTE_LINK: Final = 4
_ROUTE_GATEWAY: Final = 5
_ROUTE_METRIC: Final = 6
_ROUTE_SOURCE: Final = 7
_ROUTE_PROPERTIES: Final = 8
_ROUTE_TABLE: Final = 15
_PROPERTY_MTU: Final = 2
_NEIGHBOUR_ADDRESS: Final = 1
_NEIGHBOUR_LINK_ADDRESS: Final = 2
_NEIGHBOUR_PORT: Final = 6

_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_UP: Final = 0x1
_NO_DUPLICATE_DETECTION: Final = 0x2
_TABLE_MAIN: Final = 254
_PROTOCOL_KERNEL: Final = 2
_PROTOCOL_STATIC: Final = 4
_SCOPE_UNIVERSE: Final = 0
_SCOPE_LINK: Final = 253
_SCOPE_NOWHERE: Final = 255  # matches any scope in a deletion
_UNICAST: Final = 1
_UNREACHABLE: Final = 7
# NUD_NOARP | NUD_REACHABLE: the state of a forwarding entry that iproute2 calls `static`. The entries for a bridge's
# own addresses are `permanent` instead.
_STATIC: Final = 0x40 | 0x02
_PERMANENT: Final = 0x80
_SELF: Final = 0x02
_MASTER: Final = 0x04


@dataclass(frozen=True, slots=True)
class Link:
    """A network interface as the kernel reports it. `master` and `peer` (the other veth end) are indexes, or 0."""

    index: int
    name: str
    kind: str
    mtu: int
    master: int
    up: bool
    peer: int = 0


@dataclass(frozen=True, slots=True)
class Route:
    """A route to `destination` through the link `index`, which is 0 for routes such as `unreachable`.

    `near` is whether the network is directly connected, meaning that the host has an address on it.
    """

    destination: IPv4Network
    index: int
    near: bool = False
    metric: int = 0


@dataclass(frozen=True, slots=True)
class Vxlan:
    """The settings of a VXLAN device: VNI, UDP port and source address."""

    vni: int
    port: int
    local: IPv4Address


@dataclass(frozen=True, slots=True)
class VethPeer:
    """The other end of a new veth pair. `namespace` is an open descriptor of the namespace to create it in."""

    name: str
    mac: str
    namespace: int


@dataclass(frozen=True, slots=True)
class NewLinkParams:
    """The parameters of a new link. It stays down unless `up` is set. Bridges have STP and multicast snooping off."""

    name: str
    kind: str
    mtu: int = 0
    master: int = 0
    mac: str = ""
    up: bool = False
    namespace: int | None = None
    peer: VethPeer | None = None
    vxlan: Vxlan | None = None


def new_link(link: NewLinkParams, *, fine: frozenset[int] = frozenset({errno.EEXIST})) -> Request:
    """Return the request that creates a link. By default, an existing link of that name is not an error."""
    attributes = [text(_LINK_NAME, link.name)]
    if link.mtu:
        attributes.append(_number(_LINK_MTU, link.mtu))
    if link.master:
        attributes.append(_number(_LINK_MASTER, link.master))
    if link.mac:
        attributes.append(attribute(_LINK_ADDRESS, _mac_bytes(link.mac)))
    if link.namespace is not None:
        attributes.append(_number(_LINK_NAMESPACE, link.namespace))
    details = text(_INFO_KIND, link.kind) + attribute(_INFO_DATA, _details(link))
    attributes.append(attribute(_LINK_INFO, details))
    flags = _UP if link.up else 0
    body = LINK.pack(0, 0, flags, flags)
    data = netlink_request(NEW_LINK, NLM_F_CREATE | NLM_F_EXCL, body, *attributes)
    return Request(data, f"create the {link.kind} {link.name}", fine)


def _details(link: NewLinkParams) -> bytes:
    if link.peer is not None:
        parts = [text(_LINK_NAME, link.peer.name), attribute(_LINK_ADDRESS, _mac_bytes(link.peer.mac))]
        if link.mtu:
            parts.append(_number(_LINK_MTU, link.mtu))
        parts.append(_number(_LINK_NAMESPACE, link.peer.namespace))
        return attribute(_PAIR_PEER, LINK.pack(0, 0, 0, 0) + b"".join(parts))
    if link.vxlan is not None:
        local, port = link.vxlan.local.packed, link.vxlan.port.to_bytes(2, "big")
        where = _number(_VXLAN_ID, link.vxlan.vni) + attribute(_VXLAN_LOCAL, local) + attribute(_VXLAN_PORT, port)
        # Proxy ARP: requests are answered from the local neighbour table and never cross the network.
        return where + attribute(_VXLAN_LEARNING, b"\0") + attribute(_VXLAN_PROXY, b"\1")
    if link.kind == "bridge":
        delay, tree = _number(_BRIDGE_FORWARD_DELAY, 0), _number(_BRIDGE_SPANNING_TREE, 0)
        return delay + tree + attribute(_BRIDGE_MULTICAST_SNOOPING, b"\0")
    return b""


def set_link(index: int, purpose: str, *, up: bool | None = None, mtu: int = 0, master: int | None = None) -> Request:
    """Return the request that sets a link's up/down state, MTU or bridge (`master` 0 detaches it)."""
    attributes = []
    if mtu:
        attributes.append(_number(_LINK_MTU, mtu))
    if master is not None:
        attributes.append(_number(_LINK_MASTER, master))
    body = LINK.pack(0, index, _UP if up else 0, 0 if up is None else _UP)
    return Request(netlink_request(NEW_LINK, 0, body, *attributes), purpose)


def set_port(index: int, name: str) -> Request:
    """Return the request that disables MAC learning and unknown-unicast flooding on a bridge port."""
    settings = nested(_LINK_PORT, attribute(_PORT_LEARNING, b"\0"), attribute(_PORT_UNICAST_FLOOD, b"\0"))
    data = netlink_request(SET_LINK, 0, LINK.pack(socket.AF_BRIDGE, index, 0, 0), settings)
    return Request(data, f"set up the port {name}")


def delete_link(index: int, name: str) -> Request:
    """Return the request that deletes a link. A missing link is not an error."""
    data = netlink_request(DEL_LINK, 0, LINK.pack(0, index, 0, 0))
    return Request(data, f"remove the link {name}", frozenset({errno.ENODEV}))


def get_link(name: str) -> Request:
    data = netlink_request(GET_LINK, 0, LINK.pack(0, 0, 0, 0), text(_LINK_NAME, name), ack=False)
    return Request(data, f"look up the link {name}")


def new_address(index: int, address: IPv4Interface | IPv6Interface, name: str) -> Request:
    """Return the request that adds an address to a link. An existing address is not an error."""
    data = _address(NEW_ADDRESS, NLM_F_CREATE | NLM_F_EXCL, index, address)
    return Request(data, f"add the address {address} to {name}", frozenset({errno.EEXIST}))


def delete_address(index: int, address: IPv4Interface, name: str) -> Request:
    """Return the request that removes an address from a link. A missing address is not an error."""
    data = _address(DEL_ADDRESS, 0, index, address)
    return Request(data, f"remove the address {address} from {name}", frozenset({errno.EADDRNOTAVAIL}))


def _address(kind: int, flags: int, index: int, address: IPv4Interface | IPv6Interface) -> bytes:
    own = address.ip.packed
    address_flags = _NO_DUPLICATE_DETECTION if address.version == 6 else 0
    body = _ADDRESS.pack(_FAMILIES[address.version], address.network.prefixlen, address_flags, index)
    return netlink_request(kind, flags, body, attribute(_ADDRESS_LOCAL, own), attribute(_ADDRESS_PEER, own))


def new_route(
    destination: IPv4Network | IPv6Network,
    index: int,
    name: str,
    *,
    gateway: IPv4Address | IPv6Address | None = None,
    source: IPv4Address | None = None,
    mtu: int = 0,
    replace: bool = True,
) -> Request:
    """Return the request that adds a route through a link.

    Args:
        replace: whether to replace a route with the same destination and metric, or else to keep that one.
    """
    attributes = [_number(_ROUTE_TABLE, _TABLE_MAIN), _number(_ROUTE_LINK, index)]
    if destination.prefixlen:
        attributes.append(attribute(_ROUTE_DESTINATION, destination.network_address.packed))
    if gateway is not None:
        attributes.append(attribute(_ROUTE_GATEWAY, gateway.packed))
    if source is not None:
        attributes.append(attribute(_ROUTE_SOURCE, source.packed))
    if mtu:
        attributes.append(nested(_ROUTE_PROPERTIES, _number(_PROPERTY_MTU, mtu)))
    scope = _SCOPE_LINK if gateway is None else _SCOPE_UNIVERSE
    body = _ROUTE.pack(
        _FAMILIES[destination.version], destination.prefixlen, _TABLE_MAIN, _PROTOCOL_STATIC, scope, _UNICAST
    )
    data = netlink_request(NEW_ROUTE, NLM_F_CREATE | (NLM_F_REPLACE if replace else NLM_F_EXCL), body, *attributes)
    return Request(data, f"add the route to {destination} via {name}", frozenset(() if replace else {errno.EEXIST}))


def delete_route(destination: IPv4Network, index: int, name: str) -> Request:
    """Return the request that deletes a route through this link. Routes through other links are kept."""
    where = _number(_ROUTE_TABLE, _TABLE_MAIN) + _number(_ROUTE_LINK, index)
    body = _ROUTE.pack(socket.AF_INET, destination.prefixlen, _TABLE_MAIN, 0, _SCOPE_NOWHERE, 0)
    data = netlink_request(DEL_ROUTE, 0, body, where, attribute(_ROUTE_DESTINATION, destination.network_address.packed))
    return Request(data, f"delete the route to {destination} via {name}", frozenset({errno.ESRCH}))


def unreachable_route(destination: IPv4Network, metric: int, *, delete: bool = False) -> Request:
    """Return the request that adds or deletes a route which rejects packets. It depends on no link."""
    body = _ROUTE.pack(
        socket.AF_INET, destination.prefixlen, _TABLE_MAIN, _PROTOCOL_STATIC, _SCOPE_UNIVERSE, _UNREACHABLE
    )
    where = attribute(_ROUTE_DESTINATION, destination.network_address.packed) + _number(_ROUTE_METRIC, metric)
    if delete:
        data = netlink_request(DEL_ROUTE, 0, body, where)
        return Request(data, f"delete the unreachable route to {destination}", frozenset({errno.ESRCH}))
    data = netlink_request(NEW_ROUTE, NLM_F_CREATE | NLM_F_EXCL, body, where)
    return Request(data, f"add the unreachable route to {destination}", frozenset({errno.EEXIST}))


def tunnel_entry(index: int, mac: str, node: IPv4Address, port: int = 0, *, delete: bool = False) -> Request:
    """Return the request that adds or deletes a VXLAN forwarding entry from a MAC address to a node.

    Args:
        port: the node's UDP port; 0 for the tunnel's default.
    """
    attributes = [attribute(_NEIGHBOUR_ADDRESS, node.packed)]
    if port:
        attributes.append(attribute(_NEIGHBOUR_PORT, port.to_bytes(2, "big")))
    return _forwarding(index, mac, attributes, _SELF, delete=delete)


def bridge_entry(index: int, mac: str, *, delete: bool = False) -> Request:
    """Return the request that adds or deletes a bridge forwarding entry from a MAC address to a port."""
    return _forwarding(index, mac, [], _MASTER, delete=delete)


def _forwarding(index: int, mac: str, attributes: list[bytes], flags: int, *, delete: bool) -> Request:
    body = _NEIGHBOUR.pack(socket.AF_BRIDGE, index, _STATIC, flags, 0)
    where = attribute(_NEIGHBOUR_LINK_ADDRESS, _mac_bytes(mac))
    if delete:
        data = netlink_request(DEL_NEIGHBOUR, 0, body, where, *attributes)
        return Request(data, f"delete the forwarding entry for {mac}", frozenset({errno.ENOENT}))
    data = netlink_request(NEW_NEIGHBOUR, NLM_F_CREATE | NLM_F_REPLACE, body, where, *attributes)
    return Request(data, f"add the forwarding entry for {mac}")


def neighbour(index: int, address: IPv4Address | IPv6Address, mac: str, *, delete: bool = False) -> Request:
    """Return the request that adds or deletes a permanent ARP entry, or its IPv6 equivalent."""
    body = _NEIGHBOUR.pack(_FAMILIES[address.version], index, _PERMANENT, 0, 0)
    who = attribute(_NEIGHBOUR_ADDRESS, address.packed)
    if delete:
        return Request(
            netlink_request(DEL_NEIGHBOUR, 0, body, who),
            f"delete the ARP entry for {address}",
            frozenset({errno.ENOENT}),
        )
    where = attribute(_NEIGHBOUR_LINK_ADDRESS, _mac_bytes(mac))
    data = netlink_request(NEW_NEIGHBOUR, NLM_F_CREATE | NLM_F_REPLACE, body, who, where)
    return Request(data, f"add the ARP entry for {address}")


def dump(kind: int, family: int = socket.AF_INET) -> Request:
    """Return the dump request for GET_LINK, GET_ADDRESS, GET_ROUTE or GET_NEIGHBOUR."""
    body = bytes((family,)).ljust(_BODIES[kind].size, b"\0")
    return Request(netlink_request(kind, NLM_F_DUMP, body, ack=False), "list links, addresses or routes")


def link_index(message: bytes) -> int:
    """Return the index from a link message, without reading the rest."""
    return int(LINK.unpack_from(message, HEADER_BYTES)[1])


def read_link(message: bytes) -> Link:
    _, index, flags, _ = LINK.unpack_from(message, HEADER_BYTES)
    row = _attributes(message, LINK)
    return Link(
        index=index,
        name=string(row.get(_LINK_NAME, b"")),
        kind=string(parse(row.get(_LINK_INFO, b"")).get(_INFO_KIND, b"")),
        mtu=_value(row, _LINK_MTU),
        master=_value(row, _LINK_MASTER),
        up=bool(flags & _UP),
        peer=_value(row, _LINK_PEER),
    )


def read_address(message: bytes) -> tuple[int, IPv4Interface]:
    """Parse an address message into the link index and the address."""
    _, length, _, index = _ADDRESS.unpack_from(message, HEADER_BYTES)
    row = _attributes(message, _ADDRESS)
    return index, IPv4Interface((row.get(_ADDRESS_LOCAL) or row[_ADDRESS_PEER], length))


def read_route(message: bytes) -> Route | None:
    """Parse a route message. Return None unless it is in the main table. The default route is 0.0.0.0/0."""
    _, length, table, protocol, *_ = _ROUTE.unpack_from(message, HEADER_BYTES)
    row = _attributes(message, _ROUTE)
    if (_value(row, _ROUTE_TABLE) or table) != _TABLE_MAIN:
        return None
    destination = IPv4Network((row.get(_ROUTE_DESTINATION, bytes(4)), length))
    return Route(destination, _value(row, _ROUTE_LINK), protocol == _PROTOCOL_KERNEL, _value(row, _ROUTE_METRIC))


def neighbour_index(message: bytes) -> int:
    """Return the device's index from a neighbour or forwarding entry, without reading the rest."""
    return int(_NEIGHBOUR.unpack_from(message, HEADER_BYTES)[1])


def read_forwarding(message: bytes) -> tuple[str, IPv4Address | None, int, bool]:
    """Parse a forwarding entry into (MAC address, node, port, is static).

    The node is None and the port is 0 unless a VXLAN entry specifies them.
    """
    state, row = _neighbour(message)
    node, port = row.get(_NEIGHBOUR_ADDRESS), int.from_bytes(row.get(_NEIGHBOUR_PORT, b""), "big")
    return row.get(_NEIGHBOUR_LINK_ADDRESS, b"").hex(":"), IPv4Address(node) if node else None, port, state & 0x40 != 0


def read_neighbour(message: bytes) -> tuple[IPv4Address, str, bool]:
    """Parse an ARP entry into (IP address, MAC address, is permanent)."""
    state, row = _neighbour(message)
    mac = row.get(_NEIGHBOUR_LINK_ADDRESS, b"").hex(":")
    return IPv4Address(row[_NEIGHBOUR_ADDRESS]), mac, bool(state & _PERMANENT)


def read_vxlan(message: bytes) -> Vxlan | None:
    """Parse a link's VXLAN settings. Return None if it is not a VXLAN device."""
    details = parse(_attributes(message, LINK).get(_LINK_INFO, b""))
    if string(details.get(_INFO_KIND, b"")) != "vxlan":
        return None
    data = parse(details[_INFO_DATA])
    port = int.from_bytes(data.get(_VXLAN_PORT, b""), "big")
    return Vxlan(_value(data, _VXLAN_ID), port, IPv4Address(data.get(_VXLAN_LOCAL, bytes(4))))


def _attributes(message: bytes, body: struct.Struct) -> dict[int, bytes]:
    return parse(message[HEADER_BYTES + body.size :])


def _neighbour(message: bytes) -> tuple[int, dict[int, bytes]]:
    """Return the state of an entry, and its attributes."""
    return _NEIGHBOUR.unpack_from(message, HEADER_BYTES)[2], _attributes(message, _NEIGHBOUR)


def _number(kind: int, value: int) -> bytes:
    """Return a 32-bit attribute in host byte order, as rtnetlink expects."""
    return attribute(kind, value.to_bytes(4, sys.byteorder))


def _value(row: dict[int, bytes], kind: int) -> int:
    return int.from_bytes(row.get(kind, b""), sys.byteorder)


def _mac_bytes(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))
