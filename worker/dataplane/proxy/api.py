"""Types shared by the data plane process and the load balancer."""

from __future__ import annotations

import resource
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from swarmpy.model.networking.endpoints import Transport

TransportName = Literal["tcp", "udp"]
TRANSPORT_NAMES: Final[dict[Transport, TransportName]] = {Transport.TCP: "tcp", Transport.UDP: "udp"}

SPARE_DESCRIPTORS: Final = 64
"""File descriptors reserved for listeners, logs, control sockets and the event loop."""


MAX_FLOWS: Final = 16384


class ListenKey(NamedTuple):
    """Identifies a listener by local address, port and transport."""

    address: str
    port: int
    transport: TransportName = "tcp"


class ConnectionRoute(NamedTuple):
    """Routing information for an accepted connection that is handed to another process.

    Attributes:
        task_id: the next backend in round-robin order.
        preamble: the PROXY protocol header, sent to the backend before the client's first byte.
    """

    service_id: str
    target: int
    task_id: str
    is_http: bool
    preamble: bytes


def descriptor_budget() -> int:
    """Return how many connections the soft limit of open files allows, at two descriptors each."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        soft = 1 << 20
    return max(1, (soft - SPARE_DESCRIPTORS) // 2)


@dataclass(frozen=True, slots=True)
class BalancerLimits:
    """Load balancer limits and timeouts. Excess load is refused and counted, never queued without bound.

    Attributes:
        max_connections: client connections per process. A service may hold at most as many connections as the process
            still has free.
        max_connections_per_service: an additional per-service cap, or None.
        reclaim_idle_s: a service at its limit may close a connection idle for this long to admit a new one.
        max_held: client connections per process that may wait for a backend.
        hold_s: how long a connection waits for a backend before it is closed (HTTP: 503).
        connect_timeout_s: connect timeout per backend, after which the next one is tried.
        rest_s: how long a backend is skipped after a failed connect, if others are available.
        high_water_bytes: buffer limit per direction for a slow reader. The sender is not read until it drains.
        replay_bytes: the largest HTTP request kept for a retry in case a reused backend connection is dead.
        linger_s: how long to keep reading from an HTTP client after its final response, before closing.
        idle_timeout_s: connections idle for this long are closed; None disables this.
        announce_timeout_s: how long `LoadBalancer.announce_shutdown` waits to send HTTP clients `Connection: close`.
        finish_timeout_s: how long `LoadBalancer.finish_requests` waits for requests and plain TCP connections.
        drain_s: how long `LoadBalancer.close` waits for connections to end. The three shutdown timeouts add up to 8 s;
            the supervisor kills the process after 10 s.
        max_flows: UDP flows per process. A service may have at most as many flows as the process still has free.
        flow_idle_s: a UDP flow expires after this long without traffic, or up to a minute later.
        reclaim_flow_s: a service at its limit may close a UDP flow idle for this long to admit a new one.
        answer_s: how long a withdrawn backend may still respond to UDP requests.
    """

    max_connections: int = field(default_factory=descriptor_budget)
    max_connections_per_service: int | None = None
    reclaim_idle_s: float = 30.0
    max_held: int = 1024
    hold_s: float = 10.0
    connect_timeout_s: float = 3.0
    rest_s: float = 1.0
    high_water_bytes: int = 64 * 1024
    replay_bytes: int = 64 * 1024
    linger_s: float = 2.0
    idle_timeout_s: float | None = None
    announce_timeout_s: float = 2.0
    finish_timeout_s: float = 4.0
    drain_s: float = 2.0
    max_flows: int = field(default_factory=lambda: min(MAX_FLOWS, descriptor_budget() // 4))
    flow_idle_s: float = 60.0
    reclaim_flow_s: float = 1.0
    answer_s: float = 1.0


@dataclass(frozen=True, slots=True)
class TrafficCounterRow:
    """Cumulative counters for one target port of a service, or for one backend of that port.

    Attributes:
        service_id: the service.
        port: the service's target port.
        task_id: the backend, or empty for the client-side totals of all the port's listeners.
        connections: accepted from clients, or opened to the backend.
        active: connections open now.
        failed: for a backend, refused or timed-out connects; for clients, connections ended by an error.
        refused: clients rejected by a limit, or because no backend became available in time.
        reclaimed: idle connections closed to admit new ones while the service was at its limit.
        held: clients that had to wait for a backend.
        requests: completed HTTP requests; 0 for TCP.
        transport: the port's transport. A UDP flow counts as a connection.
        bytes_in: from clients to backends.
        bytes_out: from backends to clients.
    """

    service_id: str
    port: int
    task_id: str = ""
    connections: int = 0
    active: int = 0
    failed: int = 0
    refused: int = 0
    reclaimed: int = 0
    held: int = 0
    requests: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    transport: TransportName = "tcp"
