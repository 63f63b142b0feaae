"""Exit status lookup for tasks that a previous task host started, and that are therefore not our children."""

from __future__ import annotations

import socket

from swarmpy.linux import proc
from swarmpy.linux.json_lines import Connection, decode
from swarmpy.linux.json_request import RequestError, is_int

TYPE_CHECKING = False  # avoids importing `typing` at run time, to save memory
if TYPE_CHECKING:
    from collections.abc import Callable

    from swarmpy.linux.epoll_loop import Loop
    from swarmpy.worker.taskhost.table import Task

POLL_INTERVAL_S = 0.05
TIMEOUT_S = 5.0


class ExitStatusResolver:
    """Gets exit statuses from the kernel (on newer Linux) or from the supervisor, which reaps orphaned tasks.

    `on_resolved(task, wait_status, wall_time_s)` is called once per task, within 5 s. Unknown values are None.
    """

    def __init__(self, loop: Loop, path: str, on_resolved: Callable[[Task, int | None, float | None], None]) -> None:
        self._loop = loop
        self._path = path
        self._on_resolved = on_resolved
        self._pending: dict[str, tuple[Task, float]] = {}  # by task id, with the deadline
        self._queried: list[Task] = []
        self._connection: Connection | None = None
        self._ticking = False

    def add(self, task: Task) -> None:
        """Start looking up the exit status of a dead or zombie task, using its `pidfd` if it has one."""
        self._pending[task.id] = (task, self._loop.monotonic() + TIMEOUT_S)
        if not self._ticking:
            self._ticking = True
            self._loop.call_soon(self._tick)

    def _tick(self) -> None:
        reaped = []
        for task, deadline_s in list(self._pending.values()):
            status = proc.non_child_status(task.pidfd, task.pid, task.start_time) if task.pidfd >= 0 else None
            if status is not None or self._loop.monotonic() > deadline_s:
                self._resolve(task, status, None)
            elif task.pidfd < 0 or not proc.exists(task.pidfd):
                reaped.append(task)
        if reaped and self._connection is None:
            self._query_supervisor(reaped)
        self._ticking = bool(self._pending)
        if self._ticking:
            self._loop.call_later(POLL_INTERVAL_S, self._tick)
        elif self._connection:
            self._connection.close()

    def _query_supervisor(self, reaped: list[Task]) -> None:
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            sock.connect(self._path)
        except OSError:
            sock.close()  # the supervisor is down; the next tick retries
            return
        # Ask only about tasks that have been reaped. If the response omits such a task, its exit status is lost.
        self._queried = reaped
        self._connection = Connection(self._loop, sock, self._on_response, self._on_connection_closed)
        self._connection.send({"op": "exits", "pids": sorted(task.pid for task in reaped)})

    def _on_response(self, connection: Connection, line: bytes) -> None:
        try:
            exits = _parse_exits(decode(line))
        except RequestError:
            connection.close()
            return
        for task in self._queried:
            if task.id in self._pending:
                status, at_s = exits.get((task.pid, task.start_time), (None, None))
                self._resolve(task, status, at_s)
        connection.close()

    def _on_connection_closed(self, _connection: Connection) -> None:
        self._connection = None
        self._queried = []

    def _resolve(self, task: Task, status: int | None, at_s: float | None) -> None:
        del self._pending[task.id]
        self._on_resolved(task, status, at_s)


def _parse_exits(response: dict[str, object]) -> dict[tuple[int, int], tuple[int, float]]:
    """Parse an `exits` response into (wait status, wall time) by (pid, start time).

    Raises:
        RequestError: the response is an error or malformed.
    """
    exits = response.get("exits")
    if response.get("ok") is not True or not isinstance(exits, list):
        raise RequestError("invalid", f"the supervisor did not return exit statuses: {response.get('error')}")
    known = {}
    for row in exits:
        if isinstance(row, dict) and all(is_int(row.get(name)) for name in ("pid", "start_time", "status")):
            known[row["pid"], row["start_time"]] = (row["status"], float(row.get("at", 0.0)))
    return known
