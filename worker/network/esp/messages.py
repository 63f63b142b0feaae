"""Encoding and decoding of XFRM (IPsec) netlink messages. Pure. See `linux/xfrm.h`."""

from __future__ import annotations

import errno
import struct
from ipaddress import IPv4Address
from typing import Final

from swarmpy.worker.machine.netfilter.attributes import (
    HEADER_BYTES,
    NLM_F_CREATE,
    NLM_F_DUMP,
    attribute,
    netlink_request,
    parse,
)
from swarmpy.worker.network.esp.state import IpsecChange, IpsecPolicy, IpsecSecurityAssociation
from swarmpy.worker.network.link.request import Request

NEW_ASSOCIATION: Final = 0x10
DELETE_ASSOCIATION: Final = 0x11
DELETE_POLICY: Final = 0x14
GET_ALL: Final = (0x12, 0x15)
"""The message types that dump all security associations and all policies."""
SET_POLICY: Final = 0x19

CIPHER: Final = "cbc(aes)"
HASH: Final = "hmac(sha256)"
HASH_BITS: Final = 128
OUR_REQID: Final = 0x73776D70
"""The reqid that tags our associations, so that our policies use only them and other programs' are left alone."""
_PRIORITY: Final = 0x7377
_LAST_PRIORITY: Final = _PRIORITY + 1
"""Priority of the catch-all policies, which apply when no per-peer policy matches."""

_IPV4: Final = 2
_UDP: Final = 17
_ESP: Final = 50
_TRANSPORT: Final = 0
_IN: Final = 0
_OUT: Final = 1
_ALLOW: Final = 0
_BLOCK: Final = 1
_UNLIMITED: Final = 2**64 - 1
_EVERY_ALGORITHM: Final = 2**32 - 1

_ATTRIBUTE_CIPHER: Final = 2
_ATTRIBUTE_TEMPLATE: Final = 5
_ATTRIBUTE_HASH: Final = 20
_ATTRIBUTE_FLAGS: Final = 24
# Let ESP's 32-bit sequence number wrap around, because a fast link exhausts it before the keys are rotated. This is
# safe because replay protection is off.
_COUNTER_MAY_WRAP: Final = 2

_ALGORITHM: Final = struct.Struct("=64sI")
_HASH: Final = struct.Struct("=64sII")
# Destination, source, their ports with masks, family, prefix lengths, protocol, interface, user.
_SELECTOR: Final = struct.Struct("=4s12x4s12x2s2s2s2sHBBB3xII")
# Four limits in bytes and packets, four in seconds, then the current usage.
_LIFETIME: Final = struct.Struct("=4Q32x32x")
_ID: Final = struct.Struct("=4s12xIB3x")
# Selector, ID, source, lifetime, statistics, sequence number, reqid, family, mode, replay window, flags.
_ASSOCIATION: Final = struct.Struct("=56s24s4s12x96s12xIIHBBB7x")
_ASSOCIATION_ID: Final = struct.Struct("=4s12xIHBx")
# Selector, lifetime, priority, index, direction, action, flags, share.
_POLICY: Final = struct.Struct("=56s96sIIBBBB4x")
_POLICY_ID: Final = struct.Struct("=56sIB3x")
# ID, family, source, reqid, mode, share, optional, algorithms.
_TEMPLATE: Final = struct.Struct("=24sH2x16xIBBBxIII")

_ANY: Final = IPv4Address(0)
_FOREVER: Final = _LIFETIME.pack(*[_UNLIMITED] * 4)


def request(change: IpsecChange, own: IPv4Address, port: int) -> Request:
    """Return the idempotent netlink request for one change.

    Args:
        own: this node's data address.
        port: the UDP port of encrypted networks.
    """
    what = change.what
    if isinstance(what, IpsecSecurityAssociation):
        return _drop_association(what) if change.drop else new_association(what)
    return _drop_policy(what, own, port) if change.drop else set_policy(what, own, port)


def new_association(association: IpsecSecurityAssociation) -> Request:
    """Return the request that adds a security association.

    Replay protection is off, because a restarted sender reuses its keys but resets its sequence numbers.
    """
    anything = _SELECTOR.pack(_ANY.packed, _ANY.packed, *_ports(0), _IPV4, 0, 0, 0, 0, 0)
    name = _id(association.receiver, association.spi)
    body = _ASSOCIATION.pack(anything, name, association.sender.packed, _FOREVER, 0, OUR_REQID, _IPV4, _TRANSPORT, 0, 0)
    attributes = (
        attribute(
            _ATTRIBUTE_HASH, _HASH.pack(HASH.encode(), len(association.hash_key) * 8, HASH_BITS) + association.hash_key
        ),
        attribute(
            _ATTRIBUTE_CIPHER,
            _ALGORITHM.pack(CIPHER.encode(), len(association.cipher_key) * 8) + association.cipher_key,
        ),
        attribute(_ATTRIBUTE_FLAGS, struct.pack("=I", _COUNTER_MAY_WRAP)),
    )
    data = netlink_request(NEW_ASSOCIATION, NLM_F_CREATE, body, *attributes)
    return Request(
        data,
        f"add the IPsec association from {association.sender} to {association.receiver}",
        frozenset({errno.EEXIST}),
    )


