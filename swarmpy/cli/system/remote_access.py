"""The commands that remote clients run on a node over SSH: `system dial-stdio` and `system serve-status`.

Both always use the node on this machine, whichever context the SSH user has made current.
"""

from __future__ import annotations

import contextlib
import errno
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.session import Session
from swarmpy.errors import SwarmError, invalid

if TYPE_CHECKING:
    import socket
    from collections.abc import Awaitable

    from swarmpy.client import NodeInfo
    from swarmpy.client.host_status import ClusterStatus, MachineStatus, MembersStatus, SocketFailure, SocketStatus

CHUNK_BYTES: Final = 256 * 1024
INFO_TIMEOUT_S: Final = 3.0
CLUSTER_TIMEOUT_S: Final = 2.0


@click.command("dial-stdio")
@click.option("--socket", "name", type=click.Choice(("docker", "control", "node")), default="docker", hidden=True)
@click.pass_obj
def dial_stdio(session: Session, name: str) -> None:
    """Connect standard input and output to this node's Docker API socket.

    Docker's CLI runs this command over SSH for its `ssh://` contexts.
    """
    import socket

    from swarmpy.client.reach import unreachable

    path = _local_state_dir(session, "system dial-stdio") / "run" / f"{name}.sock"
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        try:
            connection.connect(str(path))
        except OSError as error:
            raise unreachable(path, error.errno or errno.ENAMETOOLONG) from error
        relay(connection, sys.stdin.fileno(), sys.stdout.fileno())


def relay(connection: socket.socket, source: int, target: int) -> None:
    """Copy `source` to a socket, and the socket to `target`, until the server closes the connection.

    At EOF on `source`, the socket is only half-closed, because a container may still write after its input has ended.
    The socket is closed fully once nothing reads from `target`, so that an idle stream does not outlive its client.
    """
    import select
    import socket
    import threading

    def send() -> None:
        with contextlib.suppress(OSError):  # the server has closed the connection, which ends the other direction too
            try:
                while data := os.read(source, CHUNK_BYTES):
                    connection.sendall(data)
            finally:
                connection.shutdown(socket.SHUT_WR)
            poller = select.poll()
            # A pipe without a reader signals POLLERR, which poll reports even though it is not registered.
            poller.register(target, select.POLLHUP)
            poller.poll()
            connection.shutdown(socket.SHUT_RDWR)

    threading.Thread(target=send, daemon=True).start()
    with contextlib.suppress(ConnectionResetError):  # the server closed the connection without reading all input
        while view := memoryview(connection.recv(CHUNK_BYTES)):
            while view:
                view = view[os.write(target, view) :]


@click.command("serve-status", hidden=True)
@click.pass_obj
def serve_status(session: Session) -> None:
    """Respond to a remote client's status requests until standard input ends."""
    import asyncio

    import msgspec

    from swarmpy.client.host_status import CLUSTER_REQUEST, MACHINE_REQUEST, MEMBERS_REQUEST

    state_dir = _local_state_dir(session, "system serve-status")
    with asyncio.Runner() as runner:  # one loop for all requests: see swarmpy.rpc.late_completions
        for line in session.stdin():
            status: msgspec.Struct
            if line.strip() == MACHINE_REQUEST:
                status = machine_status(state_dir)
            elif line.strip() == CLUSTER_REQUEST:
                status = runner.run(_cluster_status(state_dir))
            elif line.strip() == MEMBERS_REQUEST:
                status = runner.run(_members_status(state_dir))
            else:
                status = runner.run(_check(state_dir))
            session.echo(msgspec.json.encode(status).decode())
            session.out.flush()


def machine_status(state_dir: Path) -> MachineStatus:
    """Return the details of this machine."""
    from swarmpy.client.host_status import MachineStatus
    from swarmpy.linux.host_info import read_machine_info

    host = read_machine_info()
    return MachineStatus(
        str(state_dir),
        host.kernel,
        host.arch,
        host.system,
        host.system_version,
        host.unified,
        frozenset(host.unsupported_limits),
    )


async def _cluster_status(state_dir: Path) -> ClusterStatus:
    from swarmpy.client import Client
    from swarmpy.client.host_status import ClusterStatus

    status = ClusterStatus("", has_quorum=False)
    with contextlib.suppress(SwarmError):  # after a failure, `status` keeps what the earlier read found
        for stale in (True, False):
            async with Client.connect(state_dir=state_dir, timeout_s=CLUSTER_TIMEOUT_S, stale=stale) as client:
                status = ClusterStatus((await client.cluster.get()).cluster.id, has_quorum=not stale)
    return status


async def _members_status(state_dir: Path) -> MembersStatus:
    from swarmpy.client import Client
    from swarmpy.client.host_status import MembersStatus

    try:
        async with Client.connect(state_dir=state_dir, timeout_s=CLUSTER_TIMEOUT_S) as client:
            node_id, nodes = (await client.node.info()).node_id, await client.nodes.list()
    except SwarmError:  # with an empty status, the client leaves its context unchanged
        return MembersStatus()
    managers = frozenset(node.id for node in nodes if node.manager is not None)
    return MembersStatus(node_id, managers, frozenset(node.id for node in nodes) - managers)


async def _check(state_dir: Path) -> SocketStatus:
    from swarmpy.client import reach
    from swarmpy.client.host_status import SocketStatus
    from swarmpy.client.paths import sockets

    async def info() -> NodeInfo:
        from swarmpy.client import Client  # loads gRPC, which only the explanation of a failure needs

        async with Client.connect(state_dir=state_dir, timeout_s=INFO_TIMEOUT_S) as client:
            return await client.node.info()

    at = sockets(state_dir)
    return SocketStatus(await _failure(reach.check_node(at)), await _failure(reach.check_control(at, info)))


async def _failure(check: Awaitable[None]) -> SocketFailure | None:
    from swarmpy.client.host_status import SocketFailure

    try:
        await check
    except SwarmError as error:
        return SocketFailure(error.code, error.message, error.retryable, error.reason.value)
    return None


def _local_state_dir(session: Session, command: str) -> Path:
    from swarmpy.client.contexts import DEFAULT_CONTEXT
    from swarmpy.client.paths import state_dir

    if session.context not in (None, DEFAULT_CONTEXT):
        raise invalid(f"`swarmpy {command}` works only on the node of this machine: omit --context")
    return state_dir(session.state_dir, session.environ)
