"""Finding and resetting the TCP connections from and through this node to given tasks.

    connection                                   found in                         reset by
    a task's, to an address or a host port       its namespace's sockets          aborting the socket
    a task's, to a VIP                           those, and its conntrack table   aborting the socket
    the load balancer's, HAProxy's, a process's  the host's sockets               aborting the socket
    a client's, forwarded by the kernel          the host's conntrack table       provoking a reset

The load balancer and HAProxy handle an aborted socket like any other failure of a task, and so tell their clients.

A forwarded client's socket is on another machine, and accepts only a reset with the exact sequence number, which
conntrack does not reveal. So the node deletes the flow and sends the client a SYN-ACK. The client responds with a
challenge ACK (RFC 5961), which reaches another task or this host. The receiver knows no such connection, so it
sends the reset.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from swarmpy.errors import Code, precondition
from swarmpy.model.networking.endpoints import EPHEMERAL_PORTS
from swarmpy.util.clock import Clock
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.machine.tcp_probes import CLOSED_TASK_PORT
from swarmpy.worker.machine.tcp_sockets import TcpConnection, TcpSockets
from swarmpy.worker.network.nft.conntrack import Conntrack, TranslatedConnection
from swarmpy.worker.network.task_liveness import PortAddress, TcpProbeResult, probe_ports, probe_socket
from swarmpy.worker.network.view import TaskAddress

MIN_CONNECT_WAIT_S: Final = 0.3
"""How long a connection attempt must have gone unanswered before it is aborted.

The attempt may still succeed: a replica of a clustered service may be connecting to a peer that has recovered, but
still counts as unreachable.
"""
_SYN_ACK: Final = 0x12
T = TypeVar("T")


class LocalNamespace(NamedTuple):
    """A network namespace on this node, and the networks that it is attached to. For the host, `path` is None."""

    path: Path | None
    networks: tuple[str, ...] = ()
    service_id: str = ""

    def reaches(self, address: TaskAddress) -> bool:
        if self.service_id and self.service_id == address.service_id and not address.vip:
            return False  # the members' direct connections to each other do not follow the primary
        return bool(address.port) or address.network_id in self.networks


_HOST: Final = LocalNamespace(None)


class KernelConnections:
    """Probes and resets the connections to tasks, in the host's and the tasks' network namespaces. Needs root.

    Args:
        namespaces: the namespaces of this node's tasks.
        data_address: the address from which other nodes accept probes of their host ports.
        forwards_ports: whether the kernel load-balances published ports.
    """

    def __init__(
        self, namespaces: Iterable[LocalNamespace], data_address: str, clock: Clock, *, forwards_ports: bool
    ) -> None:
        self._namespaces = [_HOST, *namespaces]
        self._data_address = data_address
        self._clock = clock
        self._forwards_ports = forwards_ports

    async def probe(
        self, if_connected: Collection[TaskAddress], host_ports: Collection[TaskAddress]
    ) -> dict[TaskAddress, TcpProbeResult]:
        """Probe all `host_ports`, and those addresses in `if_connected` to which there are connections.

        An address in `if_connected` is probed from a network namespace that has a connection to it.

        Raises:
            SwarmError: the kernel's tables cannot be read.
        """
        with _os_errors():
            sockets = await asyncio.to_thread(self._open_probes, if_connected, host_ports)
        try:
            on_hosts, on_networks = await asyncio.gather(
                self._probe({backend: sock for backend, sock in sockets.items() if backend.port}, self._data_address),
                self._probe({backend: sock for backend, sock in sockets.items() if not backend.port}, ""),
            )
        finally:
            for sock in sockets.values():
                sock.close()
        return on_hosts | on_networks

    async def _probe(
        self, sockets: Mapping[TaskAddress, socket.socket], source: str
    ) -> dict[TaskAddress, TcpProbeResult]:
        targets = {task: PortAddress(task.address, task.port or CLOSED_TASK_PORT) for task in sockets}
        by_target = {target: sockets[task] for task, target in targets.items()}
        with _os_errors():
            results = await probe_ports([*by_target], source=source, clock=self._clock, open_socket=by_target.pop)
        return {task: results[target] for task, target in targets.items()}

    async def reset(self, addresses: Collection[TaskAddress]) -> int:
        """Reset all connections to the addresses, and return how many there were.

        Raises:
            SwarmError: the kernel's tables cannot be read, or it cannot abort sockets.
        """
        with _os_errors():
            return await asyncio.to_thread(self._reset, addresses, _abort_sockets)

    async def reset_clients(self, addresses: Collection[TaskAddress]) -> int:
        """Like `reset`, but only for the connections that may have been opened to the tasks' service."""
        with _os_errors():
            return await asyncio.to_thread(self._reset, addresses, _abort_clients)

    async def reset_forwarded(self, addresses: Collection[TaskAddress]) -> int:
        """Like `reset`, but only for the connections that the kernel forwards from this node's ports."""
        with _os_errors():
            return await asyncio.to_thread(_reset_forwarded, addresses)

    async def redirect_connects(self, addresses: Collection[TaskAddress]) -> int:
        """Make tasks' unanswered connection attempts to these addresses try another backend, and return their number.

        The module `pending_connects` describes how.

        Raises:
            SwarmError: the kernel's tables cannot be read, or it cannot abort sockets.
        """
        of_tasks = [namespace for namespace in self._namespaces if namespace is not _HOST]
        with _os_errors():
            return await asyncio.to_thread(
                lambda: sum(count for _, count in _in_each(of_tasks, addresses, _redirect_connects))
            )

    def _open_probes(
        self, addresses: Collection[TaskAddress], host_ports: Collection[TaskAddress]
    ) -> dict[TaskAddress, socket.socket]:
        """Return a socket for probing each of the `addresses` that has connections, and each of the `host_ports`."""
        connected = dict(_in_each(self._namespaces, addresses, _connected_addresses))
        connected[_HOST].update(host_ports)
        if self._forwards_ports:
            with NetfilterSocket.open() as sock:
                connected[_HOST] |= {address for address, _ in _forwarded(Conntrack(sock), addresses)}
        origins = {address: namespace for namespace, found in connected.items() for address in found}
        sockets: dict[TaskAddress, socket.socket] = {}
        for address, namespace in origins.items():
            with _unless_removed():
                sockets[address] = open_in(None if address.port else namespace.path, probe_socket)
        return sockets

    def _reset(self, addresses: Collection[TaskAddress], abort: Callable[[list[TaskAddress]], int]) -> int:
        count = _reset_forwarded(addresses) if self._forwards_ports else 0
        return count + sum(aborted for _, aborted in _in_each(self._namespaces, addresses, abort))


