"""The server for the data plane's control socket. It serves one worker at a time.

Messages to the worker describe state, not events. Nothing is queued for a worker that stops reading: it is sent the
latest state when it resumes.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final, Protocol, cast

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import EndpointsUpdate, decoder
from swarmpy.worker.dataplane.protocol import (
    Applied,
    ClientWaiting,
    Configure,
    Counters,
    Endpoints,
    GetCounters,
    Hello,
    PortProblem,
    TakeTraffic,
    TakeVersionCounts,
    TaskGone,
    TaskNamespace,
    Tasks,
    TaskServed,
    ToDataPlane,
    ToWorker,
    TrafficCounts,
    UnreachableNodes,
    VersionTraffic,
    data_plane_decoder,
    encode,
)

BUSY_INTERVAL_S: Final = 0.02
log = structlog.get_logger()


class ControlHandler(Protocol):
    """The data plane operations that a worker can invoke."""

    def configure(self, message: Configure) -> None: ...

    def apply(self, update: EndpointsUpdate) -> None: ...

    def set_unreachable_nodes(self, node_ids: frozenset[str], blocked_overlays: frozenset[str]) -> None: ...

    def hello(self) -> Hello: ...

    def applied(self) -> Applied: ...

    def problems(self) -> tuple[PortProblem, ...]: ...

    def counters(self) -> Counters: ...

    def take_traffic(self) -> TrafficCounts: ...

    def take_version_counts(self) -> VersionTraffic: ...

    def update_task_dns(self, message: TaskNamespace | Tasks | TaskGone) -> None: ...


class ControlServer:
    """Accepts worker connections on a UNIX socket. The latest one to send `Configure` replaces the previous one.

    A worker reports its tasks' network namespaces on a second connection, because the namespaces can exist while the
    node is in no cluster. A new connection of that kind also replaces the previous one.
    """

    def __init__(self) -> None:
        self._server: asyncio.Server | None = None
        self._open: set[_ControlConnection] = set()
        self._current: _ControlConnection | None = None
        self._task_dns_connection: _ControlConnection | None = None
        self._handler: ControlHandler | None = None

    async def start(self, path: Path, served: ControlHandler) -> None:
        """Listen at `path` (mode 0660), replacing any stale socket file."""
        self._handler = served
        sock = _listen(path)
        self._server = await asyncio.get_running_loop().create_unix_server(self._accept, sock=sock)

    def send(self, message: ToWorker) -> None:
        """Send a message to the worker, if one is connected. A worker that is not reading gets the state later."""
        if isinstance(message, TaskServed):
            if self._task_dns_connection is not None:
                self._task_dns_connection.reply(message)
        elif self._current is not None:
            self._current.send(message)

    def busy_changed(self) -> None:
        """Schedule an `Applied` message to the worker. Bursts of changes are coalesced."""
        if self._current is not None:
            self._current.busy_changed()

    def client_waiting(self, service_id: str) -> None:
        self.send(ClientWaiting(service_id=service_id))

    def _accept(self) -> _ControlConnection:
        assert self._handler is not None, "start() must be called first"
        connection = _ControlConnection(self._handler, self._on_configure, self._on_task_dns, self._on_lost)
        self._open.add(connection)
        return connection

    def _on_configure(self, connection: _ControlConnection) -> None:
        if self._current is not None and self._current is not connection:
            log.info("worker_connection_replaced")
            self._current.close()
        self._current = connection

    def _on_task_dns(self, connection: _ControlConnection) -> None:
        if self._task_dns_connection is not None and self._task_dns_connection is not connection:
            self._task_dns_connection.close()
        self._task_dns_connection = connection

    def _on_lost(self, connection: _ControlConnection) -> None:
        self._open.discard(connection)
        if self._current is connection:
            self._current = None
        if self._task_dns_connection is connection:
            self._task_dns_connection = None

    async def close(self) -> None:
        """Stop accepting and close all connections."""
        for connection in tuple(self._open):
            connection.close()
        if self._server is not None:
            self._server.close()
            await self._server.wait_closed()


class _ControlConnection(asyncio.Protocol):
    def __init__(
        self,
        handler: ControlHandler,
        on_configure: Callable[[_ControlConnection], None],
        on_task_dns: Callable[[_ControlConnection], None],
        on_lost: Callable[[_ControlConnection], None],
    ) -> None:
        self._handler = handler
        self._on_configure = on_configure
        self._on_task_dns = on_task_dns
        self._on_lost = on_lost
        self._decoder = data_plane_decoder()
        self._configured = False
        self._paused = False
        self._timer: asyncio.TimerHandle | None = None
        self._last_applied: Applied | None = None
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transport is only duck-typed

    def data_received(self, data: bytes) -> None:
        if self._transport.is_closing():
            return  # this connection was replaced; discard in-flight data
        try:
            for message in self._decoder.feed(data):
                self._handle(message)
        except SwarmError as error:
            log.error("worker_connection_closed", error=error.message)
            self.close()

    def _handle(self, message: ToDataPlane) -> None:
        if isinstance(message, Configure):
            self._on_configure(self)
            self._handler.configure(message)
            self._configured = True
            self._send_full_state()
            return
        if isinstance(message, TaskNamespace | Tasks | TaskGone):
            self._on_task_dns(self)
            self._handler.update_task_dns(message)
            return
        if not self._configured:
            raise SwarmError(
                Code.FAILED_PRECONDITION,
                "a worker's first message must be Configure; this worker sent a different message first",
            )
        match message:
            case Endpoints(payload=payload):
                self._handler.apply(_decode_update(payload))
                self._report_applied()
            case UnreachableNodes(node_ids=node_ids, blocked_overlays=blocked_overlays):
                self._handler.set_unreachable_nodes(node_ids, blocked_overlays)
            case GetCounters():
                self.send(self._handler.counters())
            case TakeTraffic():
                self.send(self._handler.take_traffic())
            case TakeVersionCounts():
                self.send(self._handler.take_version_counts())

    def send(self, message: ToWorker) -> None:
        if self._configured and not self._paused and not self._transport.is_closing():
            self._transport.write(encode(message))

    def reply(self, message: TaskServed) -> None:
        """Reply to a task namespace message. The reply is dropped if the worker is not reading."""
        if not self._paused and not self._transport.is_closing():
            self._transport.write(encode(message))

    def busy_changed(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(0.0, self._report_busy)

    def _report_busy(self) -> None:
        self._timer = None
        applied = self._handler.applied()
        if applied != self._last_applied and not self._paused:
            self._send_applied(applied)
            # Rate-limit the reports while a service drains: this one was sent at once, and the next one must wait.
            self._timer = asyncio.get_running_loop().call_later(BUSY_INTERVAL_S, self._report_busy)

    def _report_applied(self) -> None:
        self._send_applied(self._handler.applied())

    def _send_applied(self, applied: Applied) -> None:
        if self._configured and not self._paused:
            self._last_applied = applied
            self.send(applied)

    def _send_full_state(self) -> None:
        self.send(self._handler.hello())
        for problem in self._handler.problems():
            self.send(problem)
        self._report_applied()

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        if self._configured:
            self._send_full_state()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._on_lost(self)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._transport.abort()  # a worker that does not read must not keep it open


def _decode_update(payload: bytes) -> EndpointsUpdate:
    try:
        return decoder().decode(payload)
    except msgspec.DecodeError as error:
        raise SwarmError(
            Code.CORRUPT,
            f"cannot decode the manager's endpoints update ({error}); its version may be newer than this node's",
        ) from error


def _listen(path: Path) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        path.unlink(missing_ok=True)
        sock.bind(str(path))
        path.chmod(0o660)
        sock.listen()
    except OSError as error:
        sock.close()
        raise SwarmError(
            Code.PERMISSION_DENIED, f"cannot listen on {path}: {error}; check the owner of its directory"
        ) from error
    return sock
