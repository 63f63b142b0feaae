"""Interactive attach and exec sessions: input, output, resizing, signals and exit status."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final, Protocol

import structlog

from swarmpy.errors import SwarmError, invalid, precondition
from swarmpy.model.spec.container import ContainerConfig, ContainerStatus
from swarmpy.reasons import Reason
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.tap import AttachOutputBuffer
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.lifecycle import EXIT_NOT_STARTED, start_error_exit_code
from swarmpy.worker.standalone.pipes import StdinWriter

EXIT_DAEMON_ERROR = 125
MAX_STDIN_CHUNKS: Final = 16
"""Maximum number of input chunks buffered before the process reads them."""

_log = structlog.get_logger()


async def _no_ack() -> None:
    """Default `taken` callback, for input without flow control."""


@dataclass(frozen=True, slots=True)
class StdinChunk:
    """A chunk of stdin; empty `data` means EOF. `taken` is called once the chunk has been forwarded."""

    data: bytes
    taken: Callable[[], Awaitable[None]] = _no_ack


@dataclass(frozen=True, slots=True)
class ResizeEvent:
    width: int
    height: int


@dataclass(frozen=True, slots=True)
class SignalEvent:
    name: str


@dataclass(frozen=True, slots=True)
class DetachEvent:
    """The client detached; the process keeps running."""


@dataclass(frozen=True, slots=True)
class ExecFifoOpenReport:
    """The client's report of whether it opened the exec's FIFOs to read them directly."""

    has_pipes: bool


SessionEvent = StdinChunk | ResizeEvent | SignalEvent | DetachEvent | ExecFifoOpenReport


@dataclass(frozen=True, slots=True)
class AttachSessionResult:
    """The result of a session. `exit_code` is None if the client detached."""

    exit_code: int | None = None
    error: str = ""
    reason: Reason = Reason.NONE


@dataclass(frozen=True, slots=True)
class AttachParams:
    """Parameters of an attach. With `awaits`, attach to a stopped container and wait until a client starts it."""

    ref: str
    start: bool = False
    awaits: bool = False
    stdin: bool = False
    stdout: bool = False
    stderr: bool = False
    size: tuple[int, int] | None = None


class AttachableProcess(Protocol):
    """The target of a session: a container's main process or an exec process."""

    async def resize(self, width: int, height: int) -> None: ...
    async def signal(self, number_or_name: str) -> None: ...
    async def close_stdin(self) -> None: ...


SendOutput = Callable[[Stream, bytes], Awaitable[None]]


class AttachSession:
    """Connects a client to a process. `serve` forwards output until EOF or detach, and returns True on detach."""

    def __init__(
        self, process: AttachableProcess, stdin: StdinWriter | None, events: AsyncIterator[SessionEvent]
    ) -> None:
        self._process = process
        self._stdin = stdin
        self._events = events
        self._stdin_queue: asyncio.Queue[StdinChunk | DetachEvent] = asyncio.Queue(MAX_STDIN_CHUNKS)
        self._detached = False

    async def serve(self, tap: AttachOutputBuffer, send: SendOutput) -> bool:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._dispatch_events()), group.create_task(self._forward_stdin(tap))]
            while chunks := await tap.read():
                if self._detached:
                    break
                for stream, data in chunks:
                    await send(stream, data)
            for task in tasks:
                task.cancel()
        return self._detached

    async def _dispatch_events(self) -> None:
        """Dispatch client events. Signals and resizes bypass the input queue."""
        async for event in self._events:
            match event:
                case ResizeEvent(width=width, height=height):
                    await _ignore_errors(self._process.resize(width, height))
                case SignalEvent(name=name):
                    await _ignore_errors(self._process.signal(name))
                case StdinChunk() | DetachEvent():
                    await self._stdin_queue.put(event)

    async def _forward_stdin(self, tap: AttachOutputBuffer) -> None:
        """Forward queued input as fast as the process reads it, until the client detaches."""
        while isinstance(event := await self._stdin_queue.get(), StdinChunk):
            if self._stdin is not None and event.data:
                await self._stdin.write(event.data)
            elif self._stdin is not None:
                self._stdin.close()
                await _ignore_errors(self._process.close_stdin())
            await event.taken()
        self._detached = True
        tap.end()


class ContainerMainProcess:
    """The `AttachableProcess` implementation for a container's main process."""

    def __init__(self, api: ContainerApi, container_id: str, config: ContainerConfig) -> None:
        self._api = api
        self._id = container_id
        self._stdin_once = config.stdin_once and not config.task.container.tty

    async def resize(self, width: int, height: int) -> None:
        await self._api.containers.client.tasks.resize(self._id, width, height)
        self._api.manager.event_feed.publish_action(
            self._api.get(self._id), "resize", height=str(height), width=str(width)
        )

    async def signal(self, number_or_name: str) -> None:
        await self._api.kill(self._id, number_or_name)

    async def close_stdin(self) -> None:
        """Close the process's stdin, unless other clients may attach to it later."""
        if self._stdin_once:
            await self._api.containers.client.tasks.close_stdin(self._id)


