"""The worker's asyncio client for the task host. Its methods raise `SwarmError`.

It needs no background task, because responses and exits are handled as they arrive. When the connection is lost,
pending calls fail with UNAVAILABLE and `closed` is set. After reconnecting and subscribing, missed exits are resent.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Self

from swarmpy.daemon.client import connect_nonblocking, to_swarm_error
from swarmpy.errors import Code, SwarmError

SOCKET = "taskhost.sock"
_EXEC_MARGIN_S = 5.0  # added to the probe's own timeout


def socket_path(state_dir: Path | str) -> Path:
    """Return the path of the task host's socket in a state directory."""
    return Path(state_dir) / "run" / SOCKET


@dataclass(frozen=True, slots=True, kw_only=True)
class StartRequest:
    """A request to start a task's process.

    `stdout` and `stderr` are FIFO paths. `ulimits` maps a name such as "nofile" to (soft, hard), with -1 for unlimited.
    With `netns`, the path of a network namespace, the process runs in it and gets the bind mounts in `binds` (target to
    source).
    """

    id: str
    argv: Sequence[str]
    stdout: str
    stderr: str
    env: Mapping[str, str] = field(default_factory=dict)
    cwd: str = "/"
    uid: int | None = None
    gid: int | None = None
    groups: Sequence[int] = ()
    ulimits: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    cgroup_procs: Sequence[str] = ()
    oom_score_adj: int | None = None
    umask: int = 0o022
    netns: str | None = None
    binds: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecRequest:
    """A request to run a probe. Its process group is killed after `timeout_s`; `max_output` bytes are kept."""

    argv: Sequence[str]
    timeout_s: float
    env: Mapping[str, str] = field(default_factory=dict)
    cwd: str = "/"
    uid: int | None = None
    gid: int | None = None
    groups: Sequence[int] = ()
    cgroup_procs: Sequence[str] = ()
    max_output: int = 4096
    netns: str | None = None
    binds: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class StartResponse:
    """Identifies a started task's main process. `start_time` is in clock ticks since boot."""

    pid: int
    start_time: int


@dataclass(frozen=True, slots=True)
class TaskExit:
    """A task's exit.

    `status` is a wait status (see `os.waitstatus_to_exitcode`), or None if `lost` is set. `at_s` is wall time.
    """

    id: str
    pid: int
    status: int | None
    lost: bool
    at_s: float


@dataclass(frozen=True, slots=True)
class TaskInfo:
    """One task in the `list` response. `exit` is None while it runs, and `started_at_s` is wall time."""

    id: str
    pid: int
    start_time: int
    started_at_s: float
    exit: TaskExit | None


@dataclass(frozen=True, slots=True)
class ExecResult:
    """The result of a probe. `exit_code` is `-n` if it was killed by signal n."""

    exit_code: int
    timed_out: bool
    output: str


