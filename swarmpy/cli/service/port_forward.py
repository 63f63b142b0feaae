"""`swarmpy service port-forward`: forwarding of local TCP ports to a service's tasks."""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import os
import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.parsing.ports import parse_port_number
from swarmpy.reasons import Reason
from swarmpy.util.aio.cancellation import accept_connection
from swarmpy.util.aio.exception_groups import unwrap_exception_group

if TYPE_CHECKING:
    from swarmpy.client import Client

LOOPBACK: Final = "127.0.0.1"
LOOPBACK_V6: Final = "::1"
LOCALHOST: Final = "localhost"
MAX_CONNECTIONS: Final = 100
"""The maximum number of open connections. Further connections wait in the listen queue.

It is lower than the number of tunnels that a node accepts.
"""
_BACKLOG: Final = 1024


class PortMapping(NamedTuple):
    """A local port, or 0 for any free one, and the task's port."""

    local: int
    target: int


def parse_port_mapping(text: str) -> PortMapping:
    """Parse `PORT`, `LOCAL:PORT` or `:PORT`."""
    local, colon, target = text.removesuffix("/tcp").rpartition(":")
    if ":" in local or "/" in target:
        raise invalid(
            f'invalid port "{text}": use [LOCAL:]PORT; only TCP is forwarded, and --address sets the local address'
        )
    port = parse_port_number(target)
    if not colon:
        return PortMapping(port, port)
    return PortMapping(0 if local in ("", "0") else parse_port_number(local), port)


def parse_addresses(texts: Sequence[str]) -> dict[str, bool]:
    """Parse `--address`, and map each IP address to whether listening on it must succeed.

    The IPv6 address of `localhost` is optional, because not every machine has IPv6.
    """
    addresses: dict[str, bool] = {}
    for text in ",".join(texts or (LOCALHOST,)).split(","):
        if text == LOCALHOST:
            addresses[LOOPBACK] = True
            addresses.setdefault(LOOPBACK_V6, False)
            continue
        try:
            addresses[str(ipaddress.ip_address(text.removeprefix("[").removesuffix("]")))] = True
        except ValueError as error:
            raise invalid(f'invalid address "{text}": use an IP address of this machine, or {LOCALHOST}') from error
    return addresses


@click.command("port-forward")
@click.option(
    "--address",
    "address_list",
    metavar="IP",
    multiple=True,
    help="Local address to listen on; can be repeated (default: localhost, which is 127.0.0.1 and ::1).",
)
@click.argument("ref", metavar="SERVICE[.SLOT]|TASK")
@click.argument("ports", metavar="[LOCAL:]PORT...", nargs=-1, required=True)
@click.pass_obj
def port_forward(session: Session, address_list: tuple[str, ...], ref: str, ports: tuple[str, ...]) -> None:
    """Forward local TCP ports to a service's tasks, until interrupted.

    PORT need not be published, and :PORT picks a free local port. Each connection goes to the task that is ready at
    that moment and has the lowest slot, so forwarding continues through updates.
    """
    mappings, addresses = [parse_port_mapping(text) for text in ports], parse_addresses(address_list)
    with ExitStack() as stack:
        listeners = [
            ([stack.enter_context(listener) for listener in _listen(session, addresses, mapping)], mapping.target)
            for mapping in mappings
        ]
        session.run(lambda client: _forward(session, client, ref, listeners))


def _listen(session: Session, addresses: Mapping[str, bool], mapping: PortMapping) -> Iterator[socket.socket]:
    """Yield a listener for each address, all with the same port."""
    port = mapping.local
    for address, is_required in addresses.items():
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        try:
            listener = socket.create_server((address, port), family=family, backlog=_BACKLOG)
        except OSError as error:
            fix = f"choose another local port with LOCAL:{mapping.target}, or any free one with :{mapping.target}"
            if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                fix = "give --address an address of this machine"
            cause = os.strerror(error.errno or errno.EIO).lower()
            message = f"cannot listen on {_format_address(address, port)}: {cause}; {fix}"
            if is_required:
                raise precondition(message) from error
            # Warn, because a client that connects to `localhost` may reach the other program on this port instead.
            if error.errno == errno.EADDRINUSE:
                session.warn(f"Warning: {message}")
            continue
        listener.setblocking(False)
        port = listener.getsockname()[1]
        yield listener


def _format_address(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


async def _check_access(session: Session, client: Client, ref: str) -> None:
    """Raise if the service does not exist, or if the caller may not connect to its running task."""
    try:
        target = (await client.services.running_tasks(ref))[0]
    except SwarmError as error:
        if error.reason is not Reason.NO_RUNNING_TASK:
            raise
        session.warn(f"Warning: {error.message}")
        return
    try:
        # The node checks permissions before it rejects port 0, so this tests access without connecting to the task.
        await client.on_node(target.task.node_id).task_access.dial(target, 0)
    except SwarmError as error:
        if error.code in (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED):
            raise


async def _forward(
    session: Session, client: Client, ref: str, listeners: Sequence[tuple[Sequence[socket.socket], int]]
) -> None:
    await _check_access(session, client, ref)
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
            for sockets, port in listeners:
                names = " and ".join(_format_address(*listener.getsockname()[:2]) for listener in sockets)
                session.echo(f"Forwarding {names} to port {port} of {ref}")
                for listener in sockets:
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
