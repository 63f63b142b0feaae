"""Retries of the requests that wait for a task on an unreachable node.

HAProxy has no command to retry a request. But it does so when the connection to the task fails, so the worker aborts
the socket. That is done only where a retry is certain: while connecting, and for a first attempt of a GET, HEAD or
OPTIONS request that has no body and no response yet. Any other connection stays, because the node may come back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import structlog

from swarmpy.errors import SwarmError
from swarmpy.worker.edge.plan import Server
from swarmpy.worker.edge.runtime_api import RuntimeApi, ServerConnection
from swarmpy.worker.machine.tcp_sockets import TcpSockets

log = structlog.get_logger()


async def retry_stalled_requests(api: RuntimeApi, servers: Collection[Server]) -> None:
    """Make HAProxy retry the requests that wait for these servers, which must be disabled. Needs root.

    A failure is only logged: the requests then wait for their timeouts.
    """
    peers = {(server.address, server.port) for server in servers}
    try:
        count = await asyncio.to_thread(_abort_connects, peers)
        if retryable := await api.read_retryable_connections(servers):
            count += await asyncio.to_thread(_abort_connections, retryable)
    except (SwarmError, OSError) as error:
        log.warning("stalled_requests_retry_failed", error=str(error))
        return
    if count:
        log.info("stalled_requests_retried", connections=count)


def _abort_connects(peers: Collection[tuple[str, int]]) -> int:
    with TcpSockets() as sockets:
        found = [connection for connection in sockets.pending_connects() if connection.peer in peers]
        for connection in found:
            sockets.abort(connection)
    return len(found)


def _abort_connections(connections: Collection[ServerConnection]) -> int:
    with TcpSockets() as sockets:
        found = [
            connection
            for connection in sockets.connections()
            if ServerConnection(connection.local, connection.peer) in connections
        ]
        for connection in found:
            sockets.abort(connection)
    return len(found)