class TaskHostClient(asyncio.Protocol):
    """A connection to the task host, the parent process of the tasks. It supports concurrent calls.

    After `subscribe`, `on_exit` is called for each exit, in order.
    """

    def __init__(self, on_exit: Callable[[TaskExit], None], *, timeout_s: float) -> None:
        self._on_exit = on_exit
        self._timeout_s = timeout_s
        self._transport: asyncio.Transport | None = None
        self._buffer = bytearray()
        self._seq = 0
        self._pending: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self.closed: asyncio.Event = asyncio.Event()

    @classmethod
    async def connect(cls, path: Path, on_exit: Callable[[TaskExit], None], *, timeout_s: float = 10.0) -> Self:
        """Connect to the task host. `timeout_s` applies to connecting and to each later call."""
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(timeout_s):
                _, client = await loop.create_unix_connection(
                    lambda: cls(on_exit, timeout_s=timeout_s), sock=connect_nonblocking(path)
                )
        except OSError as error:
            raise SwarmError(Code.UNAVAILABLE, f"cannot reach the task host at {path}: {error}") from error
        return client

    async def start(self, request: StartRequest) -> StartResponse:
        """Start a task.

        Raises:
            SwarmError: NOT_FOUND, PERMISSION_DENIED or FAILED_PRECONDITION if it could not be started, which leaves
                nothing behind; ALREADY_EXISTS if the ID is in use. After UNAVAILABLE it may be running; check with
                `tasks`.
        """
        response = await self._call(_operation_name("start", request), asdict(request))
        return StartResponse(response["pid"], response["start_time"])

    async def signal(self, task_id: str, signum: int) -> bool:
        """Signal a task's process group; return whether there was anything to signal."""
        return bool((await self._call("signal", {"id": task_id, "signal": int(signum)}))["delivered"])

    async def tasks(self) -> list[TaskInfo]:
        """Return the running tasks, and exited ones for which `forget` has not been called."""
        return [_parse_task_info(task) for task in (await self._call("list", {}))["tasks"]]

    async def hold(self, task_id: str) -> None:
        """Keep a container's output FIFOs open until `forget`, so that buffered output is not lost."""
        await self._call("hold", {"id": task_id})

    async def holds_run_fifos(self) -> bool:
        """Return whether the task host holds FIFOs under `run/`. One from before 0.9.0 rejects the request."""
        try:
            await self._call("holds_run_fifos", {})
        except SwarmError as error:
            if error.code is not Code.INVALID_ARGUMENT:
                raise
            return False
        return True

    async def forget(self, task_id: str) -> None:
        """Drop an exited task, once its status has been stored and its output read."""
        await self._call("forget", {"id": task_id})

    async def subscribe(self) -> None:
        """Subscribe to exits, starting with past exits for which `forget` has not been called."""
        await self._call("subscribe", {})

    async def exec(self, request: ExecRequest) -> ExecResult:
        """Run a probe and wait for its result. Cancelling the call does not stop the probe."""
        response = await self._call(
            _operation_name("exec", request), asdict(request), extra_s=request.timeout_s + _EXEC_MARGIN_S
        )
        return ExecResult(response["exit_code"], response["timed_out"], response["output"])

    async def shutdown(self, *, grace_s: float = 10.0) -> None:
        """Stop all tasks with SIGTERM, then SIGKILL after `grace_s`, and make the task host exit."""
        await self._call("shutdown", {"grace_s": grace_s})

    async def close(self) -> None:
        """Close the connection. Tasks keep running."""
        if self._transport:
            self._transport.close()
        await self.closed.wait()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        *lines, rest = self._buffer.split(b"\n")
        self._buffer = rest
        for line in lines:
            self._handle_message(json.loads(line))

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        for future in self._pending.values():
            if not future.done():
                future.set_exception(_connection_closed_error())
        self._pending.clear()
        self.closed.set()

    def _handle_message(self, message: dict[str, Any]) -> None:
        if message.get("push") == "exit":
            self._on_exit(_parse_exit(message))
            return
        future = self._pending.pop(message.get("seq", 0), None)
        if future is None or future.done():
            return  # the call timed out or was cancelled
        if message.get("ok"):
            future.set_result(message)
        else:
            future.set_exception(to_swarm_error(message))

    async def _call(self, op: str, fields: Mapping[str, object], *, extra_s: float = 0.0) -> dict[str, Any]:
        if self._transport is None:
            raise _connection_closed_error()
        self._seq += 1
        seq = self._seq
        future: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()
        self._pending[seq] = future
        self._transport.write(json.dumps({**fields, "op": op, "seq": seq}).encode() + b"\n")
        try:
            async with asyncio.timeout(self._timeout_s + extra_s):
                return await future
        except TimeoutError as error:
            message = f"the task host did not respond to {op!r} within {self._timeout_s + extra_s:g} s"
            raise SwarmError(Code.UNAVAILABLE, message) from error
        finally:
            self._pending.pop(seq, None)


def _connection_closed_error() -> SwarmError:
    return SwarmError(Code.UNAVAILABLE, "the connection to the task host is closed; it may be restarting, try again")


def _operation_name(name: str, request: StartRequest | ExecRequest) -> str:
    """Return the protocol's operation name for a request.

    A request with `netns` has a different name, so that an older task host rejects it instead of ignoring `netns`.
    """
    return f"{name}-in" if request.netns is not None else name


def _parse_exit(message: Mapping[str, Any]) -> TaskExit:
    return TaskExit(message["id"], message["pid"], message["status"], message["lost"], message["at"])


def _parse_task_info(task: Mapping[str, Any]) -> TaskInfo:
    ended = _parse_exit(task) if task["state"] == "exited" else None
    return TaskInfo(task["id"], task["pid"], task["start_time"], task["started_at"], ended)
