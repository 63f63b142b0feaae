"""The buffer between a task's output, which the event loop reads, and its log file, which a thread writes.

the disk is          a full buffer means that          so that
slow                 the task's output is not read     no line is lost
stalled              the node's shared buffer is used  the task keeps serving

Only when the shared buffer is full too are new lines dropped, and counted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Final, TypeVar

from swarmpy.util.clock import Clock
from swarmpy.worker.logs.file import LogBlock, LogFile
from swarmpy.worker.logs.format import Stream

MAX_BUFFERED_BYTES: Final = 512 * 1024
MAX_SHARED_BYTES: Final = 32 * 1024 * 1024
STALLED_AFTER_S: Final = 2.0
"""How long a task with a full buffer waits while no write to any log finishes."""
_BLOCK_OVERHEAD_BYTES: Final = 128

_T = TypeVar("_T")


class LogWriteThread:
    """The thread that makes all changes to a node's open logs, in order.

    Attributes:
        finished: the number of its jobs.
        spare_bytes: what is left of the buffer that all logs share during a stall.
    """

    def __init__(self, stalled_after_s: float = STALLED_AFTER_S, shared_bytes: int = MAX_SHARED_BYTES) -> None:
        self.stalled_after_s, self.spare_bytes = stalled_after_s, shared_bytes
        self.finished = 0
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="log-writer")
        self._executor.submit(int)  # start the thread now, because tasks may later use up the process IDs

    def run(self, work: Callable[[], _T]) -> asyncio.Future[_T]:
        return asyncio.get_running_loop().run_in_executor(self._executor, self._count, work)

    def submit(self, work: Callable[[], _T]) -> Future[_T]:
        return self._executor.submit(self._count, work)

    def _count(self, work: Callable[[], _T]) -> _T:
        try:
            return work()
        finally:
            self.finished += 1


class LogBuffer:
    """Passes a task's lines to its file. One write is in progress at a time, and the next takes all that has arrived.

    Attributes:
        listeners: are called after each write.
    """

    def __init__(self, file: LogFile, thread: LogWriteThread, clock: Clock, on_space: Callable[[], None]) -> None:
        """
        Args:
            on_space: is called when `must_wait` may have become false.
        """
        self._file, self._thread, self._clock, self._on_space = file, thread, clock, on_space
        self._blocks: list[LogBlock] = []
        self._size_bytes = self._shared_bytes = 0
        self._is_writing = self._is_stalled = False
        self._stall_timer: asyncio.TimerHandle | None = None
        self._dropped_lines = self._unreported_lines = 0
        self.listeners: list[Callable[[], None]] = []

    @property
    def dropped_lines(self) -> int:
        return self._dropped_lines + self._file.dropped_lines

    @property
    def must_wait(self) -> bool:
        """Whether the caller should stop reading the task's output."""
        return self._size_bytes >= MAX_BUFFERED_BYTES and not self._is_stalled

    def append(self, stream: Stream, pieces: Sequence[bytes]) -> None:
        """Store complete lines (ending in a newline) and fragments of long lines."""
        if self._is_stalled and (self._thread.spare_bytes <= 0 or self._unreported_lines):
            self._dropped_lines += len(pieces)
            self._unreported_lines += len(pieces)
            return
        for block in self._file.encode(self._clock.now(), stream, pieces):
            self._blocks.append(block)
            self._size_bytes += len(block.data)
            if self._is_stalled:
                self._shared_bytes += len(block.data) + _BLOCK_OVERHEAD_BYTES
                self._thread.spare_bytes -= len(block.data) + _BLOCK_OVERHEAD_BYTES
        self._start_write()
        if self.must_wait and self._stall_timer is None:
            self._check_for_stall(None)

    def close(self) -> Callable[[], None]:
        """Empty the buffer, and return the job that writes its contents and closes the file."""
        return partial(self._file.write, self._take(), closes=True)

    def notify(self) -> None:
        for listener in self.listeners:
            listener()

    def _take(self) -> list[LogBlock]:
        blocks, self._blocks, self._size_bytes, self._is_stalled = self._blocks, [], 0, False
        self._thread.spare_bytes += self._shared_bytes
        self._shared_bytes = 0
        if self._stall_timer is not None:
            self._stall_timer.cancel()
            self._stall_timer = None
        if self._unreported_lines:
            blocks.append(self._file.encode_gap(self._clock.now(), self._unreported_lines, "the node's disk stalled"))
            self._unreported_lines = 0
        return blocks

    def _start_write(self) -> None:
        if self._blocks and not self._is_writing:
            self._is_writing = True
            self._thread.run(partial(self._file.write, self._take())).add_done_callback(self._on_written)

    def _on_written(self, write: asyncio.Future[None]) -> None:
        self._is_writing = False
        self._start_write()
        self._on_space()
        self.notify()
        write.result()  # the file handles the disk's errors, so this only raises for a bug

    def _check_for_stall(self, finished: int | None) -> None:
        thread = self._thread
        if finished == thread.finished:
            self._is_stalled = True
            self._on_space()
        else:
            loop = asyncio.get_running_loop()
            self._stall_timer = loop.call_later(thread.stalled_after_s, self._check_for_stall, thread.finished)
