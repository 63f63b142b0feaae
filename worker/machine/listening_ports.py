"""Discovery of listening TCP and UDP ports, and of the processes that own them."""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Collection, Mapping, Set
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.linux import proc
from swarmpy.worker.machine.netfilter.attributes import NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, messages

NETLINK_SOCK_DIAG: Final = 4
SOCK_DIAG_BY_FAMILY: Final = 20
LISTENING: Final = 1 << 10  # TCP_LISTEN, as a state bit mask
RESPONSE_TIMEOUT_S: Final = 2.0
_HEADER: Final = struct.Struct("=IHHII")
_REQUEST: Final = struct.Struct("=BBBxI48x")  # inet_diag_req_v2: family, protocol, extensions, states, any socket
_PORT: Final = struct.Struct("!H")
_INODE: Final = struct.Struct("=I")
_PORT_AT, _ADDRESS_AT, _INODE_AT = 4, 8, 68  # in inet_diag_msg
_READ_BYTES: Final = 1 << 18
_UNCONNECTED: Final = "07"


class Listener(NamedTuple):
    """A listening socket."""

    address: str
    port: int
    inode: int

    @property
    def is_loopback(self) -> bool:
        return ip_address(self.address.removeprefix("::ffff:") if "." in self.address else self.address).is_loopback


def tcp_listeners() -> list[Listener]:
    """Return the listening TCP sockets in this thread's network namespace; none if the kernel cannot list them."""
    found: list[Listener] = []
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            found += _query_listeners(family)
        except OSError:
            continue
    return found


def lacks_tcp_sockets(pid: int) -> bool:
    """Return whether a process's network namespace is known to have no TCP socket in use. This does not block."""
    lines = (proc.read(pid, "net/sockstat") + proc.read(pid, "net/sockstat6")).splitlines()
    return {line.split()[2] for line in lines if line.startswith((b"TCP:", b"TCP6:"))} == {b"0"}


def listeners(ports: Collection[int]) -> dict[int, set[int]]:
    """Return the inodes of listening TCP sockets, on any address, for each of `ports` that has a listener.

    The result is empty if the kernel does not support the query.
    """
    found: dict[int, set[int]] = {}
    for listener in tcp_listeners():
        if listener.port in ports:
            found.setdefault(listener.port, set()).add(listener.inode)
    return found


def udp_listeners() -> list[Listener]:
    """Return the unconnected UDP sockets in this thread's network namespace."""
    found = []
    for name, family in (("udp", socket.AF_INET), ("udp6", socket.AF_INET6)):
        with contextlib.suppress(FileNotFoundError):  # a kernel without IPv6
            for row in map(str.split, Path("/proc/thread-self/net", name).read_text().splitlines()[1:]):
                if row[3] == _UNCONNECTED:
                    address, _, port = row[1].partition(":")
                    words = struct.iter_unpack("!I", bytes.fromhex(address))  # printed as host-order 32-bit words
                    packed = b"".join(struct.pack("=I", *word) for word in words)
                    found.append(Listener(socket.inet_ntop(family, packed), int(port, 16), int(row[9])))
    return found


def datagram_ports() -> frozenset[int]:
    """Return the UDP ports bound on any address in this thread's network namespace."""
    return frozenset(listener.port for listener in udp_listeners())


def sent_datagrams() -> int:
    """Return how many UDP datagrams, such as DNS queries, were sent over IPv4 in this thread's network namespace."""
    rows = map(str.split, Path("/proc/thread-self/net/snmp").read_text().splitlines())
    names, values = (row for row in rows if row[0] == "Udp:")
    return int(values[names.index("OutDatagrams")])


def socket_holders(inodes: Set[int]) -> dict[int, list[int]]:
    """Return the processes that have each of these sockets open. Scans all of `/proc`."""
    found: dict[int, list[int]] = {}
    for pid in proc.all_pids():
        for inode in _socket_inodes(pid) & inodes:
            found.setdefault(inode, []).append(pid)
    return found


def ports_in_session(leader: int, sockets: Mapping[int, Set[int]]) -> frozenset[int]:
    """Return the ports whose socket inodes are open in the process session led by `leader`. Scans all of `/proc`."""
    inodes_open = _session_inodes(leader)
    return frozenset(port for port, inodes in sockets.items() if inodes & inodes_open)


def listeners_in_session(leader: int) -> tuple[Listener, ...]:
    """Return the listening TCP sockets of the process session led by `leader`. Scans all of `/proc`."""
    inodes_open = _session_inodes(leader)
    return tuple(listener for listener in tcp_listeners() if listener.inode in inodes_open)


def _session_inodes(leader: int) -> set[int]:
    inodes_open: set[int] = set()
    for pid in proc.all_pids():
        stat = proc.read_stat(pid)
        if stat is not None and stat.session == leader:
            inodes_open |= _socket_inodes(pid)
    return inodes_open


def _socket_inodes(pid: int) -> set[int]:
    found = set()
    with contextlib.suppress(OSError):  # the process exited, or access is denied
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):  # only this descriptor was closed
                if (target := str(descriptor.readlink())).startswith("socket:["):
                    found.add(int(target[8:-1]))
    return found


def _query_listeners(family: int) -> list[Listener]:
    """Return the listening TCP sockets of an address family."""
    address_end = _ADDRESS_AT + (4 if family == socket.AF_INET else 16)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as sock:
        sock.settimeout(RESPONSE_TIMEOUT_S)
        request = _REQUEST.pack(family, socket.IPPROTO_TCP, 0, LISTENING)
        size = _HEADER.size + len(request)
        sock.send(_HEADER.pack(size, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST | NLM_F_DUMP, 1, 0) + request)
        rows: list[Listener] = []
        while True:
            for header, body in messages(sock.recv(_READ_BYTES)):
                if header.type in (NLMSG_DONE, NLMSG_ERROR):
                    return rows
                address = socket.inet_ntop(family, bytes(body[_ADDRESS_AT:address_end]))
                rows.append(
                    Listener(address, _PORT.unpack_from(body, _PORT_AT)[0], _INODE.unpack_from(body, _INODE_AT)[0])
                )
