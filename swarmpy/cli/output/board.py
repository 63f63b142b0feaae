"""The status display of a long-running command.

On a terminal, rows are redrawn in place. In a pipe, a status line is printed after a period without output.
"""

from __future__ import annotations

import io
import os
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, Self, TextIO, cast

from swarmpy.cli.console import SessionConsole
from swarmpy.cli.output.table import render
from swarmpy.cli.session import Session
from swarmpy.deploy.listener import DeployListener
from swarmpy.model.workload.task import sanitize_text

MAX_SILENCE_S: Final = 8.0
_TICK_S: Final = 0.2
_SPINNER: Final = "|/-\\"
_TIMED_AFTER_S: Final = 3.0
_MAX_ROWS_IN_A_LINE: Final = 3
_MAX_JOINED_LENGTH: Final = 135
_MAX_PARTIAL_LINE: Final = 8192
_DEFAULT_SIZE: Final = os.terminal_size((80, 24))


@dataclass(frozen=True)
class _Row:
    label: str
    text: str
    is_done: bool
    since_s: float


class StatusBoard(DeployListener):
    """A progress display with one row for each thing that a command is working on.

    It is active inside its `with` block, or from `start` until `close`.

    All other output must go through the board's `session`, which prints it above the rows. If nothing is printed for a
    while, the board prints a status line.

    A separate thread draws the rows, so that drawing continues while the command's own thread is busy.

    Args:
        activity: the text of that status line if no row is in progress.
        live: whether to redraw the rows in place if the output is a terminal.
        prefix: a prefix to strip from the row labels on a terminal, such as the stack name in `shop_web`.
        console: the console that shows prompts. Prompts bypass the board, so they must come before `start`.
    """

    def __init__(
        self,
        session: Session,
        *,
        quiet: bool,
        activity: str = "waiting for the managers",
        live: bool = True,
        prefix: str = "",
        console: SessionConsole | None = None,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self.is_live = live and not quiet and session.terminal and session.environ.get("TERM") != "dumb"
        self.is_quiet = quiet
        self.activity = activity
        self._out, self._prefix, self._monotonic = session.out, prefix, monotonic
        self._streams = _LineStream(session.out, self._write), _LineStream(session.err, self._write)
        self.session = session.with_streams(*(cast(TextIO, stream) for stream in self._streams))
        self.console = console or SessionConsole(session)
        self._rows: dict[str, _Row] = {}
        self._drawn: list[str] = []
        self._started_at, self._written_s = session.now(), monotonic()
        self._lock, self._closed = threading.RLock(), threading.Event()
        self._thread = threading.Thread(target=self._keep_ticking, daemon=True)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
        if self._thread.is_alive():
            self._thread.join()

    @property
    def elapsed_s(self) -> float:
        return max(0.0, self.session.now() - self._started_at)

    def start(self) -> None:
        if not self.is_quiet:
            self._thread.start()

    def echo(self, text: str) -> None:
        self.session.echo(text)

    def warn(self, text: str) -> None:
        self.session.warn(text)

    def warn_once(self, text: str) -> None:
        self.session.warn_once(text)

    def table(self, rows: Sequence[Sequence[str]]) -> None:
        self.session.warn(render(rows))

    def build_output(self, text: str) -> None:
        self.session.err.write(text)

    def set_row(self, key: str, label: str, text: str, *, is_done: bool = False) -> None:
        """Add or change a row."""
        with self._lock:
            since_s = self._rows[key].since_s if key in self._rows else self._monotonic()
            self._rows[key] = _Row(label, sanitize_text(text), is_done, since_s)

    def remove_row(self, key: str) -> None:
        with self._lock:
            self._rows.pop(key, None)

    def event(self, text: str) -> None:
        """Print a line, unless the board is redrawing its rows on a terminal.

        The line is printed even if the board is quiet, because scripts may parse it.
        """
        if not self.is_live:
            self.session.echo(text)

    def note(self, text: str) -> None:
        """Print a permanent line, both on a terminal and in a pipe. With `quiet`, print nothing."""
        if not self.is_quiet:
            self.session.echo(text)

    def close(self) -> None:
        """End the live view, and leave all of its rows in their last state."""
        for stream in self._streams:
            stream.end_line()
        with self._lock:
            if not self._closed.is_set():
                self._closed.set()
                if self.is_live:
                    self._draw([])
                    rows = [replace(row, is_done=True) for row in self._rows.values()]
                    self._write(self._out, "".join(f"{line}\n" for line in self._format(rows)))

    def tick(self) -> None:
        """Redraw the rows, and print a status line if nothing has been printed for `MAX_SILENCE_S`."""
        with self._lock:
            if self._closed.is_set():
                return
            unfinished = [row for row in self._rows.values() if not row.is_done]
            if self._monotonic() - self._written_s >= MAX_SILENCE_S and not (self.is_live and unfinished):
                self._write(self._out, f"[{self.elapsed_s:.0f} s] {_join_rows(unfinished) or self.activity}\n")
            elif self.is_live:
                self._draw(self._live_lines())

    def _keep_ticking(self) -> None:
        while not self._closed.wait(_TICK_S):
            try:
                self.tick()
            except OSError:  # the command's next write fails in the same way, and reports it
                return

    def _write(self, stream: TextIO, text: str) -> None:
        with self._lock:
            self._draw([])
            stream.write(text)
            stream.flush()
            self._written_s = self._monotonic()
            if self.is_live and not self._closed.is_set():
                self._draw(self._live_lines())

    def _draw(self, lines: list[str]) -> None:
        if lines != self._drawn:
            up = f"\r\x1b[{len(self._drawn)}A" if self._drawn else ""
            # Erase line by line. If the whole screen is erased at once, tmux copies it to the scrollback history.
            spare = len(self._drawn) - len(lines)
            erase = "\x1b[2K\n" * spare + f"\r\x1b[{spare}A" if spare > 0 else ""
            self._out.write(up + "".join(f"\x1b[2K{line}\n" for line in lines) + erase)
            self._out.flush()
            self._drawn, self._written_s = lines, self._monotonic()

    def _live_lines(self) -> list[str]:
        """Return the rows, cropped to the screen size. A line that has wrapped or scrolled away cannot be redrawn."""
        from wcwidth import clip

        width, height = _screen_size(self._out)
        rows, more = list(self._rows.values()), []
        if len(rows) >= height:
            rows = sorted(rows, key=lambda row: row.is_done)[: max(0, height - 2)]
            more = [f" and {len(self._rows) - len(rows)} more"]
        return [clip(line, 0, width - 1).rstrip() for line in (*self._format(rows), *more)]

    def _format(self, rows: Sequence[_Row]) -> Iterable[str]:
        now_s, labels = self._monotonic(), [row.label.removeprefix(self._prefix) for row in rows]
        width = max(map(len, labels), default=0)
        for label, row in zip(labels, rows, strict=True):
            mark = " " if row.is_done else _SPINNER[int(now_s / _TICK_S) % len(_SPINNER)]
            timer = (
                f" ({now_s - row.since_s:.0f} s)" if not row.is_done and now_s - row.since_s >= _TIMED_AFTER_S else ""
            )
            yield f"{mark}{label and label.ljust(width + 2)}{row.text}{timer}"


class _LineStream(io.TextIOBase):
    """Forwards only complete lines, so that the board's own output never starts in the middle of a line."""

    def __init__(self, target: TextIO, write: Callable[[TextIO, str], None]) -> None:
        self._target, self._write = target, write
        self._partial = ""

    def write(self, text: str) -> int:
        lines, newline, self._partial = (self._partial + text).rpartition("\n")
        if newline:
            self._write(self._target, lines + newline)
        if len(self._partial) > _MAX_PARTIAL_LINE:
            self.end_line()
        return len(text)

    def end_line(self) -> None:
        if self._partial:
            self.write("\n")


def _join_rows(rows: Sequence[_Row]) -> str:
    """Join rows into one line: always the first row, and as many further rows as fit."""
    parts = [f"{row.label}: {row.text}" for row in rows[:_MAX_ROWS_IN_A_LINE]]
    while len(parts) > 1 and len(" | ".join(parts)) > _MAX_JOINED_LENGTH:
        parts.pop()
    return " | ".join([*parts, f"and {len(rows) - len(parts)} more"] if len(rows) > len(parts) else parts)


def _screen_size(out: TextIO) -> os.terminal_size:
    try:
        size = os.get_terminal_size(out.fileno())
    except OSError:
        return _DEFAULT_SIZE
    return size if all(size) else _DEFAULT_SIZE
