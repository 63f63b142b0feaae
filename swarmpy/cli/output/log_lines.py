"""Output of task and container logs, byte for byte, with a prefix on each line."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, TextIO

from swarmpy.cli.output.raw import write_bytes
from swarmpy.model.log_line import goes_on

MOST_HELD_BYTES: Final = 16 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class _Part:
    """A chunk of log output from `source`. `head` is the prefix to print if the chunk starts a line."""

    source: str
    head: bytes
    data: bytes


class LineJoiner:
    """Merges logs from several sources without mixing lines: while one is partway through a long line, others wait."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write
        self._last = ""
        self._ended = True
        self._goes_on = False
        self._waiting: deque[_Part] = deque()
        self._waiting_bytes = 0

    def put(self, source: str, head: bytes, data: bytes) -> None:
        """Queue a chunk of log output and write whatever is ready.

        Args:
            data: a line, part of a long line, or a program's final output without a newline.
        """
        self._waiting.append(_Part(source, head, data))
        self._waiting_bytes += len(data)
        self._write_some()
        if self._waiting_bytes > MOST_HELD_BYTES:
            self.end()

    def end(self) -> None:
        """Write all queued chunks without waiting for partial lines to finish."""
        while self._waiting:
            self._goes_on = False
            self._write_some()

    def _write_some(self) -> None:
        while (place := self._next()) is not None:
            part = self._waiting[place]
            del self._waiting[place]
            self._waiting_bytes -= len(part.data)
            if self._ended:
                self._write(part.head)
            elif part.source != self._last:
                self._write(b"\n" + part.head)
            self._write(part.data)
            self._last, self._ended, self._goes_on = part.source, part.data.endswith(b"\n"), goes_on(part.data)

    def _next(self) -> int | None:
        """Return the queue index of the next chunk that can be written, or None."""
        if not self._goes_on:
            return 0 if self._waiting else None
        return next((place for place, part in enumerate(self._waiting) if part.source == self._last), None)


class LogOutput:
    """Buffers task stdout and stderr, and writes them to the matching local streams on `flush`."""

    def __init__(self, out: TextIO, err: TextIO) -> None:
        self._joiners = {False: LineJoiner(partial(self._add, out)), True: LineJoiner(partial(self._add, err))}
        self._target = out
        self._pieces: list[bytes] = []

    def put(self, source: str, head: str, data: bytes, *, stderr: bool) -> None:
        self._joiners[stderr].put(source, head.encode(), data)

    def flush(self) -> None:
        if self._pieces:
            write_bytes(self._target, b"".join(self._pieces))
            self._pieces.clear()

    def end(self) -> None:
        """Write all remaining output at the end of the log stream."""
        for joiner in self._joiners.values():
            joiner.end()
        self.flush()

    def _add(self, target: TextIO, data: bytes) -> None:
        if target is not self._target:
            self.flush()
            self._target = target
        self._pieces.append(data)
