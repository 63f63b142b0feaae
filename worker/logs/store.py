"""Log collection for all tasks on a node. Their FIFOs are read on the event loop, in bounded chunks."""

from __future__ import annotations

import asyncio
import os
import random
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, wait
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.subprocess_jobs import ForkServerClient
from swarmpy.worker.logs.archive import LogArchive
from swarmpy.worker.logs.buffer import LogBuffer, LogWriteThread
from swarmpy.worker.logs.error_line import MAX_LINE_BYTES, MAX_LINES, choose_error_line
from swarmpy.worker.logs.fifos import fifo_directory, run_directory
from swarmpy.worker.logs.file import LogFile, LogOptions, log_options
from swarmpy.worker.logs.format import LineSplitter, Stream
from swarmpy.worker.logs.reader import LogReadExecutor
from swarmpy.worker.logs.requests import RequestLogStore
from swarmpy.worker.logs.sending.drivers import FORWARDING_DRIVERS, LogDrivers
from swarmpy.worker.logs.sending.sender import LogSender
from swarmpy.worker.logs.sending.source import LogSource
from swarmpy.worker.logs.stored_file import list_oldest_first
from swarmpy.worker.logs.tap import AttachOutputBuffer

# The size of one read from a task's FIFO. It is small enough that an event loop iteration with 500 busy tasks takes
# about 20 ms (16 MiB), and large enough that a single task can log 300 MB/s.
READ_BYTES: Final = 32 * 1024
MAX_FIFO_BYTES: Final = 1024 * 1024
FINISH_TIMEOUT_S: Final = 5.0
CLOSE_TIMEOUT_S: Final = 2.0
_FIFO: Final = {Stream.STDOUT: "stdout", Stream.STDERR: "stderr"}
_log = structlog.get_logger()


