"""The addresses of this machine's network interfaces, by name."""

from __future__ import annotations

import errno
import fcntl
import socket
import struct
from typing import Final

from swarmpy.daemon.address import family_of

_SIOCGIFADDR: Final = 0x8915
_LONGEST_NAME: Final = 15
_REQUEST: Final = struct.Struct("16s24x")
_ADDRESS: Final = slice(20, 24)


def names() -> list[str]:
    """Return the names of all interfaces."""
    return [name for _, name in socket.if_nameindex()]


def address_of(name: str) -> str | None:
    """Return the IPv4 address of an interface, or None if it has none or does not exist."""
    encoded = name.encode()
    if len(encoded) > _LONGEST_NAME:
        return None
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        try:
            answer = fcntl.ioctl(sock, _SIOCGIFADDR, _REQUEST.pack(encoded))
        except OSError as error:
            if error.errno in (errno.ENODEV, errno.EADDRNOTAVAIL):
                return None
            raise
    return socket.inet_ntoa(answer[_ADDRESS])


def has(address: str) -> bool:
    """Return whether an IP address belongs to this machine."""
    family = family_of(address)
    if family is None:
        return False
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True
