"""`swarmpy service port-forward`: forwarding of local TCP ports to a service's tasks."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from swarmpy.aio.exception_groups import unwrap_exception_group
from swarmpy.aio.sockets import accept_connection
from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.parsing.port_numbers import parse_port_number
from swarmpy.reasons import Reason

if TYPE_CHECKING:
    from swarmpy.client import Client

LOOPBACK: Final = "127.0.0.1"
MAX_CONNECTIONS: Final = 100
"""The limit of open connections, below a node's limit of tunnels. Further ones wait in the listen queue."""
_BACKLOG: Final = 1024


class PortMapping(NamedTuple):
    """A local port, or 0 for any free one, and the task's port."""

    local: int
    target: int


def parse_port_mapping(text: str) -> PortMapping:
    """Parse `PORT`, `LOCAL:PORT` or `:PORT`."""
    local, colon, target = text.removesuffix("/tcp").rpartition(":")
    if ":" in local or "/" in target:
        raise invalid(f'invalid port "{text}": use [LOCAL:]PORT; only TCP is forwarded, and only from {LOOPBACK}')
    port = parse_port_number(target)
    if not colon:
        return PortMapping(port, port)
    return PortMapping(0 if local in ("", "0") else parse_port_number(local), port)


@click.command("port-forward")
@click.argument("ref", metavar="SERVICE[.SLOT]|TASK")
@click.argument("ports", metavar="[LOCAL:]PORT...", nargs=-1, required=True)
@click.pass_obj
def port_forward(session: Session, ref: str, ports: tuple[str, ...]) -> None:
    """Forward TCP ports from 127.0.0.1 to a service's tasks, until interrupted.

    PORT need not be published, and :PORT picks a free local port. Each connection goes to the task that is ready at
    that moment and has the lowest slot, so forwarding continues through updates.
    """
    mappings = [parse_port_mapping(text) for text in ports]
    with ExitStack() as stack:
        listeners = [(stack.enter_context(_listen(mapping)), mapping.target) for mapping in mappings]
        session.run(lambda client: _forward(session, client, ref, listeners))


def _listen(mapping: PortMapping) -> socket.socket:
    try:
        listener = socket.create_server((LOOPBACK, mapping.local), backlog=_BACKLOG)
    except OSError as error:
        raise precondition(
            f"cannot listen on {LOOPBACK}:{mapping.local}: {os.strerror(error.errno or errno.EIO).lower()}; choose "
            f"another local port with LOCAL:{mapping.target}, or any free one with :{mapping.target}"
        ) from error
    listener.setblocking(False)
    return listener


async def _forward(session: Session, client: Client, ref: str, listeners: Sequence[tuple[socket.socket, int]]) -> None:
    try:
        await client.services.running_tasks(ref)
    except SwarmError as error:
        if error.reason is not Reason.NO_RUNNING_TASK:
            raise
        session.warn(f"Warning: {error.message}")
    capacity = asyncio.Semaphore(MAX_CONNECTIONS)

    async def accept(listener: socket.socket, port: int) -> None:
        while True:
            try:
                sock, _ = await accept_connection(listener)
            except ConnectionAbortedError:
                continue  # macOS reports a client that gave up while it waited in the listen queue
            await capacity.acquire()
            connection = group.create_task(_serve_connection(session, client, ref, port, sock))
            connection.add_done_callback(lambda _: capacity.release())

    with unwrap_exception_group():
        async with asyncio.TaskGroup() as group:
            for listener, port in listeners:
                session.echo(f"Forwarding {LOOPBACK}:{listener.getsockname()[1]} to port {port} of {ref}")
                group.create_task(accept(listener, port))
            session.out.flush()


async def _serve_connection(session: Session, client: Client, ref: str, port: int, sock: socket.socket) -> None:
    """Relay one connection. Its failure affects no other connection, unless the token is no longer valid."""
    from swarmpy.rpc.tcp_relay import reset_on_close

    with sock:
        try:
            connection = await client.services.connect(ref, port)
            await connection.relay(sock)
        except SwarmError as error:
            reset_on_close(sock)
            if error.code is Code.UNAUTHENTICATED:
                raise
            session.warn(f"Connection failed: {error.message}")
        except OSError:
            return  # the local program reset the connection, as browsers often do