def set_policy(policy: IpsecPolicy, own: IPv4Address, port: int) -> Request:
    """Return the request that adds a policy, replacing any with the same direction and peer."""
    drops = policy.outbound and policy.peer is None
    body = _POLICY.pack(
        _selector(policy, own, port),
        _FOREVER,
        _LAST_PRIORITY if policy.peer is None else _PRIORITY,
        0,
        _OUT if policy.outbound else _IN,
        _BLOCK if drops else _ALLOW,
        0,
        0,
    )
    every = [_EVERY_ALGORITHM] * 3
    template = _TEMPLATE.pack(_id(_ANY, policy.spi), _IPV4, OUR_REQID, _TRANSPORT, 0, 0, *every)
    attributes = () if drops else (attribute(_ATTRIBUTE_TEMPLATE, template),)
    return Request(
        netlink_request(SET_POLICY, NLM_F_CREATE, body, *attributes),
        f"add the IPsec policy that {_describe_policy(policy, port)}",
    )


def dump(kind: int) -> Request:
    """Return the dump request for one of the message types in `GET_ALL`."""
    return Request(netlink_request(kind, NLM_F_DUMP, ack=False), "list the IPsec state")


def read_association(message: bytes, own: IPv4Address) -> IpsecSecurityAssociation | None:
    """Parse a security association. Return None if it belongs to another node or program."""
    fields = _ASSOCIATION.unpack_from(message, HEADER_BYTES)
    _, name, sender, _, _, mark = fields[:6]
    receiver, spi, _ = _ID.unpack(name)
    if mark != OUR_REQID or own.packed not in (sender, receiver):
        return None
    keys = parse(message[HEADER_BYTES + _ASSOCIATION.size :])
    return IpsecSecurityAssociation(
        IPv4Address(sender),
        IPv4Address(receiver),
        _swap_bytes(spi),
        keys.get(_ATTRIBUTE_CIPHER, b"")[_ALGORITHM.size :],
        keys.get(_ATTRIBUTE_HASH, b"")[_HASH.size :],
    )


def read_policy(message: bytes, own: IPv4Address, port: int) -> IpsecPolicy | None:
    """Parse a policy. Return None unless it is this node's policy for the port of encrypted networks."""
    selector, _, priority, _, direction, _, _, _ = _POLICY.unpack_from(message, HEADER_BYTES)
    destination, source, to_port, *_ = _SELECTOR.unpack(selector)
    outbound = direction == _OUT
    if (
        to_port != port.to_bytes(2, "big")
        or priority not in (_PRIORITY, _LAST_PRIORITY)
        or own.packed != (source if outbound else destination)
    ):
        return None
    if priority == _LAST_PRIORITY:
        return IpsecPolicy(outbound)
    template = parse(message[HEADER_BYTES + _POLICY.size :]).get(_ATTRIBUTE_TEMPLATE)
    spi = _ID.unpack_from(template)[1] if template else 0
    return IpsecPolicy(outbound, IPv4Address(destination), _swap_bytes(spi))


def _drop_association(association: IpsecSecurityAssociation) -> Request:
    body = _ASSOCIATION_ID.pack(association.receiver.packed, _swap_bytes(association.spi), _IPV4, _ESP)
    purpose = f"delete the IPsec association from {association.sender} to {association.receiver}"
    return Request(netlink_request(DELETE_ASSOCIATION, 0, body), purpose, frozenset({errno.ESRCH}))


def _drop_policy(policy: IpsecPolicy, own: IPv4Address, port: int) -> Request:
    body = _POLICY_ID.pack(_selector(policy, own, port), 0, _OUT if policy.outbound else _IN)
    purpose = f"delete the IPsec policy that {_describe_policy(policy, port)}"
    return Request(netlink_request(DELETE_POLICY, 0, body), purpose, frozenset({errno.ENOENT}))


def _describe_policy(policy: IpsecPolicy, port: int) -> str:
    if not policy.outbound:
        return f"accepts only encrypted packets to UDP port {port}"
    return f"matches packets to UDP port {port}" + (
        f" of {policy.peer} and encrypts them" if policy.peer else " and drops them"
    )


def _selector(policy: IpsecPolicy, own: IPv4Address, port: int) -> bytes:
    other = policy.peer or _ANY
    to, of = (other, own) if policy.outbound else (own, other)
    lengths = (0 if to == _ANY else 32, 0 if of == _ANY else 32)
    return _SELECTOR.pack(to.packed, of.packed, *_ports(port), _IPV4, *lengths, _UDP if port else 0, 0, 0)


def _ports(port: int) -> tuple[bytes, bytes, bytes, bytes]:
    """Return the selector's destination port and mask, followed by a wildcard source port and mask."""
    return port.to_bytes(2, "big"), b"\xff\xff" if port else b"\0\0", b"\0\0", b"\0\0"


def _id(receiver: IPv4Address, spi: int) -> bytes:
    return _ID.pack(receiver.packed, _swap_bytes(spi), _ESP)


def _swap_bytes(spi: int) -> int:
    """Convert an SPI between host and network byte order."""
    return int(struct.unpack("=I", struct.pack("!I", spi))[0])
