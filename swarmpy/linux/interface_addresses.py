"""The machine's IP addresses and their interfaces, read through rtnetlink."""

from __future__ import annotations

import socket
import struct

_HEADER = struct.Struct("=IHHII")  # nlmsghdr: length, type, flags, sequence, port
_ADDRESS = struct.Struct("=BBBBI")  # ifaddrmsg: family, prefix length, flags, scope, interface index
_ATTRIBUTE = struct.Struct("=HH")  # rtattr: length, type
_RTM_NEWADDR, _RTM_GETADDR = 20, 22
_NLM_F_REQUEST_DUMP = 0x301
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_IFA_F_UNUSABLE = 0x08 | 0x20 | 0x40  # duplicate, deprecated or tentative
_IFA_F_TEMPORARY = 0x01  # for IPv4, the same bit means secondary
_RT_SCOPE_UNIVERSE, _RT_SCOPE_LINK = 0, 253
_RTMGRP_ADDRESSES = 0x10 | 0x100  # RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR
_READ_BYTES = 1 << 16


def lasting_addresses() -> dict[str, str]:
    """Return the interface name of each address that other machines can use, in the kernel's order.

    Loopback, link-local and temporary addresses are left out.

    Raises:
        OSError: netlink is unavailable.
    """
    return _read_addresses(only_lasting=True)


def all_addresses() -> dict[str, str]:
    """Like `lasting_addresses`, but only link-local addresses are left out."""
    return _read_addresses(only_lasting=False)


def subscribe_to_changes() -> socket.socket | None:
    """Return a socket that becomes readable whenever an address changes, or None if netlink is unavailable."""
    try:
        sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    except OSError:
        return None
    try:
        sock.bind((0, _RTMGRP_ADDRESSES))
    except OSError:
        sock.close()
        return None
    return sock


def discard_notifications(sock: socket.socket) -> None:
    """Discard all pending messages on a non-blocking netlink socket."""
    while True:
        try:
            sock.recv(_READ_BYTES)
        except BlockingIOError:
            return
        except OSError:  # its buffer has overflowed
            continue


def _read_addresses(*, only_lasting: bool) -> dict[str, str]:
    names = dict(socket.if_nameindex())
    found: dict[str, str] = {}
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as sock:
        size = _HEADER.size + _ADDRESS.size
        sock.send(_HEADER.pack(size, _RTM_GETADDR, _NLM_F_REQUEST_DUMP, 1, 0) + bytes(_ADDRESS.size))
        while True:
            for kind, body in _split(sock.recv(_READ_BYTES), _HEADER):
                if kind != _RTM_NEWADDR:  # the end of the dump
                    return found
                family, _, flags, scope, index = _ADDRESS.unpack_from(body)
                is_temporary = family == socket.AF_INET6 and flags & _IFA_F_TEMPORARY
                is_lasting = scope == _RT_SCOPE_UNIVERSE and not (flags & _IFA_F_UNUSABLE or is_temporary)
                is_wanted = is_lasting if only_lasting else scope != _RT_SCOPE_LINK
                if is_wanted and family in (socket.AF_INET, socket.AF_INET6) and index in names:
                    attributes = dict(_split(body[_ADDRESS.size :], _ATTRIBUTE))
                    # Prefer IFA_LOCAL, because on a point-to-point link IFA_ADDRESS is the peer's address.
                    packed = attributes.get(_IFA_LOCAL) or attributes[_IFA_ADDRESS]
                    found[socket.inet_ntop(family, packed)] = names[index]


def _split(data: bytes, header: struct.Struct) -> list[tuple[int, bytes]]:
    """Return the type and body of each message or attribute. Both start with their length and their type."""
    parts, offset = [], 0
    while offset < len(data):
        length, kind, *_ = header.unpack_from(data, offset)
        parts.append((kind, data[offset + header.size : offset + length]))
        offset += (length + 3) & ~3
    return parts
