"""Handover of listening sockets across a swarmpyd restart, so that clients queue instead of being refused.

A fork of the exiting swarmpyd holds the sockets. This needs neither systemd nor another node process, which might be of
an older release. The fork exits after a timeout, so clients do not hang if swarmpyd never comes back.

The data plane keeps serving DNS and ports meanwhile. The next swarmpyd replaces it, or the fork stops it on timeout.
"""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib
import os
import resource
import signal
import socket

from swarmpy.linux import syscalls
from swarmpy.linux.json_lines import log_line, receive

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Mapping

SOCKET = "handover.sock"
UNCLAIMED_TIMEOUT_S = 30.0
"""How long a socket stays open without a swarmpyd or a data plane to use it."""
SERVING_TIMEOUT_S = 60.0
"""How long the data plane serves without a swarmpyd. It matches the managers' grace period for a restart."""
_TRANSFER_TIMEOUT_S = 10.0  # timeout for each step of the transfer
_MAX_NAME_BYTES = 256
_OWNER_ONLY_UMASK = 0o177


class SocketHandoverSender:
    """The sending side of a socket handover.

    Create this object while the state directory is still locked, so that its socket exists before the next swarmpyd can
    start. Call `hold` after unlocking.
    """

    def __init__(self, path: str, sockets: Mapping[str, int], data_plane_pidfd: int | None = None) -> None:
        """Take ownership of the named descriptors. Raises OSError if the handover socket cannot be created."""
        self._data_plane_pidfd = data_plane_pidfd
        self._timeout_s = UNCLAIMED_TIMEOUT_S if data_plane_pidfd is None else SERVING_TIMEOUT_S
        self._sockets = sockets
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        umask = os.umask(_OWNER_ONLY_UMASK)
        try:
            self._listener.bind(path)
        finally:
            os.umask(umask)
        self._listener.listen()

    def hold(self) -> None:
        """Fork a process that holds the sockets until the next swarmpyd takes them or the timeout has passed."""
        try:
            if os.fork():
                return
        except OSError as error:
            self._give_up(f"closed the load balancer's ports: {error}")
            return
        try:
            os.setsid()
            self._hand_over()
        except TimeoutError:
            self._give_up(f"not restarted within {self._timeout_s:g} s: closed the load balancer's ports")
        except BaseException as error:  # noqa: BLE001 - the boundary of a forked child: it must not go on as its parent
            self._give_up(f"closed the load balancer's ports: {error!r}")
        finally:
            os._exit(0)

    def _give_up(self, message: str) -> None:
        log_line(f"swarmpyd: {message}")
        if self._data_plane_pidfd is not None:
            with contextlib.suppress(ProcessLookupError):
                syscalls.pidfd_send_signal(self._data_plane_pidfd, signal.SIGTERM)

    def _hand_over(self) -> None:
        # The sockets plus the successor's connection may exceed the original limit on open files.
        hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
        self._listener.settimeout(self._timeout_s)
        successor, _ = self._listener.accept()
        successor.settimeout(_TRANSFER_TIMEOUT_S)
        for name, fd in self._sockets.items():
            socket.send_fds(successor, [name.encode()], [fd])


def take_over(path: str) -> dict[str, int]:
    """Receive the descriptors that the previous swarmpyd left, by name; the caller owns them."""
    taken: dict[str, int] = {}
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection, contextlib.suppress(OSError):
        connection.settimeout(_TRANSFER_TIMEOUT_S)
        connection.connect(path)  # fails if there is nothing to hand over
        while True:
            name, fds = receive(connection, _MAX_NAME_BYTES)
            if not name:
                break
            if fds:  # the list is empty if this process has reached its limit on open files
                taken[name.decode()] = fds[0]
    return taken