class TaskLog:
    """Copies a live task's stdout and stderr FIFOs into one log file.

    The FIFOs are also opened for writing, so they never reach EOF as writers come and go. The log ends when the task
    exits.
    """

    def __init__(
        self,
        directory: Path,
        options: LogOptions,
        clock: Clock,
        thread: LogWriteThread,
        sender: LogSender | None,
        taps: Sequence[AttachOutputBuffer],
        is_confined: Callable[[], bool],
    ) -> None:
        """
        Args:
            sender: the log driver's sender, which gets a copy of each line.
            taps: attached readers that get the raw output live. The list may change at any time.
            is_confined: returns whether the task runs in a drill, whose lines must not reach production's receivers.
        """
        self._directory = fifo_directory(directory)
        self._taps = taps
        self._paused = False
        self._ignores_backpressure = False
        self.buffer = LogBuffer(LogFile(directory / "logs", options), thread, clock, self.resume)
        self._last_error_lines: deque[bytes] = deque(maxlen=MAX_LINES)
        self._sender, self._is_confined = sender, is_confined
        self.closed = False
        self._splitters = {stream: LineSplitter() for stream in Stream}
        self._descriptors: dict[Stream, int] = {}
        self.read_bytes = 0

    def fifo(self, stream: Stream) -> Path:
        return self._directory / _FIFO[stream]

    def open(self, loop: asyncio.AbstractEventLoop) -> None:
        """Create any missing FIFOs and start reading them."""
        _create_fifos(self._directory, None)
        for stream in Stream:
            descriptor = os.open(self.fifo(stream), os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
            self._descriptors[stream] = descriptor
            loop.add_reader(descriptor, self._read, stream)

    def resume(self) -> None:
        """Resume reading the task's output, unless the file, an attached client or the log driver is behind."""
        if self._paused and not self._must_wait():
            self._paused = False
            for stream, descriptor in self._descriptors.items():
                asyncio.get_running_loop().add_reader(descriptor, self._read, stream)

    def disable_backpressure(self) -> None:
        """Turn off backpressure after the task has exited. The remaining output is bounded by the pipe buffers."""
        self._ignores_backpressure = True
        self.resume()

    def enable_backpressure(self) -> None:
        self._ignores_backpressure = False

    def _must_wait(self) -> bool:
        is_full = any(tap.is_full for tap in self._taps) or (self._sender is not None and self._sender.is_full)
        return (is_full or self.buffer.must_wait) and not self._ignores_backpressure

    def _pause(self) -> None:
        self._paused = True
        for descriptor in self._descriptors.values():
            asyncio.get_running_loop().remove_reader(descriptor)

    def last_error_line(self) -> str:
        """Drain stderr and return the last line that describes an error, for the task's exit error message."""
        if Stream.STDERR in self._descriptors:
            self._drain(Stream.STDERR)
        partial_line = self._splitters[Stream.STDERR].buffered
        return choose_error_line([*self._last_error_lines, partial_line]).decode("utf-8", "replace").strip()

    def drain(self) -> None:
        """Read the rest of an exited task's output."""
        for stream in list(self._descriptors):
            self._drain(stream)

    def stop_reading(self) -> None:
        """Close the FIFOs and the log driver. Unread data stays in the FIFOs for the next worker."""
        for descriptor in self._descriptors.values():
            asyncio.get_running_loop().remove_reader(descriptor)
            os.close(descriptor)
        self._descriptors.clear()
        for stream, splitter in self._splitters.items():  # the next worker reads the rest of a partial line
            self._write(stream, splitter.flush())
        if self._sender is not None:
            self._sender.close()
            self._sender = None

    def mark_closed(self) -> None:
        """Notify the followers that the file is complete."""
        self.closed = True
        self.buffer.notify()

    def remove_fifos(self) -> None:
        try:
            for stream in Stream:
                self.fifo(stream).unlink(missing_ok=True)
        except OSError as error:  # on a read-only disk, the task must still release its ports and networks
            _log.warning("log_fifo_cleanup_failed", task=self._directory.name, error=str(error))

    def _drain(self, stream: Stream) -> None:
        """Drain a FIFO, up to its maximum capacity: a process that outlived the task could keep writing forever."""
        for _ in range(MAX_FIFO_BYTES // READ_BYTES):
            if not self._read(stream):
                return

    def _read(self, stream: Stream) -> bool:
        """Read one chunk. Return False if no data was available."""
        try:
            data = os.read(self._descriptors[stream], READ_BYTES)
        except BlockingIOError:
            return False
        self.read_bytes += len(data)
        self._write(stream, self._splitters[stream].feed(data))
        for tap in self._taps:
            tap.feed(stream, data)
        if not self._paused and self._must_wait():
            self._pause()
        return bool(data)

    def _write(self, stream: Stream, pieces: Sequence[bytes]) -> None:
        if stream is Stream.STDERR:
            last = islice((piece for piece in reversed(pieces) if piece.strip()), MAX_LINES)
            self._last_error_lines.extend(reversed([piece[:MAX_LINE_BYTES] for piece in last]))
        self.buffer.append(stream, pieces)
        if self._sender is not None and not self._is_confined():
            self._sender.append(stream, pieces)


class LogStore:
    """Manages the logs under `tasks/`. A log is open while its task is prepared or running.

    `archive` holds the logs of removed tasks, in the directory `logs/` next to `tasks/`. `requests` holds the
    logs of routes. `is_confined` says whether a task, given by its id, runs in a drill.
    """

    def __init__(
        self,
        tasks_directory: Path,
        clock: Clock,
        executor: Executor | None = None,
        drivers: LogDrivers | None = None,
        processes: ForkServerClient | None = None,
        thread: LogWriteThread | None = None,
        holds_run_fifos: Callable[[], bool] = lambda: False,
    ) -> None:
        """
        Args:
            executor: the executor for reading logs back; None creates a dedicated thread.
            processes: subprocesses for reading long logs.
            drivers: forwards lines to log receivers while `run` runs; None uses the host's default sockets.
            holds_run_fifos: returns whether the task host holds FIFOs under `run/` open while the worker is down. An
                older one does not, and it keeps its release until the machine reboots.
        """
        self.read_executor = LogReadExecutor(executor)
        self.processes = processes or ForkServerClient()
        self.drivers = drivers or LogDrivers(clock, random.Random())
        self.archive = LogArchive(tasks_directory.with_name("logs"), clock)
        self.requests = RequestLogStore(tasks_directory.with_name("requests"), lambda: self.archive.settings, clock)
        self.is_confined: Callable[[str], bool] = lambda _: False
        self.holds_run_fifos = holds_run_fifos
        self._thread = thread or LogWriteThread()
        self._tasks = tasks_directory
        self._clock = clock
        self._open: dict[str, TaskLog] = {}
        self._taps: dict[str, list[AttachOutputBuffer]] = {}
        self._read_bytes = 0
        self._dropped_lines = 0
        self._opened_listeners: list[Callable[[], None]] = []

    @property
    def totals(self) -> tuple[int, int]:
        """Bytes read from tasks, and lines dropped because of the disk, since the worker started."""
        read = sum(log.read_bytes for log in self._open.values())
        dropped = sum(log.buffer.dropped_lines for log in self._open.values())
        return self._read_bytes + read, self._dropped_lines + dropped

    async def run(self) -> None:
        """Run the log drivers until cancelled; then close the logs, and send what is still queued."""
        await self.drivers.run(self.close)

    def directory(self, task_id: str) -> Path:
        """Return the directory of a task's log files."""
        return self._tasks / task_id / "logs"

    def locate(self, task_id: str) -> Path:
        """Return the current directory of a task's log files. They move to the archive when the task is removed."""
        kept = self.archive.directory(task_id)
        return kept if task_id not in self._open and kept.is_dir() else self.directory(task_id)

    def driver_for(self, task: Assignment) -> LogDriver:
        """Return a task's log driver: its own or, for a service without log settings, the cluster's default."""
        driver = task.version.task.log_driver
        return driver if task.local or driver != LogDriver() else self.archive.settings.default_driver

    async def clear(self, task_id: str) -> int:
        """Delete a task's log files and return their size. A running task continues in a new file. Raises OSError."""
        close = None if (log := self._open.get(task_id)) is None else log.buffer.close()

        def delete() -> int:
            if close is not None:
                close()
            size_bytes = 0
            for path in list_oldest_first(self.directory(task_id)):
                size_bytes += path.stat().st_size
                path.unlink()
            return size_bytes

        return await asyncio.shield(self._thread.run(delete))

    def get(self, task_id: str) -> TaskLog | None:
        """Return the open log of a task; None before it is prepared and after it has ended."""
        return self._open.get(task_id)

    def listeners(self, task_id: str) -> list[Callable[[], None]]:
        """Return the list of callbacks that are called when a task's log changes.

        If that log is not open, return the list of callbacks that are called when any log is opened.
        """
        log = self._open.get(task_id)
        return self._opened_listeners if log is None else log.buffer.listeners

    @contextmanager
    def tap(self, task_id: str) -> Iterator[AttachOutputBuffer]:
        """Attach and return a buffer that receives the task's live output, from now until its log is finished."""
        taps = self._taps.setdefault(task_id, [])
        tap = AttachOutputBuffer(lambda: self._resume(task_id))
        taps.append(tap)
        try:
            yield tap
        finally:
            taps.remove(tap)
            self._resume(task_id)
            if not taps and task_id not in self._open:
                self._taps.pop(task_id, None)

    def _resume(self, task_id: str) -> None:
        if task_id in self._open:
            self._open[task_id].resume()

    def disable_backpressure(self, task_id: str) -> None:
        """Read the rest of an exited task's output, even if the buffers of attached clients are full."""
        if task_id in self._open:
            self._open[task_id].disable_backpressure()

    @contextmanager
    def without_backpressure(self, task_id: str) -> Iterator[None]:
        """Turn off backpressure while the output of an exited task is flushed, before the task starts again."""
        self.disable_backpressure(task_id)
        try:
            yield
        finally:
            if (log := self._open.get(task_id)) is not None:
                log.enable_backpressure()

    async def wait_until_finished(self, task_id: str) -> None:
        """Wait, for `FINISH_TIMEOUT_S` at most, until the rest of an exited task's output is in its log.

        A task's final state is reported before its pipes have been read to the end.
        """
        log = self._open.get(task_id)
        if log is None:
            return
        closed = asyncio.Event()

        def on_change() -> None:
            if log.closed:
                closed.set()

        log.buffer.listeners.append(on_change)
        try:
            await wait_with_timeout(self._clock, FINISH_TIMEOUT_S, closed.wait())
        finally:
            log.buffer.listeners.remove(on_change)

    def is_unfinished(self, task_id: str) -> bool:
        """Return whether a previous worker left a task's FIFOs without draining them."""
        return task_id not in self._open and _has_fifos(fifo_directory(self._tasks / task_id))

    def create_files(self, task_id: str, owner: tuple[int, int] | None) -> None:
        """Create a task's FIFOs and log directory, so that `open` need not write. This blocks, and raises OSError.

        Args:
            owner: the task's uid and gid, so that it can reopen `/dev/stdout`. None leaves the owner unchanged.
        """
        self.directory(task_id).mkdir(exist_ok=True)
        task_directory = self._tasks / task_id
        # Existing FIFOs stay where they are, since they may be open.
        if self.holds_run_fifos() and not _has_fifos(task_directory):
            run_directory(task_directory).mkdir(mode=0o700, parents=True, exist_ok=True)
        _create_fifos(fifo_directory(task_directory), owner)

    def open(
        self,
        task_id: str,
        driver: LogDriver,
        source: Callable[[], LogSource] | None = None,
        *,
        runs: bool = False,
    ) -> TaskLog:
        """Open a task's log, or return the one already open. The task's directory must exist.

        Args:
            source: returns the task metadata for log drivers; None uses only the task's id.
            runs: the task is already running, and blocks unless its output is read. So if the log driver fails, the
                output is logged only locally.

        Raises:
            SwarmError: if the driver or an option is not supported.
            OSError: if the files cannot be created.
        """
        log = self._open.get(task_id)
        if log is None:
            try:
                options, sender = self._open_driver(
                    task_id, driver, source or partial(LogSource, task_id, task_id), is_running=runs
                )
            except SwarmError as error:
                if not runs:
                    raise
                _log.warning("log_driver_failed", task=task_id, error=str(error))
                options, sender = log_options(LogDriver()), None
            taps, is_confined = self._taps.setdefault(task_id, []), partial(self.is_confined, task_id)
            try:
                log = TaskLog(self._tasks / task_id, options, self._clock, self._thread, sender, taps, is_confined)
            except OSError:
                if sender is not None:
                    sender.close()
                raise
            try:
                log.open(asyncio.get_running_loop())
            except OSError:
                log.stop_reading()
                raise
            self._open[task_id] = log
            for listener in self._opened_listeners:
                listener()
        return log

    def _open_driver(
        self, task_id: str, driver: LogDriver, source: Callable[[], LogSource], *, is_running: bool
    ) -> tuple[LogOptions, LogSender | None]:
        """Return a task's log file settings, and its sender if the driver forwards lines."""
        options = log_options(driver)
        if not driver.options and driver.name not in FORWARDING_DRIVERS:
            return options, None
        try:
            log_source = source()
            options = replace(options, attributes=_attributes(driver, log_source))
            return options, self.drivers.open(driver, log_source, partial(self._resume, task_id), runs=is_running)
        except ValueError as error:
            raise invalid(f"a log option {error}") from error

    async def finish(self, task_id: str) -> None:
        """Read a task's remaining output, close its log, end attached streams and remove its FIFOs.

        The log need not be open.
        """
        if (log := self._open.get(task_id)) is not None:
            log.drain()
            log.stop_reading()
            await asyncio.shield(self._thread.run(log.buffer.close()))
            await self._thread.run(log.remove_fifos)
            if self._open.get(task_id) is log:  # otherwise another caller has finished it meanwhile
                del self._open[task_id]
                self._read_bytes += log.read_bytes
                self._dropped_lines += log.buffer.dropped_lines
                log.mark_closed()
        for tap in self._taps.get(task_id, ()):
            tap.end()
        if not self._taps.get(task_id):
            self._taps.pop(task_id, None)

    def close(self) -> None:
        """Stop reading all logs, and wait briefly until their buffers are written. The tasks keep running."""
        logs, self._open = list(self._open.values()), {}
        for log in logs:
            log.stop_reading()
        wait([self._thread.submit(log.buffer.close()) for log in logs], CLOSE_TIMEOUT_S)
        for log in logs:
            log.mark_closed()


def _has_fifos(directory: Path) -> bool:
    return any((directory / name).exists() for name in _FIFO.values())


def _create_fifos(directory: Path, owner: tuple[int, int] | None) -> None:
    for path in (directory / name for name in _FIFO.values()):
        if not path.exists():
            os.mkfifo(path, 0o600)
        if owner is not None and os.geteuid() == 0:  # only root can chown
            os.chown(path, *owner)


def _attributes(driver: LogDriver, source: LogSource) -> dict[str, str]:
    """Return the attributes stored with each line in the local log."""
    tag = {"tag": source.tag(driver.options)} if "tag" in driver.options else {}
    return source.attributes(driver.options) | tag
