"""Passes the listening sockets of an HAProxy with the rules of 0.8.0 to its successor.

COMPAT(0.10.0): those rules lack `expose-fd listeners`, so that process refuses to pass on its sockets. The worker
copies them out of the process, and responds to the successor's `_getsocks` command in its place.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
import stat
import struct
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import structlog

from swarmpy.linux import syscalls
from swarmpy.util.aio.exception_groups import unwrap_exception_group

log = structlog.get_logger()

_INT: Final = struct.Struct("i")
_SOCKET_RECORD: Final = bytes(2 + _INT.size)  # no network namespace, no interface, and no options
_FIRST_DESCRIPTORS: Final = 256  # HAProxy opens its listeners before any connection


async def with_lent_listeners(pid: int, path: Path, start: Callable[[str], Awaitable[None]]) -> None:
    """Offer a process's listening sockets on a UNIX socket, while `start` runs with that socket's name.

    Copying them needs Linux 5.6, and the permission to trace the process. If it fails, the name is empty.
    """
    with contextlib.ExitStack() as stack:
        try:
            listeners = _copy_listeners(pid, stack)
        except OSError as error:
            log.warning("haproxy_sockets_not_copied", error=str(error))
            listeners = []
        server = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
        server.bind(str(path))
        server.listen()
        with unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                sending = group.create_task(_send(server, listeners))
                await start(path.name if listeners else "")
                sending.cancel()


def _copy_listeners(pid: int, stack: contextlib.ExitStack) -> list[int]:
    pidfd, listeners = syscalls.pidfd_open(pid), []
    stack.callback(os.close, pidfd)
    for number in range(_FIRST_DESCRIPTORS):
        try:
            descriptor = syscalls.pidfd_getfd(pidfd, number)
        except OSError as error:
            if error.errno == errno.EBADF:
                continue
            raise
        if _is_listening(descriptor):
            stack.callback(os.close, descriptor)
            listeners.append(descriptor)
        else:
            os.close(descriptor)
    return listeners


def _is_listening(descriptor: int) -> bool:
    if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
        return False
    with socket.socket(fileno=os.dup(descriptor)) as sock:
        return bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))


async def _send(server: socket.socket, listeners: list[int]) -> None:
    loop = asyncio.get_running_loop()
    try:
        connection, _ = await loop.sock_accept(server)
        with connection:
            await loop.sock_recv(connection, 64)  # the command
            await loop.sock_sendall(connection, _INT.pack(len(listeners)))
            socket.send_fds(connection, [_SOCKET_RECORD * len(listeners)], listeners)
            await loop.sock_recv(connection, _INT.size)  # the acknowledgement
    except OSError as error:  # the successor then exits, which the caller reports
        log.warning("haproxy_sockets_not_sent", error=str(error))
