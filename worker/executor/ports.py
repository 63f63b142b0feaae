"""Host port allocation for this node's tasks, without conflicts between workers on the same machine.

Ports are claimed in blocks. A worker owns a block by binding an abstract UNIX socket named after it, which the kernel
frees when the process exits. Two workers therefore never hand out the same port between the check and the task's bind.
Ports are allocated round-robin, because a load balancer may still route to a port that was just freed.
"""

from __future__ import annotations

import contextlib
import errno
import random
import socket
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address
from typing import Final

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.networking.endpoints import WILDCARD_ADDRESS, HostPort, PublishMode, ServicePort, Transport
from swarmpy.model.states import enum_name
from swarmpy.reasons import Reason
from swarmpy.util.addresses import PROBE_PORTS, TASK_PORTS
from swarmpy.util.clock import Clock

PORT_RANGE: Final = TASK_PORTS
"""Ports from 30000 up are reserved for the cluster's published service ports."""

BLOCK_SIZE: Final = 100
QUARANTINE_S: Final = 10.0
_PortKey = tuple[Transport, str, int]
_SOCKET_TYPES: Final = {Transport.TCP: socket.SOCK_STREAM, Transport.UDP: socket.SOCK_DGRAM}


class PortPool:
    """Allocates host ports to one worker's tasks. It claims ports in blocks, which `close()` releases."""

    def __init__(
        self,
        address: str,
        *,
        clock: Clock,
        rng: random.Random,
        ephemeral: range,
        published_on: str = "",
        public_address: str = "",
        namespace: str = "swarmpy",
    ) -> None:
        """
        Args:
            address: the node's data address, where tasks are reached.
            published_on: the default address for host-mode ports; empty means the data address.
            public_address: the fallback address for a host-mode port that cannot be bound on all addresses; empty means
                the data address.
            ephemeral: the kernel's ephemeral port range (`ip_local_port_range`), which the pool avoids.
            namespace: the name prefix of the sockets that claim blocks.

        The `user_ports` attribute holds ports that users picked for standalone containers, and is maintained by
        `PortReservations`. No socket listens on those ports.
        """
        self._address = address
        self._published_on = published_on or address
        self._public_address = public_address or address
        self._clock = clock
        self._namespace = namespace
        free = [b for b in _blocks() if b.stop <= ephemeral.start or ephemeral.stop <= b.start] or _blocks()
        rng.shuffle(free)
        self._unclaimed = deque(free)
        self._claims: list[socket.socket] = []
        self._ports: deque[int] = deque()
        self._allocated: set[_PortKey] = set()
        self.user_ports: set[_PortKey] = set()
        self._freed_s: dict[int, float] = {}

    def allocate(self, ports: Iterable[ServicePort], *, are_forwarded: bool = False) -> tuple[HostPort, ...]:
        """Allocate a host port for each service port. A target gets the same number for TCP and UDP.

        A host-mode port keeps its published number, and is returned with an address. Other ports are returned without
        an address, because only cluster nodes connect to them, at this node's data address.

        Args:
            are_forwarded: the task has its own network namespace. In a cluster with a WireGuard mesh, other nodes
                connect only through the mesh. So a host-mode port that is bound to one public address gets a second
                host port for those nodes, which is listed first.

        Raises:
            SwarmError: UNAVAILABLE if another task still holds a host-mode port; FAILED_PRECONDITION if such a port
                cannot be bound; RESOURCE_EXHAUSTED if no port is free.
        """
        picked: list[HostPort] = []
        try:
            for port_group in _group_by_host_port(ports):
                picked += self._allocate_group(port_group)
            if are_forwarded:
                for port in [*filter(self._is_outside_mesh, picked)]:
                    picked[:0] = self._allocate_group([ServicePort(target=port.target, transport=port.transport)])
        except SwarmError:
            self.release(picked)
            raise
        return tuple(picked)

    def _is_outside_mesh(self, port: HostPort) -> bool:
        address = port.reached_at(self._address)
        return self._public_address != self._address != address and not ip_address(address).is_loopback

    def mark_allocated(self, ports: Iterable[HostPort]) -> None:
        """Mark ports as allocated, such as those that a previous worker gave to running tasks."""
        self._allocated.update(map(_port_key, ports))

    def is_allocated(self, number: int) -> bool:
        """Return whether this port number is allocated to a task."""
        return any(number == allocated for _, _, allocated in self._allocated)

    def release(self, ports: Iterable[HostPort]) -> None:
        """Release ports. They are not handed out again for `QUARANTINE_S`."""
        now_s = self._clock.monotonic()
        for port in ports:
            if _port_key(port) in self._allocated:
                self._allocated.discard(_port_key(port))
                self._freed_s[port.port] = now_s

    def close(self) -> None:
        for claim in self._claims:
            claim.close()
        self._claims.clear()

    def _allocate_group(self, ports: Sequence[ServicePort]) -> list[HostPort]:
        fixed = max(_required_port(port) for port in ports)
        if fixed:
            return self._reserve_all([(port, _required_port(port) or fixed) for port in ports])
        number = self._find_free_number(ports)
        found = [
            HostPort(target=p.target, port=number, transport=p.transport, address=self._addresses(p)[0]) for p in ports
        ]
        self.mark_allocated(found)
        return found

    def _reserve_all(self, ports: Iterable[tuple[ServicePort, int]]) -> list[HostPort]:
        taken: list[HostPort] = []
        try:
            for port, number in ports:
                taken.append(self._reserve(port, number))
        except SwarmError:
            self.release(taken)
            raise
        return taken

    def _addresses(self, port: ServicePort) -> tuple[str, ...]:
        """Return the addresses on which to try to bind a port, best first.

        There may be a fallback, because another program may be using the port on only some addresses.
        """
        if port.mode is not PublishMode.HOST:
            return ("",)
        first = port.address or self._published_on
        return (first, self._public_address) if first == WILDCARD_ADDRESS and not port.address else (first,)

    def _reserve(self, port: ServicePort, number: int) -> HostPort:
        *preferred, last = self._addresses(port)
        for address in preferred:
            with contextlib.suppress(SwarmError):
                return self._reserve_on(address, port, number)
        return self._reserve_on(last, port, number)

    def _reserve_on(self, address: str, port: ServicePort, number: int) -> HostPort:
        taken = HostPort(target=port.target, port=number, transport=port.transport, address=address)
        where = f"port {number}/{enum_name(port.transport)} on {address or self._address}"
        if any(self._conflicts(_port_key(taken), allocated) for allocated in self._allocated):
            message = f"{where} is published in host mode, and another task here still has it"
            raise SwarmError(Code.UNAVAILABLE, message, reason=Reason.HELD_BY_OTHER_TASK)
        if any(self._conflicts(_port_key(taken), other) for other in self.user_ports):
            raise precondition(
                f"{where} is published in host mode, and a standalone container is using it; stop that container, or "
                "choose another port"
            )
        try:
            self._test_bind(number, port.transport, address or self._address, reuse_address=True)
        except OSError as error:
            raise precondition(f"{where} is published in host mode, and {_describe_bind_error(error)}") from error
        self.mark_allocated((taken,))
        return taken

    def _conflicts(self, key: _PortKey, other: _PortKey) -> bool:
        own, others = key[1] or self._address, other[1] or self._address
        return (key[0], key[2]) == (other[0], other[2]) and (own == others or WILDCARD_ADDRESS in (own, others))

    def _find_free_number(self, ports: Iterable[ServicePort]) -> int:
        endpoints = {(port.transport, address) for port in ports for address in (self._address, WILDCARD_ADDRESS)}
        endpoints.update((port.transport, port.address) for port in ports if port.address)
        for number in self._candidates():
            if self._is_free(number, endpoints):
                return number
        raise SwarmError(
            Code.RESOURCE_EXHAUSTED,
            f"no host port is free between {PORT_RANGE.start} and {PORT_RANGE.stop - 1} on {self._address}; "
            "stop some tasks",
        )

    def _candidates(self) -> Iterable[int]:
        now_s = self._clock.monotonic()
        allocated = {number for _, _, number in self._allocated | self.user_ports}
        while True:
            for _ in range(len(self._ports)):
                number = self._ports[0]
                self._ports.rotate(-1)
                if number not in allocated and now_s - self._freed_s.get(number, -QUARANTINE_S) >= QUARANTINE_S:
                    yield number
            if not self._claim_block():
                return

    def _claim_block(self) -> bool:
        """Claim a block of ports that no other worker on this machine owns. Return False if no block is left."""
        while self._unclaimed:
            block = self._unclaimed.popleft()
            claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            try:
                claim.bind(f"\0{self._namespace}/ports/{block.start}")
            except OSError:
                claim.close()  # owned by another worker
                continue
            self._claims.append(claim)
            self._ports.extendleft(number for number in reversed(block) if number not in PROBE_PORTS)
            return True
        return False

    def _is_free(self, number: int, endpoints: Iterable[tuple[Transport, str]]) -> bool:
        """Return whether the port can be bound on every address that the task may use."""
        try:
            for transport, address in endpoints:
                self._test_bind(number, transport, address)
        except OSError:
            return False
        return True

    def _test_bind(self, number: int, transport: Transport, address: str, *, reuse_address: bool = False) -> None:
        """Test-bind a port.

        With `reuse_address`, use SO_REUSEADDR to ignore a previous listener's closing connections.
        """
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with socket.socket(family, _SOCKET_TYPES[transport]) as probe:
            if reuse_address and transport is Transport.TCP:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((address, number))


