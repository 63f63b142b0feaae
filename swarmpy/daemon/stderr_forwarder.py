"""Forwarding of a child's stderr, without noise such as what containerd logs at each container start and exit."""

from __future__ import annotations

import contextlib
import fcntl
import os

from swarmpy.linux.epoll_loop import READ
from swarmpy.linux.json_lines import log_line

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from swarmpy.linux.epoll_loop import Loop

_F_SETPIPE_SZ = 1031
_PIPE_BYTES = 1 << 20
_CHUNK_BYTES = 1 << 16
# The first two markers match info and debug lines from shims, which containerd forwards whatever its own log level. The
# third marker matches a line that is logged for every container that exits.
_NOISE_MARKERS = (b" level=info ", b" level=debug ", b'msg="cleaning up after shim disconnected"')
_LEVEL_MARKERS = {  # containerd's, then HAProxy's
    b" level=fatal ": "critical",
    b" level=error ": "error",
    b" level=warning ": "warning",
    b"[ALERT]": "error",
    b"[WARNING]": "warning",
}


class StderrForwarder:
    """Reads a child's stderr from a FIFO and forwards the relevant lines to our stderr.

    The child also holds the FIFO open for reading, so the child's writes do not fail while the supervisor is down. The
    output then waits in the pipe for the next supervisor.
    """

    def __init__(self, loop: Loop, path: str, noise: tuple[bytes, ...] = _NOISE_MARKERS) -> None:
        """Create the FIFO if needed and start reading it. Raises OSError if it cannot be created."""
        with contextlib.suppress(FileExistsError):
            os.mkfifo(path, 0o600)
        self.path = path
        self._loop = loop
        self._noise = noise
        self._partial_line = b""
        self._fd = os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        with contextlib.suppress(OSError):  # the pipe size is limited for non-root users
            fcntl.fcntl(self._fd, _F_SETPIPE_SZ, _PIPE_BYTES)
        loop.add(self._fd, READ, self._on_ready)

    def close(self) -> None:
        """Forward pending output and close the FIFO."""
        self._on_ready(READ)
        self._loop.remove(self._fd)
        os.close(self._fd)

    def _on_ready(self, _events: int) -> None:
        with contextlib.suppress(BlockingIOError):
            *lines, self._partial_line = (self._partial_line + os.read(self._fd, _CHUNK_BYTES)).split(b"\n")
            for line in lines:
                if not any(mark in line for mark in self._noise):
                    level = next((level for mark, level in _LEVEL_MARKERS.items() if mark in line), "info")
                    log_line(line.decode(errors="replace"), level)


def open_forwarder(loop: Loop, path: str, noise: tuple[bytes, ...] = _NOISE_MARKERS) -> StderrForwarder | None:
    """Return a `StderrForwarder` that reads the FIFO at `path`, or None if it cannot be created, as on a full disk."""
    try:
        return StderrForwarder(loop, path, noise)
    except OSError:
        return None
