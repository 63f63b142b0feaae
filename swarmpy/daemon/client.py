"""Clients for the supervisor's socket: a blocking one for commands and tests, and one for asyncio.

Both raise `SwarmError`: UNAVAILABLE if the supervisor is unreachable or times out, otherwise the code that corresponds
to its error response.
"""

from __future__ import annotations

import array
import asyncio
import contextlib
import json
import os
import socket
from collections import deque
from collections.abc import Iterable
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from swarmpy.errors import Code, SwarmError

Response = dict[str, Any]

SOCKET = "supervisor.sock"
CODES: Final = {
    "invalid": Code.INVALID_ARGUMENT,
    "not_found": Code.NOT_FOUND,
    "exists": Code.ALREADY_EXISTS,
    "in_use": Code.ALREADY_EXISTS,
    "denied": Code.PERMISSION_DENIED,
    "unavailable": Code.UNAVAILABLE,
    "failed": Code.FAILED_PRECONDITION,
    "busy": Code.RESOURCE_EXHAUSTED,
}
_CHUNK_BYTES = 1 << 16
_CONTROL_BYTES = socket.CMSG_SPACE(16 * 4)


def socket_path(state_dir: Path | str) -> Path:
    """Return the path of the supervisor's socket in a state directory."""
    return Path(state_dir) / "run" / SOCKET


def to_swarm_error(response: Response) -> SwarmError:
    """Convert an error response to a `SwarmError`."""
    code = CODES.get(str(response.get("code")), Code.INTERNAL)
    return SwarmError(code, str(response.get("error") or "the request failed without an error message"))