async def attach(
    api: ContainerApi,
    params: AttachParams,
    events: AsyncIterator[SessionEvent],
    on_attached: Callable[[bool], Awaitable[None]],
    send: SendOutput,
) -> AttachSessionResult:
    """Attach to a container, optionally starting it, and return the result after it exits and any auto-removal.

    Args:
        on_attached: called once the output is being captured, with whether the container has a TTY.

    Raises:
        SwarmError: NOT_FOUND; FAILED_PRECONDITION if it is neither running nor to be started, or is being removed.
    """
    if params.start:  # wait for the previous run's cleanup, which would end the output stream that is opened below
        await api.manager.wait_until_startable(api.get_standalone(params.ref, "start").id)
    container = api.get(params.ref)
    config = container.config
    wanted = {s for s, want in ((Stream.STDOUT, params.stdout), (Stream.STDERR, params.stderr)) if want}
    needs_running = not params.start and not params.awaits
    if needs_running and container.state.status is ContainerStatus.PAUSED:
        raise precondition("You cannot attach to a paused container, unpause it first")
    if needs_running and container.state.status is not ContainerStatus.RUNNING:
        raise precondition("You cannot attach to a stopped container, start it first")
    if params.stdin and not config.open_stdin and not params.start:
        params = replace(params, stdin=False)
    stdin = StdinWriter(api.files(container.id).stdin_fifo()) if params.stdin and config.open_stdin else None
    main_process = ContainerMainProcess(api, container.id, config)

    async def forward(stream: Stream, data: bytes) -> None:
        if stream in wanted:
            await send(stream, data)

    next_run = params.start or (params.awaits and not container.state.pid)
    ended = asyncio.ensure_future(_wait_for_result(api, container.id, starts=next_run))
    try:
        with api.logs.tap(container.id) as tap:
            if wanted or stdin is not None:
                api.manager.event_feed.publish_action(container, "attach")
            await on_attached(config.task.container.tty)
            await _resize_and_start(api, params, main_process)
            if params.start and not wanted and stdin is None:
                return AttachSessionResult()
            detached = await AttachSession(main_process, stdin, events).serve(tap, forward)
        if detached:
            if wanted or stdin is not None:
                api.manager.event_feed.publish_action(container, "detach")
            return AttachSessionResult()
        end = await ended if not container.service_id else _service_container_result(api, params)
    except NotStartedError as error:
        end = AttachSessionResult(error.exit_code, str(error), error.reason)
    finally:
        ended.cancel()
        if stdin is not None:
            stdin.close()
            await _ignore_errors(main_process.close_stdin())
    await _wait_for_removal(api, container.id)
    return end


async def _wait_for_removal(api: ContainerApi, container_id: str) -> None:
    """Wait for a container's pending removal, so that the client can reuse its name and ports right away."""
    records = api.manager.records
    await api.manager.wait_until(
        container_id, lambda: container_id not in records or not records[container_id].is_removal_pending
    )


class NotStartedError(Exception):
    """A container failed to start. `exit_code` is the exit code to report for the failure."""

    def __init__(self, error: SwarmError) -> None:
        super().__init__(error.message)
        self.reason = error.reason
        code = start_error_exit_code(error.reason)
        self.exit_code = EXIT_DAEMON_ERROR if code == EXIT_NOT_STARTED else code


async def _resize_and_start(api: ContainerApi, params: AttachParams, main_process: ContainerMainProcess) -> None:
    """Set the terminal size and, if requested, start the container."""
    container = api.get(params.ref)
    size = params.size if container.config.task.container.tty else None
    if not params.start:
        if size is not None:
            await main_process.resize(*size)
        return
    if size is not None:
        api.containers.executor.window_sizes[container.id] = size
    try:
        await api.start(container.id)
    except SwarmError as error:
        raise NotStartedError(error) from error


async def _wait_for_result(api: ContainerApi, container_id: str, *, starts: bool) -> AttachSessionResult:
    """Wait until a standalone container exits, and return the result.

    If `starts` is set and the container is not already starting or running, wait for the end of its next run.
    """
    record = api.manager.records.get(container_id)
    if record is None:
        return AttachSessionResult()
    is_next_run = starts and not api.manager.is_active(container_id)
    code, _ = await api.manager.wait_for_exit(container_id, record.run + 1 if is_next_run else record.run)
    return AttachSessionResult(code)


def _service_container_result(api: ContainerApi, params: AttachParams) -> AttachSessionResult:
    return AttachSessionResult(api.get(params.ref).state.exit_code or 0)


async def _ignore_errors(work: Awaitable[None]) -> None:
    """Await `work`, ignoring a `SwarmError`. The process may have exited, which is reported separately."""
    try:
        await work
    except SwarmError as error:
        _log.debug("session_event_failed", error=error.message)


def parse_terminal_size(width: int, height: int) -> tuple[int, int] | None:
    """Validate a terminal size and return it, or None if it is unknown (zero).

    Raises:
        SwarmError: INVALID_ARGUMENT if it is too large.
    """
    if max(width, height) > 0xFFFF:
        raise invalid(f"invalid terminal size: {width} columns by {height} rows")
    return (width, height) if width and height else None