def _in_each(
    namespaces: Iterable[LocalNamespace], addresses: Collection[TaskAddress], work: Callable[[list[TaskAddress]], T]
) -> Iterator[tuple[LocalNamespace, T]]:
    """Call `work` in each namespace, with the addresses that the namespace reaches.

    A task's namespace is skipped if it reaches none of the addresses. The host's namespace is never skipped.
    """
    for namespace in namespaces:
        reachable = [address for address in addresses if namespace.reaches(address)]
        if reachable or namespace is _HOST:
            with _unless_removed():
                yield namespace, open_in(namespace.path, partial(work, reachable))


def _connected_addresses(addresses: Collection[TaskAddress]) -> set[TaskAddress]:
    with TcpSockets() as sockets:
        return {address for address, _ in _sockets_to(sockets, addresses)}


def _abort_sockets(addresses: Collection[TaskAddress]) -> int:
    with TcpSockets() as sockets:
        found = _sockets_to(sockets, addresses)
        for _, connection in found:
            sockets.abort(connection)
    return len(found)


def _abort_clients(addresses: Collection[TaskAddress]) -> int:
    with TcpSockets() as sockets:
        found = [
            connection for address, connection in _sockets_to(sockets, addresses) if _is_client(address, connection)
        ]
        for connection in found:
            sockets.abort(connection)
    return len(found)


def _is_client(address: TaskAddress, connection: TcpConnection) -> bool:
    """Return whether the service's name may have led to a task. Without a VIP, it resolves to the task's address."""
    host, port = connection.peer
    return host == address.vip if address.vip else bool(address.port) or port not in EPHEMERAL_PORTS


