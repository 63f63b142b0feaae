"""Backend pools: the backends of one service port, their connections, and the clients waiting for a backend."""

from __future__ import annotations

import errno
import functools
import ipaddress
import socket
from collections import deque
from collections.abc import Callable, Collection, Hashable, Sequence
from pathlib import Path
from typing import Final, Protocol

from swarmpy.model.networking.endpoints import Backend, TargetPort, Transport, backends_for
from swarmpy.model.networking.port_sources import NON_PUBLIC_RANGES
from swarmpy.model.networking.weights import weighted_cycle
from swarmpy.model.reports.stats_report import Traffic
from swarmpy.util.addresses import PUBLIC_CLIENT_TOS
from swarmpy.worker.dataplane.proxy.api import TRANSPORT_NAMES, TrafficCounterRow
from swarmpy.worker.dataplane.proxy.fair_share import IdleConnectionTracker, TrackedConnection
from swarmpy.worker.dataplane.proxy.reactor import Socket
from swarmpy.worker.dataplane.proxy.rollout import SwitchPacer, VersionTally
from swarmpy.worker.dataplane.proxy.rotation import RoundRobin

_STREAM: Final = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
_CONGESTION: Final = Path("/proc/sys/net/ipv4/tcp_congestion_control")
_MAX_RETIRED: Final = 1024
_NON_PUBLIC_PREFIXES: Final = tuple(
    "".join(f"{byte}." for byte in subnet[0].packed[: subnet.prefixlen // 8])
    for network in NON_PUBLIC_RANGES
    if network.version == 4
    for subnet in network.subnets(-network.prefixlen % 8)
)
"""Prefixes such as `10.` and `172.16.`. Parsing each client's address would take several times as long."""


class BackendConnection(TrackedConnection, Protocol):
    """The pool's interface to a TCP connection or UDP flow that uses a backend."""

    def on_withdrawn(self) -> None:
        """Handle the withdrawal of the attached backend, which must get no new work."""

    def traffic(self) -> tuple[int, int]:
        """Return the bytes (in, out) transferred since attaching to the current backend."""


class DatagramClient(BackendConnection, Hashable, Protocol):
    """The pool's interface to a UDP flow, which has no explicit end."""

    def close(self) -> None:
        """Close the flow."""


class StreamClient(BackendConnection, Protocol):
    """The pool's interface to a TCP client connection."""

    def dial(self) -> None:
        """Try to connect, now that a backend may be available."""

    def retry(self) -> None:
        """Retry all backends, including those that failed earlier."""

    def on_hold_expired(self) -> None:
        """Give up because no backend became available in time."""

    def on_reclaimed(self) -> None:
        """Close this idle connection to admit another client of the service."""


def set_keepalive(sock: Socket) -> None:
    """Enable TCP keepalive, so that a dead peer is detected within two minutes. Idle connections stay open."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 60)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 6)


@functools.cache
def uses_bbr() -> bool:
    """Return whether the default congestion control is BBR, whose pacing sets a timer per packet."""
    try:
        return _CONGESTION.read_text().startswith("bbr")
    except OSError:
        return False


def set_no_pacing(sock: Socket) -> None:
    """Switch a loopback socket from BBR to Reno. Loopback is never congested, so pacing only wastes CPU."""
    if uses_bbr():
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")
        except OSError:
            return  # Reno is unavailable in this kernel or container; the default works too


def client_tos(address: str, masks_ipv4: bool) -> int:
    """Return the TOS byte for a client's backend connection. It is 0 unless the client is public (IPv6: 2000::/3)."""
    if ":" not in address:
        return PUBLIC_CLIENT_TOS if masks_ipv4 and not address.startswith(_NON_PUBLIC_PREFIXES) else 0
    return PUBLIC_CLIENT_TOS if address.find(":") == len("2000") and address[0] in "23" else 0


class PooledBackend:
    """One backend of a pool, with its connections and counters.

    Attributes:
        failed: connects that were refused or timed out.
        requests: completed HTTP requests, of which `server_errors` had a 5xx status.
        failed_requests: HTTP requests during which the backend closed the connection; not included in `requests`.
        group: equal for backends of the same version, if a rollout needs them to be distinguished.
        tally: the request counts of the backend's version, while a rollout is checked against error or latency limits.
    """

    __slots__ = (
        "_taken",
        "address",
        "attached",
        "bytes_in",
        "bytes_out",
        "connections",
        "failed",
        "failed_requests",
        "family",
        "group",
        "loopback",
        "requests",
        "server_errors",
        "source",
        "tally",
        "task_id",
        "withdrawn",
    )

    def __init__(self, task_id: str, address: tuple[str, int], source: str = "") -> None:
        """Create a backend entry for a pool.

        Args:
            source: the address to connect from, which is this node's data address; empty lets the kernel choose.
        """
        self.task_id = task_id
        self.address = address
        self.family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self.loopback = ipaddress.ip_address(address[0]).is_loopback
        self.source = "" if source == address[0] else source
        self.attached: set[BackendConnection] = set()
        self.withdrawn = False
        self.group = (False, 0)
        self.tally: VersionTally | None = None
        self.connections = 0
        self.failed = 0
        self.requests = 0
        self.bytes_in = 0
        self.bytes_out = 0
        self.server_errors = 0
        self.failed_requests = 0
        self._taken = (0, 0, 0)

    def take_traffic(self, service_id: str) -> Traffic | None:
        """Return the connections, requests and errors since the previous call, or None if the backend was unused."""
        errors = self.failed + self.server_errors + self.failed_requests
        before, now = self._taken, (self.connections, self.requests + self.failed_requests, errors)
        if before == now and not self.attached:
            return None
        self._taken = now
        return Traffic(
            service_id=service_id,
            task_id=self.task_id,
            active=len(self.attached),
            connections=now[0] - before[0],
            requests=now[1] - before[1],
            errors=now[2] - before[2],
        )

    def open_socket(self, *, has_bytes: bool, tos: int = 0) -> tuple[Socket | None, int]:
        """Start a non-blocking connect. Return `(socket, 0)`, or `(None, errno)` on failure.

        Args:
            has_bytes: data will be sent right after connecting, so the handshake's final ACK can ride on it.
            tos: the IP type-of-service byte to set on the socket (see `client_tos`); 0 leaves the default.
        """
        try:
            sock = Socket(self.family, _STREAM)
        except OSError as error:
            return None, error.errno or errno.EIO
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if has_bytes:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
        if tos:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, tos)
        if self.loopback:
            set_no_pacing(sock)
        else:
            set_keepalive(sock)
        if self.source:
            self._bind(sock)
        code = sock.connect_ex(self.address)
        if code in (0, errno.EINPROGRESS):
            return sock, 0
        sock.close()
        return None, code

    def open_datagram_socket(self, tos: int = 0) -> socket.socket:
        """Return a UDP socket connected to the backend, for one client's flow. Raises OSError on failure."""
        sock = socket.socket(self.family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        if tos:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, tos)
        if self.source:
            self._bind(sock)
        try:
            sock.connect(self.address)
        except OSError:
            sock.close()
            raise
        if sock.getsockname() == sock.getpeername():
            # The socket is connected to itself, because the kernel chose a local backend's unused port as its source
            # port. It would receive its own datagrams and block that port, so open another socket.
            with sock:
                return self.open_datagram_socket(tos)
        return sock

    def _bind(self, sock: Socket) -> None:
        """Make `self.source` the socket's source address, even if the route to the backend would pick another."""
        try:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_BIND_ADDRESS_NO_PORT, 1)
            sock.bind((self.source, 0))
        except OSError:
            return  # the address is no longer local, or has the wrong family


