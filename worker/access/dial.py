"""TCP connections to a task's ports, made from inside its network namespace."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.api.v1.task_access_pb2 import DialMessage
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.model.networking.endpoints import HostPort, Transport
from swarmpy.reasons import Reason
from swarmpy.rpc.tcp_relay import Send, relay
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.network.attachment import Attachment

CONNECT_TIMEOUT_S: Final = 5.0
_LOOPBACK: Final = ("127.0.0.1", "::1")


class TaskAddress(NamedTuple):
    """An address at which a task may be listening. An empty `netns` is the node's own network namespace."""

    host: str
    port: int
    netns: str = ""


def task_addresses(
    port: int, attachment: Attachment | None, host_ports: Iterable[HostPort], data_addr: str
) -> list[TaskAddress]:
    """Return the addresses to try for a task's target port, in order.

    There are several addresses, because the program may listen only on loopback or only on one of the task's addresses.
    A task that runs as a plain process on the host network listens on the host port assigned to it, if `port` has one.

    Raises:
        SwarmError: INVALID_ARGUMENT if `port` is out of range.
    """
    if not 1 <= port <= 0xFFFF:
        raise invalid(f"invalid port {port}: must be from 1 to 65535")
    if attachment is not None and attachment.netns:
        hosts = dict.fromkeys(filter(None, (*_LOOPBACK, *attachment.own, attachment.address)))
        return [TaskAddress(host, port, attachment.netns) for host in hosts]
    assigned = next(
        (host_port for host_port in host_ports if host_port.target == port and host_port.transport is Transport.TCP),
        None,
    )
    if assigned is not None:
        data_addr, port = assigned.reached_at(data_addr), assigned.port
    return [TaskAddress(host, port) for host in dict.fromkeys((data_addr, *_LOOPBACK))]


async def serve_connection(
    task_name: str, port: int, addresses: Sequence[TaskAddress], requests: AsyncIterator[DialMessage], send: Send
) -> None:
    """Connect to the first address that accepts, and relay data until both sides have closed.

    Raises:
        SwarmError: FAILED_PRECONDITION if no address accepts, or the connection is reset.
    """
    with await _connect_any(task_name, port, addresses) as sock:
        await send(DialMessage(connected=True))
        try:
            await relay(sock, _until_eof(requests), send)
        except OSError as error:
            raise precondition(f"task {task_name} closed the connection: {_describe(error)}") from error


async def _until_eof(requests: AsyncIterator[DialMessage]) -> AsyncIterator[DialMessage]:
    async for request in requests:
        yield request
        if request.eof:
            return


async def _connect_any(task_name: str, port: int, addresses: Sequence[TaskAddress]) -> socket.socket:
    errors: list[OSError] = []
    for address in addresses:
        try:
            return await _connect(address)
        except OSError as error:
            errors.append(error)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:  # NOT_FOUND means that the task's network namespace is gone
                raise
            raise precondition(f"task {task_name} is no longer running", Reason.NO_RUNNING_TASK) from error
    message = f"cannot connect to port {port} of task {task_name}: {_describe(errors[0])}"
    raise precondition(f"{message}; check that its program listens on that port", Reason.PORT_CLOSED)


async def _connect(address: TaskAddress) -> socket.socket:
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    sock = await asyncio.to_thread(
        open_in, Path(address.netns) if address.netns else None, lambda: socket.socket(family)
    )
    try:
        sock.setblocking(False)
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            await asyncio.get_running_loop().sock_connect(sock, (address.host, address.port))
    except BaseException:
        sock.close()
        raise
    return sock


def _describe(error: OSError) -> str:
    return os.strerror(error.errno).lower() if error.errno else f"no response within {CONNECT_TIMEOUT_S:g} s"
