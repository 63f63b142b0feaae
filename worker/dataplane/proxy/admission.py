"""Admission control: accept a new connection within the limits, or hand it to another process."""

from __future__ import annotations

import socket
from typing import Final

from swarmpy.worker.dataplane.proxy.api import ConnectionRoute
from swarmpy.worker.dataplane.proxy.connection import BalancerState
from swarmpy.worker.dataplane.proxy.fair_share import service_limit
from swarmpy.worker.dataplane.proxy.http_connection import HttpConnection
from swarmpy.worker.dataplane.proxy.pool import BackendPool, ServiceProxyState
from swarmpy.worker.dataplane.proxy.proxy_socket import LINGER_RESET
from swarmpy.worker.dataplane.proxy.reactor import Socket
from swarmpy.worker.dataplane.proxy.tcp import TcpConnection

_MAX_EVICTIONS: Final = 4


def admit(shared: BalancerState, pool: BackendPool, sock: Socket, is_http: bool, preamble: bytes) -> None:
    """Proxy a client to a backend of `pool`, or reset the connection if the service is at its limit.

    A reset makes the client see an error rather than an empty response.
    """
    if _has_capacity(shared, pool.service) or _evict_idle(shared, pool.service):
        sock.setblocking(False)
        kind = HttpConnection if is_http else TcpConnection
        kind(shared, pool, sock, preamble).start()
    else:
        refuse(pool, sock)


def refuse(pool: BackendPool, sock: Socket) -> None:
    pool.refused += 1
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
    sock.close()


def hand_over(shared: BalancerState, pool: BackendPool, sock: Socket, is_http: bool, preamble: bytes) -> bool:
    """Offer a client connection to the other load balancer processes, and return whether any of them took it.

    The offer names the backend to use, which is the next one in this process's round-robin order.
    """
    offer, member, service = shared.hand_over, pool.rotation.next(), pool.service
    if offer is None or member is None:
        return False
    route = ConnectionRoute(service.service_id, pool.port, member.task_id, is_http, preamble)
    if not offer(sock, route, service.backends, _has_capacity(shared, service)):
        return False
    pool.rotation.skip()
    sock.close()
    return True


def _has_capacity(shared: BalancerState, service: ServiceProxyState) -> bool:
    return len(service.clients) < service_limit(shared.limits, connections=len(shared.connections))


def _evict_idle(shared: BalancerState, service: ServiceProxyState) -> bool:
    """Close a few of the service's idle connections, and return whether it now has capacity for another."""
    for _ in range(_MAX_EVICTIONS):
        idle = service.clients.find_idle(shared.clock.monotonic(), shared.limits.reclaim_idle_s)
        if idle is None:
            break
        idle.on_reclaimed()
        if _has_capacity(shared, service):
            return True
    return False
