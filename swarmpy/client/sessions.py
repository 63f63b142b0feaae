"""Attach and exec sessions, which stream a container process's input and output."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import grpc

from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.client.lent_pipes import MAX_REMAINING_BYTES, StdioPipes
from swarmpy.errors import Code, SwarmError
from swarmpy.model.base import Model
from swarmpy.reasons import Reason


class Ready(Model, frozen=True):
    """The event that the session is attached and captures all further output. `tty` is true if there is a terminal.

    `pid` is the host PID of an exec'd command, and 0 for the container's main process.
    """

    tty: bool = False
    pid: int = 0


class Output(Model, frozen=True):
    data: bytes
    stderr: bool = False


class Ended(Model, frozen=True):
    """A session's last event. `exit_code` is None after a detach; `error` and `reason` explain a failure to start."""

    exit_code: int | None = None
    error: str = ""
    reason: Reason = Reason.NONE


SessionEvent = Ready | Output | Ended


class ContainerSession:
    """An attach or exec session, used with `async with`. Anything sent after it has ended is dropped."""

    def __init__(self, method: Callable[[], Any], first: pb.StreamRequest) -> None:
        self._call = method()
        self._first = first
        self._write_lock = asyncio.Lock()
        self._stdin_sent = 0
        self._stdin_limit = math.inf
        self._stdin_limit_raised = asyncio.Event()
        self._pipes: StdioPipes | None = None

    async def __aenter__(self) -> Self:
        await self._send(self._first)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._pipes is not None:
            self._pipes.close()
        self._call.cancel()

    async def events(self) -> AsyncGenerator[SessionEvent]:
        """Yield the session's events, ending with `Ended`.

        Raises:
            SwarmError: the request was rejected or the connection was lost.
        """
        is_ready = False
        try:
            while (response := await self._read_response()) is not grpc.aio.EOF:
                is_ready = True
                if response.pipes:
                    self._pipes = StdioPipes.open(Path(response.pipes), stdin=self._first.exec.stdin)
                    await self._send(pb.StreamRequest(has_pipes=self._pipes is not None))
                yield _to_event(response)
                if response.WhichOneof("response") == "end":
                    return
                if self._pipes is not None:
                    async with aclosing(self._events_from_pipes(self._pipes)) as events:
                        async for event in events:
                            yield event
                    return
        except (grpc.RpcError, asyncio.CancelledError) as error:
            if isinstance(error, grpc.RpcError):
                from swarmpy.rpc.status import to_error  # only needed after an error

                translated = to_error(error)
                raise (self._lost_error(translated) if is_ready else translated) from error
            raise
        finally:
            self._set_stdin_limit(math.inf)

    async def _read_response(self) -> Any:
        """Return the next response, consuming the flow control messages for stdin."""
        while (response := await self._call.read()) is not grpc.aio.EOF and response.WhichOneof("response") == "room":
            self._set_stdin_limit(response.room)
        return response

    async def _events_from_pipes(self, pipes: StdioPipes) -> AsyncGenerator[SessionEvent]:
        """Yield output from the command's pipes, then its exit event. After the exit, the pipes are drained first."""
        last = asyncio.ensure_future(self._read_response())
        # The caller may be blocked on its output when the worker dies, and would keep the command waiting for input.
        last.add_done_callback(lambda _: pipes.close_input())
        try:
            left_bytes = MAX_REMAINING_BYTES
            while left_bytes > 0:
                has_exited = last.done()
                if (chunk := pipes.read()) is not None:
                    data, is_error = chunk
                    left_bytes -= len(data) if has_exited else 0
                    yield Output(data=data, stderr=is_error)
                elif has_exited:
                    break
                else:
                    await pipes.wait(last)
            if (response := last.result()) is not grpc.aio.EOF:
                yield _to_event(response)
        finally:
            last.cancel()

    def _set_stdin_limit(self, limit: float) -> None:
        self._stdin_limit = limit
        self._stdin_limit_raised.set()

    async def send_input(self, data: bytes) -> None:
        """Send input, waiting until the process accepts more. Other messages, such as signals, are not blocked.

        Args:
            data: at least one byte.
        """
        if self._pipes is not None:
            await self._pipes.write(data)
            return
        while self._stdin_sent >= self._stdin_limit:
            self._stdin_limit_raised.clear()
            await self._stdin_limit_raised.wait()
        self._stdin_sent += 1
        await self._send(pb.StreamRequest(stdin=data))

    async def close_input(self) -> None:
        if self._pipes is not None:
            self._pipes.close_input()
        await self._send(pb.StreamRequest(stdin_closed=True))

    async def resize(self, width: int, height: int) -> None:
        await self._send(pb.StreamRequest(size=pb.WindowSize(width=width, height=height)))

    async def signal(self, name: str) -> None:
        await self._send(pb.StreamRequest(signal=name))

    async def detach(self) -> None:
        """Detach and leave the process running."""
        await self._send(pb.StreamRequest(detach=True))

    async def _send(self, request: pb.StreamRequest) -> None:
        async with self._write_lock:
            try:
                await self._call.write(request)
            except (grpc.RpcError, asyncio.InvalidStateError):
                return  # the session has ended, which `events` reports

    def _lost_error(self, cause: SwarmError) -> SwarmError:
        """Return the error for a connection that broke after the session had started."""
        if cause.code is not Code.UNAVAILABLE:
            return cause
        if not cause.retryable:  # from a tunnel, which names the node and the cause
            return cause
        return SwarmError(
            Code.UNAVAILABLE,
            "the node's worker exited and is restarting: this session has ended, but the container's processes keep "
            "running",
        )


def _to_event(response: pb.StreamResponse) -> SessionEvent:
    match response.WhichOneof("response"):
        case "ready":
            return Ready(tty=response.ready, pid=response.pid)
        case "stdout":
            return Output(data=response.stdout)
        case "stderr":
            return Output(data=response.stderr, stderr=True)
    end = response.end
    return Ended(
        exit_code=end.exit_code if end.HasField("exit_code") else None, error=end.error, reason=Reason.parse(end.reason)
    )