def _group_by_host_port(ports: Iterable[ServicePort]) -> Iterator[list[ServicePort]]:
    """Yield the groups of ports that should share a host port number.

    A group has one target port, and each transport at most once. A port without a fixed number leaves its group if
    another port of the task requires the group's number on the same transport.
    """
    groups: dict[tuple[int, int], list[ServicePort]] = {}
    seen: Counter[tuple[int, Transport]] = Counter()
    requested: set[tuple[int, Transport]] = set()
    for port in ports:
        target = (port.target, port.transport)
        groups.setdefault((port.target, seen[target]), []).append(port)
        seen[target] += 1
        requested.add((_required_port(port), port.transport))
    for group in groups.values():
        number = max(map(_required_port, group))
        separate = [
            port for port in group if number and not _required_port(port) and (number, port.transport) in requested
        ]
        yield from ([port] for port in separate)
        yield [port for port in group if port not in separate]


def _required_port(port: ServicePort) -> int:
    """Return the port's required host port number, or 0 if any will do."""
    return port.published if port.mode is PublishMode.HOST else 0


def _port_key(port: HostPort) -> _PortKey:
    return port.transport, port.address, port.port


def _describe_bind_error(error: OSError) -> str:
    match error.errno:
        case errno.EADDRINUSE:
            return "another program is using it; stop that program, or choose another port"
        case errno.EADDRNOTAVAIL:
            return "this node does not have that address: constrain the service to nodes that have it"
        case errno.EACCES | errno.EPERM:
            return "binding it is not permitted: ports below 1024 need root or CAP_NET_BIND_SERVICE"
        case _:
            return f"it cannot be bound: {error.strerror}"


def _blocks() -> list[range]:
    return [range(first, first + BLOCK_SIZE) for first in PORT_RANGE[::BLOCK_SIZE]]


def parse_ephemeral_range(text: str) -> range:
    """Parse the contents of `/proc/sys/net/ipv4/ip_local_port_range`. Return an empty range if malformed."""
    with contextlib.suppress(ValueError):
        first, last = (int(word) for word in text.split())
        return range(first, last + 1)
    return range(0)