def _redirect_connects(addresses: Collection[TaskAddress]) -> int:
    with TcpSockets() as sockets:
        peers = {connection.peer[0] for connection in sockets.pending_connects()}
        if not peers:
            return 0
        count = 0
        if balanced := {IPv4Address(address.address) for address in addresses if address.vip in peers}:
            with NetfilterSocket.open() as sock:
                count = Conntrack(sock).delete_flows(
                    "tcp", lambda flow: flow.is_unanswered and flow.backend in balanced and flow.backend != flow.address
                )
        by_peer = _by_peer(addresses)
        for connection in sockets.pending_connects(MIN_CONNECT_WAIT_S):
            if connection.peer in by_peer or (connection.peer[0], 0) in by_peer:
                sockets.abort(connection)
                count += 1
    return count


def _sockets_to(sockets: TcpSockets, addresses: Collection[TaskAddress]) -> list[tuple[TaskAddress, TcpConnection]]:
    """Return the connections between this thread's namespace and these addresses, whichever side opened them."""
    connections = sockets.connections() if addresses else []
    by_peer = _by_peer(addresses)
    behind_vip: dict[tuple[tuple[str, int], tuple[str, int]], TaskAddress] = {}
    peers = {connection.peer[0] for connection in connections}
    if balanced := [address for address in addresses if address.vip in peers]:
        with NetfilterSocket.open() as sock:
            for address in balanced:
                flows = Conntrack(sock).translated_to(IPv4Address(address.address))
                behind_vip.update({(flow.client, flow.destination): address for flow in flows})
    return [
        (found, connection)
        for connection in connections
        if (
            found := behind_vip.get((connection.local, connection.peer))
            or by_peer.get(connection.peer)
            or by_peer.get((connection.peer[0], 0))
        )
    ]


def _by_peer(addresses: Iterable[TaskAddress]) -> Mapping[tuple[str, int], TaskAddress]:
    return {(address.address, address.port): address for address in addresses}


def _forwarded(
    conntrack: Conntrack, addresses: Iterable[TaskAddress]
) -> list[tuple[TaskAddress, TranslatedConnection]]:
    """Return the connections that the kernel forwards from published ports to these host ports."""
    by_peer = _by_peer(address for address in addresses if address.port)
    flows = (flow for node in {node for node, _ in by_peer} for flow in conntrack.translated_to(IPv4Address(node)))
    return [(by_peer[flow.backend], flow) for flow in flows if flow.backend in by_peer]


def _reset_forwarded(addresses: Collection[TaskAddress]) -> int:
    with NetfilterSocket.open() as sock, socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        conntrack = Conntrack(sock)
        flows = [flow for _, flow in _forwarded(conntrack, addresses)]
        conntrack.delete_all(flow.identity for flow in flows)
        raw.settimeout(1.0)
        for flow in flows:
            with contextlib.suppress(OSError):  # this client is unreachable too; the others must still be reset
                raw.sendto(syn_ack(flow.destination, flow.client), (flow.client[0], 0))
    return len(flows)


def syn_ack(source: tuple[str, int], destination: tuple[str, int]) -> bytes:
    """Return an IPv4 packet with a TCP SYN-ACK. The kernel fills in the IP header's length, ID and checksum."""
    addresses = socket.inet_aton(source[0]) + socket.inet_aton(destination[0])
    segment = struct.pack("!HHIIBBHHH", source[1], destination[1], 0, 0, 5 << 4, _SYN_ACK, 0xFFFF, 0, 0)
    summed = addresses + struct.pack("!HH", socket.IPPROTO_TCP, len(segment)) + segment
    checksum = -int.from_bytes(summed, "big") % 0xFFFF  # the one's complement sum of 16-bit words is the remainder
    header = struct.pack("!B7xBB2x", 0x45, 64, socket.IPPROTO_TCP) + addresses
    return header + segment[:16] + checksum.to_bytes(2, "big") + segment[18:]


@contextlib.contextmanager
def _unless_removed() -> Iterator[None]:
    """Suppress the NOT_FOUND error that occurs when a task has ended and its network namespace is gone."""
    with suppress_code(Code.NOT_FOUND):
        yield


@contextlib.contextmanager
def _os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise precondition(f"cannot inspect the connections to tasks on lost nodes: {error}") from error