class DrainingTaskSet:
    """The tasks, across all services, that were removed from load balancing but still have open connections.

    Args:
        on_changed: called synchronously when a task enters or leaves the set.
    """

    __slots__ = ("_counts", "_on_changed")

    def __init__(self, on_changed: Callable[[], None]) -> None:
        self._counts: dict[str, int] = {}
        self._on_changed = on_changed

    def add(self, task_id: str) -> None:
        """Record that one more port of a draining task still has open connections."""
        self._counts[task_id] = self._counts.get(task_id, 0) + 1
        if self._counts[task_id] == 1:
            self._on_changed()

    def remove(self, task_id: str) -> None:
        """Record that one port of a draining task has no more open connections."""
        self._counts[task_id] -= 1
        if not self._counts[task_id]:
            del self._counts[task_id]
            self._on_changed()

    def task_ids(self) -> frozenset[str]:
        return frozenset(self._counts)


class ServiceProxyState:
    """State shared by all target ports of a service: backends, TCP connections and UDP flows.

    `tallies` has the request counts of each version while a rollout is checked against error or latency limits.
    """

    __slots__ = (
        "backends",
        "clients",
        "expects_task",
        "flows",
        "has_primary",
        "masks_clients",
        "next_wake_request_s",
        "pools",
        "scales_to_zero",
        "service_id",
        "source",
        "tallies",
    )

    def __init__(self, service_id: str, source: str = "") -> None:
        self.service_id = service_id
        self.source = source
        self.scales_to_zero = False
        self.expects_task = False
        self.has_primary = False
        self.masks_clients = False
        self.next_wake_request_s = 0.0
        self.backends: tuple[Backend, ...] = ()
        self.pools: dict[tuple[int, Transport], BackendPool] = {}
        self.clients: IdleConnectionTracker[StreamClient] = IdleConnectionTracker()
        self.flows: IdleConnectionTracker[DatagramClient] = IdleConnectionTracker()
        self.tallies: dict[int, VersionTally] = {}

    def set_backends(self, backends: tuple[Backend, ...]) -> None:
        """Replace the backends of all pools."""
        self.backends = backends
        limits_s = {backend.analyzed_version: backend.max_latency_s for backend in backends if backend.analyzed_version}
        self.tallies = {version: self.tallies.get(version) or VersionTally() for version in limits_s}
        for version, tally in self.tallies.items():
            tally.max_latency_s = limits_s[version]
        for pool in self.pools.values():
            pool.set_backends(backends)


