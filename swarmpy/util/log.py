"""Structured logging to stderr, one line per event, for all processes that may import third-party libraries.

The output is human-readable on a terminal and JSON otherwise, so that a journal can be searched.
"""

from __future__ import annotations

import contextlib
import logging
import sys
import threading
from typing import Final, TextIO, cast

import structlog

from swarmpy.linux.journal import is_stderr_journal, with_priority
from swarmpy.util.background_writer import BackgroundWriter

MAX_BUFFERED_CHARACTERS: Final = 1 << 20


class BufferedStream:
    """A text stream that keeps its process running while the journal or the log file is stuck on a stalled disk.

    Lines are normally written before `write` returns. While the destination blocks, they wait in a bounded buffer, and
    further lines are dropped and counted.
    """

    def __init__(self, stream: TextIO, writer: BackgroundWriter) -> None:
        self._stream, self._writer = stream, writer
        self._lock = threading.RLock()
        self._lines: list[str] = []
        self._size = self._dropped = 0

    def write(self, line: str) -> None:
        with self._lock:
            if self._size < MAX_BUFFERED_CHARACTERS:
                self._lines.append(line)
                self._size += len(line)
            else:
                self._dropped += 1
        self._writer.write("log", self._write_lines)

    def flush(self) -> None:
        """Do nothing, because each write flushes."""

    def _write_lines(self) -> None:
        with self._lock:
            lines, dropped, self._lines, self._size, self._dropped = self._lines, self._dropped, [], 0, 0
        if dropped:
            lines.append(f"{dropped} log lines were dropped here, because standard error was blocked\n")
        with contextlib.suppress(OSError):  # the log's disk is full or read-only, so there is nowhere to report that
            for line in lines:  # other processes share the destination, and must not split a line
                self._stream.write(line)
                self._stream.flush()


def configure(process: str, *, level: str = "info", json: bool | None = None) -> None:
    """Set up structlog for this process.

    Args:
        process: the process's name, in every line ("manager", "worker", "dataplane").
        level: the lowest level written ("debug", "info", "warning", "error").
        json: write JSON; None decides by whether standard error is a terminal.
    """
    as_json = not sys.stderr.isatty() if json is None else json
    renderer: structlog.typing.Processor = (
        structlog.processors.JSONRenderer() if as_json else structlog.dev.ConsoleRenderer(colors=False)
    )

    stream = BufferedStream(sys.stderr, BackgroundWriter())

    def render_for_journal(logger: object, method: str, event: structlog.typing.EventDict) -> str:
        event_level = event["level"]
        return with_priority(str(renderer(logger, method, event)), event_level)

    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            render_for_journal if is_stderr_journal() else renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.getLevelNamesMapping()[level.upper()]),
        logger_factory=structlog.WriteLoggerFactory(file=cast("TextIO", stream)),
        cache_logger_on_first_use=True,
    )
    structlog.contextvars.bind_contextvars(process=process)
