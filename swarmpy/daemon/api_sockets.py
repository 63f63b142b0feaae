"""Socket activation for the Docker Engine API, so that its server process runs only when it is used.

The server starts on the first connection, which waits in the backlog meanwhile. The task host keeps copies of the
sockets, so a socket mounted into a container keeps working when swarmpyd restarts.
"""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import contextlib
import errno
import json
import os
import socket

from swarmpy.linux.epoll_loop import READ
from swarmpy.linux.json_lines import is_listening, log_line, receive
from swarmpy.linux.json_request import RequestError

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Mapping

    from swarmpy.daemon.child import ChildProcess
    from swarmpy.linux.epoll_loop import Loop
    from swarmpy.linux.json_request import Request

BACKLOG = 4096
DEFAULT_MODE = 0o660
_RESTART_DELAY_S = 1.0  # delay before a pending connection may restart a failed server
_TASK_HOST_TIMEOUT_S = 0.5
_LINE_BYTES = 65536


class ApiSocket:
    """A listening Engine API socket. `settings` holds its `path`, `profile`, `label` and `folder` for the server."""

    def __init__(self, sock: socket.socket, row: Mapping[str, object]) -> None:
        self.sock = sock
        self.settings = row


class ApiSockets:
    """The Engine API listening sockets. Call `open`, then `watch`; call `release` when the node stops."""

    def __init__(self, loop: Loop, child: ChildProcess, task_host_path: str) -> None:
        """`task_host_path` is the path of the task host's socket."""
        self._loop = loop
        self._child = child
        self._task_host_path = task_host_path
        self._sockets: list[ApiSocket] = []
        self._watching = False
        self._released = False

    def open(self, wanted: str) -> None:
        """Listen on the sockets that `wanted` describes.

        `wanted` is a JSON array of objects with the keys `path`, `mode`, `group` (an id), `profile`, `label` and
        `folder`.
        """
        for row in json.loads(wanted or "[]"):
            try:
                sock = fetch_stored_socket(self._task_host_path, row["path"]) or bind(row["path"])
                if row.get("group") is not None:
                    os.chown(row["path"], -1, row["group"])
                os.chmod(row["path"], row.get("mode", DEFAULT_MODE))
            except OSError as error:
                reason = (
                    "another engine is listening on it"
                    if error.errno == errno.EADDRINUSE
                    else (error.strerror or str(error))
                )
                log_line(f"swarmpyd: cannot serve the Docker API at {row['path']}: {reason.lower()}")
            else:
                settings = {name: value for name, value in row.items() if name not in ("mode", "group")}
                self._sockets.append(ApiSocket(sock, {"profile": "full", **settings}))
        if self._sockets:
            self._store_in_task_host()

    def watch(self) -> None:
        """Start the API server when the next connection arrives."""
        if self._watching or self._released:
            return
        self._watching = True
        for api_socket in self._sockets:
            self._loop.add(api_socket.sock.fileno(), READ, self._on_connection)

    def on_server_exit(self) -> None:
        """Resume watching after the API server has exited, either because it was idle or because it failed."""
        if self._child.last_status:
            self._loop.call_later(_RESTART_DELAY_S, self.watch)
        else:
            self.watch()

    def send_socket(self, request: Request) -> None:
        """Reply with a copy of the socket at the requested index and its settings, or else with `not_found`."""
        number = request.get_int("number", minimum=0, maximum=1000)
        if number >= len(self._sockets):
            raise RequestError("not_found", f"there is no socket {number} of the Docker API")
        api_socket = self._sockets[number]
        request.respond({"ok": True, **api_socket.settings}, [api_socket.sock.fileno()])

    def release(self, *, for_good: bool) -> None:
        """Close the sockets. Unless `for_good` is set, the socket files and the task host's copies remain."""
        self._released = True
        self._stop_watching()
        while self._sockets:
            api_socket = self._sockets.pop()
            api_socket.sock.close()
            if for_good:
                with contextlib.suppress(OSError):
                    os.unlink(str(api_socket.settings["path"]))

    def _on_connection(self, _events: int) -> None:
        self._stop_watching()
        self._child.ensure_running()
        self._child.disable_restart()

    def _stop_watching(self) -> None:
        if self._watching:
            self._watching = False
            for api_socket in self._sockets:
                self._loop.remove(api_socket.sock.fileno())

    def _store_in_task_host(self) -> None:
        """Send copies of the sockets to the task host, retrying while it is still starting."""
        if self._released:
            return
        try:
            for api_socket in self._sockets:
                _call_task_host(
                    self._task_host_path,
                    {"op": "keep", "name": _storage_key(str(api_socket.settings["path"]))},
                    api_socket.sock.fileno(),
                )
            _call_task_host(
                self._task_host_path,
                {
                    "op": "keep_only",
                    "names": [_storage_key(str(api_socket.settings["path"])) for api_socket in self._sockets],
                },
            )
        except (OSError, ValueError):
            self._loop.call_later(_TASK_HOST_TIMEOUT_S, self._store_in_task_host)


def bind(path: str) -> socket.socket:
    """Return a listening socket at `path`, replacing a stale socket file.

    Raises:
        OSError: EADDRINUSE if another process listens there, or the path is not writable.
    """
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        if is_listening(path):
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        sock.bind(path)
        sock.listen(BACKLOG)
    except BaseException:
        sock.close()
        raise
    return sock


def fetch_stored_socket(task_host_path: str, path: str) -> socket.socket | None:
    """Return the task host's copy of the socket that is now at `path`, or None if it has none."""
    try:
        response, fds = _call_task_host(task_host_path, {"op": "kept", "name": _storage_key(path)})
    except (OSError, ValueError):
        return None  # no such file, no task host, or an older task host that stores no sockets
    return socket.socket(fileno=fds[0]) if response.get("ok") is True and fds else None


def _storage_key(path: str) -> str:
    """Return the key under which the task host stores the socket now at `path`: its device and inode."""
    found = os.stat(path)
    return f"{found.st_dev}:{found.st_ino}"


def _call_task_host(
    task_host_path: str, request: dict[str, object], *given: int
) -> tuple[dict[str, object], list[int]]:
    """Send the task host one request with file descriptors; return its response and any descriptors received."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.settimeout(_TASK_HOST_TIMEOUT_S)
        connection.connect(task_host_path)
        socket.send_fds(connection, [json.dumps(request).encode() + b"\n"], given)
        line, fds = receive(connection, _LINE_BYTES)
        return json.loads(line), fds