class BackendPool:
    """The backend pool for one target port of a service, shared by all listeners of that port.

    Attributes:
        members: the ready backends, by task ID.
        leaving: withdrawn backends that still have connections.
        waiting: clients waiting for a backend, in arrival order.
        pacer: limits how often persistent HTTP connections switch versions. It is set only while the members are of
            several versions that a rollout distinguishes.
        generation: counts the members that the autoscaler has added. When it grows, existing HTTP connections pick a
            backend again.
    """

    __slots__ = (
        "_retired",
        "_taken",
        "active",
        "busy",
        "bytes_in",
        "bytes_out",
        "connections",
        "failed",
        "generation",
        "held",
        "leaving",
        "members",
        "pacer",
        "port",
        "reclaimed",
        "refused",
        "requests",
        "rotation",
        "service",
        "transport",
        "waiting",
    )

    def __init__(
        self, service: ServiceProxyState, port: int, busy: DrainingTaskSet, transport: Transport = Transport.TCP
    ) -> None:
        self.service = service
        self.busy = busy
        self.port = port
        self.transport = transport
        self.rotation: RoundRobin[PooledBackend] = RoundRobin()
        self.members: dict[str, PooledBackend] = {}
        self.leaving: set[PooledBackend] = set()
        self.waiting: dict[StreamClient, None] = {}
        self.pacer: SwitchPacer | None = None
        self.generation = 0
        self.active = 0
        self.connections = 0
        self.failed = 0
        self.refused = 0
        self.reclaimed = 0
        self.held = 0
        self.requests = 0
        self.bytes_in = 0
        self.bytes_out = 0
        # Removed backends, kept until `take_traffic` has reported their last counts.
        self._retired: deque[PooledBackend] = deque(maxlen=_MAX_RETIRED)
        self._taken = (0, 0, 0)

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Replace the pool's backends with those of `backends` that serve this port, and wake the waiting clients.

        Backends that are no longer listed get no new connections. If the service has `expects_task` set, the clients
        are not woken here: a `WakePacer` lets them connect a few at a time.
        """
        known = {member.address: member for member in (*self.leaving, *self.members.values())}
        desired: dict[str, PooledBackend] = {}
        shares: list[tuple[PooledBackend, float]] = []
        for backend in backends_for(backends, TargetPort(self.port, self.transport)):
            address = backend_address(backend, self.port, self.transport)
            if address is None:
                continue
            member = known.get(address)
            if member is None or member.task_id != backend.task_id:
                member = PooledBackend(backend.task_id, address, self.service.source)
                self.generation += backend.autoscaled
            member.group = (backend.canary, backend.analyzed_version)
            member.tally = self.service.tallies.get(backend.analyzed_version)
            desired[backend.task_id] = member
            shares.append((member, backend.canary_weight))
        removed = [member for member in self.members.values() if desired.get(member.task_id) is not member]
        self.members = desired
        if any(share for _, share in shares):
            self.rotation.replace_cycle(weighted_cycle(shares))
        else:
            self.rotation.replace(desired.values())
        is_mixed = len({member.group for member in desired.values()}) > 1
        self.pacer = (self.pacer or SwitchPacer()) if is_mixed else None
        for member in self.leaving.intersection(desired.values()):
            self.leaving.remove(member)
            self.busy.remove(member.task_id)
            member.withdrawn = False
        for member in removed:
            self._withdraw(member)
        if desired and not self.service.expects_task:
            self.wake()

    def wake(self) -> None:
        """Let the waiting clients try again, first come first served."""
        waiting, self.waiting = self.waiting, {}
        for client in waiting:
            client.dial()

    def retry(self) -> None:
        """Let the waiting clients retry all backends, including those that failed."""
        waiting, self.waiting = self.waiting, {}
        for client in waiting:
            client.retry()

    def reject_waiting(self) -> None:
        """Reject all waiting clients, because no backend will become available."""
        for client in list(self.waiting):
            client.on_hold_expired()

    def attach(self, member: PooledBackend, client: BackendConnection) -> None:
        """Count `client` as connected, or connecting, to the backend `member`."""
        member.attached.add(client)
        member.connections += 1

    def release(self, member: PooledBackend, client: BackendConnection, *, bytes_in: int, bytes_out: int) -> None:
        """Detach `client` from the backend `member`, and record the bytes transferred since `attach`."""
        member.attached.remove(client)
        member.bytes_in += bytes_in
        member.bytes_out += bytes_out
        if member.withdrawn and not member.attached and member in self.leaving:
            self.leaving.remove(member)
            self.busy.remove(member.task_id)
            self._retired.append(member)

    def _withdraw(self, member: PooledBackend) -> None:
        member.withdrawn = True
        if not member.attached:
            if member.connections or member.failed:
                self._retired.append(member)
            return
        self.leaving.add(member)
        self.busy.add(member.task_id)
        for client in list(member.attached):
            client.on_withdrawn()

    def take_traffic(self) -> list[Traffic]:
        """Return the counts since the previous call: a row for each backend that was used, and one for the port.

        Backends that were withdrawn meanwhile are included, because a failing task's last errors matter most.
        """
        before, now = self._taken, (self.connections, self.refused, self.active)
        if before == now and not self.active and not self._retired:
            return []
        self._taken = now
        service_id = self.service.service_id
        members = (*self.members.values(), *self.leaving, *self._retired)
        self._retired.clear()
        rows = [row for member in members if (row := member.take_traffic(service_id)) is not None]
        total = Traffic(
            service_id=service_id,
            active=self.active,
            connections=now[0] - before[0],
            requests=sum(row.requests for row in rows),
            errors=sum(row.errors for row in rows) + now[1] - before[1],
        )
        return [total, *rows]

    def rows(self) -> list[TrafficCounterRow]:
        """Return the counters: the client-side row, then one row per backend, with draining backends last."""
        present = {member: _traffic(member.attached) for member in (*self.members.values(), *self.leaving)}
        bytes_in = self.bytes_in + sum(traffic[0] for traffic in present.values())
        bytes_out = self.bytes_out + sum(traffic[1] for traffic in present.values())
        rows = [
            TrafficCounterRow(
                self.service.service_id,
                self.port,
                connections=self.connections,
                active=self.active,
                failed=self.failed,
                refused=self.refused,
                reclaimed=self.reclaimed,
                held=self.held,
                requests=self.requests,
                bytes_in=bytes_in,
                bytes_out=bytes_out,
                transport=TRANSPORT_NAMES[self.transport],
            )
        ]
        for member, traffic in present.items():
            rows.append(
                TrafficCounterRow(
                    self.service.service_id,
                    self.port,
                    member.task_id,
                    connections=member.connections,
                    active=len(member.attached),
                    failed=member.failed,
                    requests=member.requests,
                    bytes_in=member.bytes_in + traffic[0],
                    bytes_out=member.bytes_out + traffic[1],
                    transport=TRANSPORT_NAMES[self.transport],
                )
            )
        return rows


def backend_address(backend: Backend, target: int, transport: Transport = Transport.TCP) -> tuple[str, int] | None:
    """Return the backend's address for port `target`, or None if it lacks the port or binds it only to loopback."""
    for port in backend.ports:
        if port.target == target and port.transport is transport:
            address = port.reached_at(backend.address)
            if address == backend.address or not ipaddress.ip_address(address).is_loopback:
                return address, port.port
    return None


def _traffic(clients: Collection[BackendConnection]) -> tuple[int, int]:
    pairs = [client.traffic() for client in clients]
    return sum(pair[0] for pair in pairs), sum(pair[1] for pair in pairs)