class ClientProtocol:
    """The sans-IO client side of the protocol: encodes requests, and decodes responses and passed descriptors."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._fds: deque[int] = deque()

    def encode_request(self, op: str, fields: Response) -> bytes:
        return json.dumps({"op": op, **fields}).encode() + b"\n"

    def receive(self, chunk: bytes, controls: list[tuple[int, int, bytes]]) -> None:
        """Buffer the data and descriptors from one recvmsg(2) call."""
        self._buffer += chunk
        for level, kind, content in controls:
            if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                numbers = array.array("i")
                numbers.frombytes(content[: len(content) - len(content) % numbers.itemsize])
                self._fds.extend(numbers)

    def next_response(self) -> Response | None:
        """Return the next complete response, or None if more data is needed.

        Raises:
            SwarmError: the response is an error.
        """
        at = self._buffer.find(b"\n")
        if at < 0:
            return None
        response: Response = json.loads(self._buffer[:at])
        del self._buffer[: at + 1]
        if not response.get("ok"):
            raise to_swarm_error(response)
        return response

    def take_socket(self) -> socket.socket:
        """Return the socket passed with the last response; the caller owns it."""
        if not self._fds:
            raise SwarmError(Code.INTERNAL, "the supervisor's response is missing its socket")
        return socket.socket(fileno=self._fds.popleft())

    def close(self) -> None:
        """Close received descriptors that were never taken."""
        while self._fds:
            os.close(self._fds.popleft())


def _binding_fields(transport: str, address: str, port: int) -> Response:
    return {"transport": transport, "address": address, "port": port}


def _scm_rights(sock: socket.socket | None) -> list[tuple[int, int, array.array[int]]]:
    return [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [sock.fileno()]))] if sock else []


def _unreachable_error(path: Path, error: OSError | None) -> SwarmError:
    reason = "the connection was closed" if error is None else (error.strerror or str(error) or "timed out").lower()
    return SwarmError(Code.UNAVAILABLE, f"cannot talk to the supervisor at {path}: {reason}; is swarmpyd running?")


class SupervisorClient:
    """Blocking client; one call at a time. Use it as a context manager or `close` it."""

    def __init__(self, path: Path, *, timeout_s: float = 5.0) -> None:
        self._path = path
        self._protocol = ClientProtocol()
        self._sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._sock.settimeout(timeout_s)
        try:
            self._sock.connect(str(path))
        except OSError as error:
            self._sock.close()
            raise _unreachable_error(path, error) from error

    def call(self, op: str, *, given: socket.socket | None = None, **fields: object) -> Response:
        """Send one request, optionally with a copy of the socket `given`, and return the response."""
        try:
            line = self._protocol.encode_request(op, fields)
            sent = self._sock.sendmsg([line], _scm_rights(given))
            if sent < len(line):  # avoid an empty send: the supervisor may already have replied and exited
                self._sock.sendall(line[sent:])
            while (response := self._protocol.next_response()) is None:
                chunk, controls, _, _ = self._sock.recvmsg(_CHUNK_BYTES, _CONTROL_BYTES, socket.MSG_CMSG_CLOEXEC)
                if not chunk:
                    raise _unreachable_error(self._path, None)
                self._protocol.receive(chunk, controls)
        except OSError as error:
            # Close the connection, or a late response would be mistaken for the response to the next call.
            self.close()
            raise _unreachable_error(self._path, error) from error
        return response

    def status(self) -> Response:
        """Return the processes, `node.json` and the boot id."""
        return self.call("status")

    def bind(self, transport: str, address: str, port: int) -> socket.socket:
        """Return the node's socket for this address, bound and (for TCP) listening; the caller owns this copy."""
        self.call("bind", **_binding_fields(transport, address, port))
        return self._protocol.take_socket()

    def api_socket(self, number: int) -> tuple[socket.socket, Response]:
        """Return a copy of an Engine API socket and its settings: `path`, `profile`, `label`, `folder`.

        Raises:
            SwarmError: NOT_FOUND, there is no socket with that number.
        """
        response = self.call("api_socket", number=number)
        return self._protocol.take_socket(), response

    def unbind(self, transport: str, address: str, port: int) -> None:
        """Ask the supervisor to close its copy of a bound socket."""
        self.call("unbind", **_binding_fields(transport, address, port))

    def return_socket(self, transport: str, address: str, port: int, sock: socket.socket) -> None:
        """Send a copy of a bound socket back to a restarted supervisor; the caller keeps `sock`."""
        self.call("give", given=sock, **_binding_fields(transport, address, port))

    def restart(self, process: str) -> None:
        """Restart one of taskhost, dataplane, worker, manager, containerd, haproxy."""
        self.call("restart", process=process)

    def shutdown(self, *, tasks: bool) -> None:
        """Stop the node; returns as soon as the shutdown has started."""
        self.call("shutdown", tasks=tasks)

    def close(self) -> None:
        self._sock.close()
        self._protocol.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class AsyncSupervisorClient:
    """Client for asyncio and uvloop. Calls are serialized, and each times out after `timeout_s` seconds.

    It connects on the first call and reconnects after a failure, because the supervisor may restart.
    """

    def __init__(self, path: Path, *, timeout_s: float = 5.0) -> None:
        self._path = path
        self._timeout_s = timeout_s
        self._lock = asyncio.Lock()
        self._sock: socket.socket | None = None
        self._protocol = ClientProtocol()

    async def call(self, op: str, *, given: socket.socket | None = None, **fields: object) -> Response:
        """Send one request, optionally with a copy of the socket `given`, and return the response."""
        async with self._lock:
            return await self._call(op, given, fields)

    async def bind(self, transport: str, address: str, port: int) -> socket.socket:
        """Return the node's non-blocking socket for this address, bound and (for TCP) listening; the caller owns it."""
        return await self._call_for_socket("bind", **_binding_fields(transport, address, port))

    async def unbind(self, transport: str, address: str, port: int) -> None:
        """Ask the supervisor to close its copy of a bound socket."""
        await self.call("unbind", **_binding_fields(transport, address, port))

    async def return_socket(self, transport: str, address: str, port: int, sock: socket.socket) -> None:
        """Send a copy of a bound socket back to a restarted supervisor; the caller keeps `sock`."""
        await self.call("give", given=sock, **_binding_fields(transport, address, port))

    async def store_socket(self, name: str, sock: socket.socket) -> None:
        """Store a copy of any socket in the supervisor under `name`; the caller keeps `sock`."""
        await self.call("keep", given=sock, name=name)

    async def fetch_socket(self, name: str) -> socket.socket:
        """Return a non-blocking copy of the socket stored under `name`. Raises NOT_FOUND if there is none."""
        return await self._call_for_socket("kept", name=name)

    async def retain_sockets(self, names: Iterable[str]) -> None:
        """Ask the supervisor to close all stored sockets except those in `names`."""
        await self.call("keep_only", names=[*names])

    async def status(self) -> Response:
        """Return the processes, `node.json` and the boot id."""
        return await self.call("status")

    async def wait_for_exit(self, pid: int) -> None:
        """Wait until the supervisor process `pid` has exited. This may return early, but never late.

        The wait uses a separate connection, so that other calls can proceed.
        """
        client = AsyncSupervisorClient(self._path, timeout_s=self._timeout_s)
        with contextlib.closing(client), contextlib.suppress(SwarmError):
            if (await client.status())["pid"] == pid and client._sock is not None:
                await wait_ready(client._sock, write=False)  # the supervisor sends nothing more, so this is the EOF

    def close(self) -> None:
        if self._sock:
            self._sock.close()
            self._sock = None
        self._protocol.close()
        self._protocol = ClientProtocol()

    async def _call_for_socket(self, op: str, **fields: object) -> socket.socket:
        async with self._lock:
            await self._call(op, None, fields)
            sock = self._protocol.take_socket()
            sock.setblocking(False)
            return sock

    async def _call(self, op: str, given: socket.socket | None, fields: Response) -> Response:
        is_in_sync = False
        try:
            async with asyncio.timeout(self._timeout_s):
                if self._sock is None:
                    self._sock = connect_nonblocking(self._path)
                await self._send(self._sock, self._protocol.encode_request(op, fields), given)
                response = await self._receive(self._sock)
            is_in_sync = True
        except SwarmError as error:
            is_in_sync = error.code is not Code.UNAVAILABLE
            raise
        except OSError as error:
            raise _unreachable_error(self._path, error) from error
        finally:
            # Close the connection after a timeout or cancellation. Otherwise, a late response would be mistaken for the
            # response to the next call.
            if not is_in_sync:
                self.close()
        return response

    async def _send(self, sock: socket.socket, line: bytes, given: socket.socket | None) -> None:
        rights = _scm_rights(given)
        while line:
            try:
                line = line[sock.sendmsg([line], rights) :]
                rights = []
            except BlockingIOError:
                await wait_ready(sock, write=True)

    async def _receive(self, sock: socket.socket) -> Response:
        while (response := self._protocol.next_response()) is None:
            try:
                chunk, controls, _, _ = sock.recvmsg(_CHUNK_BYTES, _CONTROL_BYTES, socket.MSG_CMSG_CLOEXEC)
            except BlockingIOError:
                await wait_ready(sock, write=False)
                continue
            if not chunk:
                raise _unreachable_error(self._path, None)
            self._protocol.receive(chunk, controls)
        return response


def connect_nonblocking(path: Path) -> socket.socket:
    """Connect to a UNIX socket without blocking and return the non-blocking connection.

    Raises:
        OSError: nothing listens there, or the backlog is full.
    """
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    sock.setblocking(False)
    try:
        sock.connect(str(path))
    except BaseException:
        sock.close()
        raise
    return sock


async def wait_ready(sock: socket.socket, *, write: bool) -> None:
    """Wait until `sock` is readable, or writable if `write` is set.

    Callers need this to use `recvmsg`, for which asyncio has no async version.
    """
    loop = asyncio.get_running_loop()
    ready: asyncio.Future[None] = loop.create_future()

    def wake() -> None:
        with contextlib.suppress(asyncio.InvalidStateError):
            ready.set_result(None)

    add, remove = (loop.add_writer, loop.remove_writer) if write else (loop.add_reader, loop.remove_reader)
    add(sock.fileno(), wake)
    try:
        await ready
    finally:
        remove(sock.fileno())
