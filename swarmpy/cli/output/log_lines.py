"""Output of task and container logs, byte for byte, with a prefix on each line, or as JSON."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TextIO

from swarmpy.cli.output.raw import write_bytes
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.logs.long_lines import is_partial_line

if TYPE_CHECKING:
    from swarmpy.client import LogLine

MAX_BUFFERED_BYTES: Final = 16 * 1024 * 1024


def log_document(line: LogLine, *, is_partial: bool) -> dict[str, Any]:
    """Return a line for `--format json`, without its newline. Bytes that are not UTF-8 become U+FFFD."""
    return {
        "Time": format_timestamp(line.at),
        "Stream": "stderr" if line.stderr else "stdout",
        "Message": line.data.removesuffix(b"\n").decode(errors="replace"),
        "Partial": is_partial,
    }


@dataclass(frozen=True, slots=True)
class _LogChunk:
    """A chunk of log output from `source`. `head` is the prefix to print if the chunk starts a line."""

    source: str
    head: bytes
    data: bytes


class LogLineMerger:
    """Merges logs from several sources without mixing lines. While a source is in mid-line, the others wait."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write
        self._last_source = ""
        self._at_line_start = True
        self._mid_line = False
        self._waiting: deque[_LogChunk] = deque()
        self._waiting_bytes = 0

    def put(self, source: str, head: bytes, data: bytes) -> None:
        """Queue a chunk of log output and write whatever is ready.

        Args:
            data: a line, part of a long line, or a program's final output without a newline.
        """
        if not self._waiting and not self._mid_line:
            self._write_chunk(source, head, data)
            return
        self._waiting.append(_LogChunk(source, head, data))
        self._waiting_bytes += len(data)
        self._write_ready()
        if self._waiting_bytes > MAX_BUFFERED_BYTES:
            self.end()

    def end(self) -> None:
        """Write all queued chunks without waiting for partial lines to finish."""
        while self._waiting:
            self._mid_line = False
            self._write_ready()

    def _write_ready(self) -> None:
        while (index := self._next_index()) is not None:
            part = self._waiting[index]
            del self._waiting[index]
            self._waiting_bytes -= len(part.data)
            self._write_chunk(part.source, part.head, part.data)

    def _write_chunk(self, source: str, head: bytes, data: bytes) -> None:
        if not self._at_line_start:
            head = b"" if source == self._last_source else b"\n" + head
        self._write(head + data)
        self._last_source, self._at_line_start = source, data.endswith(b"\n")
        self._mid_line = not self._at_line_start and is_partial_line(data)

    def _next_index(self) -> int | None:
        """Return the queue index of the next chunk that can be written, or None."""
        if not self._mid_line:
            return 0 if self._waiting else None
        return next((index for index, part in enumerate(self._waiting) if part.source == self._last_source), None)


class LogOutput:
    """Buffers task stdout and stderr, and writes them to the matching local streams on `flush`."""

    def __init__(self, out: TextIO, err: TextIO) -> None:
        self._mergers = {False: LogLineMerger(partial(self._add, out)), True: LogLineMerger(partial(self._add, err))}
        self._target = out
        self._chunks: list[bytes] = []

    def put(self, source: str, head: str, data: bytes, *, stderr: bool) -> None:
        self._mergers[stderr].put(source, head.encode(), data)

    def flush(self) -> None:
        if self._chunks:
            write_bytes(self._target, b"".join(self._chunks))
            self._chunks.clear()

    def end(self) -> None:
        """Write all remaining output at the end of the log stream."""
        for merger in self._mergers.values():
            merger.end()
        self.flush()

    def _add(self, target: TextIO, data: bytes) -> None:
        if target is not self._target:
            self.flush()
            self._target = target
        self._chunks.append(data)
