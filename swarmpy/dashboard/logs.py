"""Log searches, streamed to a page or to a download."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import aclosing
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, Self

import click

from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.client import LogBatch, LogLine, SwarmError
from swarmpy.dashboard.ansi import Span, mark, parse_spans
from swarmpy.dashboard.state import ClusterState
from swarmpy.errors import invalid
from swarmpy.model.pattern import parse_pattern

BACKLOG_LINES: Final = 2000
MAX_LINE_BYTES: Final = 16 * 1024
MAX_LINES_PER_S: Final = 2000
"""Faster new output would make the page unresponsive, so the stream falls behind instead."""
RETRY_PAUSE_S: Final = 3.0

_METACHARACTER: Final = re.compile(r"[\\.+*?()|\[\]{}^$]")


class LogRequest(NamedTuple):
    """A search in the logs of a service or a task (`ref`), or else of a stack. Times are as for `--since`."""

    ref: str
    stack: str
    grep: str
    since: str
    until: str

    @classmethod
    def from_parameters(cls, parameters: Mapping[str, str]) -> Self:
        """Read the parameters of the log page's URL. Without `regex`, `q` is literal text in any case."""
        ref, text = parameters.get("task") or parameters.get("service", ""), parameters.get("q", "").strip()
        grep = text if parameters.get("regex") or not text else "(?i)" + _METACHARACTER.sub(r"\\\g<0>", text)
        stack = "" if ref else parameters.get("stack", "")
        return cls(ref, stack, grep, parameters.get("since", ""), parameters.get("until", ""))

    def search(self, state: ClusterState, *, last: int | None, follow: bool) -> AsyncGenerator[LogBatch]:
        """Start the search. Raises INVALID_ARGUMENT for a bad pattern or time range."""
        try:
            parse_pattern(self.grep)
        except ValueError as error:
            raise invalid(f"the search text {error}") from None
        now = state.clock.now()
        try:
            since = parse_time_flag("since", self.since or "0", now)
            until = parse_time_flag("until", self.until or "0", now)
        except click.UsageError as error:
            raise invalid(error.message) from None
        if 0 < until <= since:
            raise invalid("the time range ends before it starts")
        return state.client.search_logs(
            self.ref, stack=self.stack, grep=self.grep, since=since, until=until, last=last, follow=follow
        )


def _source(line: LogLine) -> str:
    return f"{line.service}.{line.node_name if line.slot == line.node_id else line.slot}"


def _notices(batch: LogBatch) -> list[str]:
    missing = set(map(str, batch.missing))
    return [f"lines may be missing: {warning}" if warning in missing else warning for warning in batch.warnings]


def format_lines(lines: Iterable[LogLine], grep: str) -> list[dict[str, Any]]:
    """Return lines for the page: truncated, in styled spans, and with the first match of `grep` marked."""
    pattern, formatted = parse_pattern(grep) if grep else None, []
    for line in lines:
        spans = parse_spans(line.data[:MAX_LINE_BYTES].decode(errors="replace"))
        if pattern and (found := pattern.span_in("".join(span.text for span in spans))):
            spans = mark(spans, *found)
        if len(line.data) > MAX_LINE_BYTES:
            spans.append(Span(" … (the download has the rest)", "dim"))
        origin = {"source": _source(line), "origin": f"task {line.task_id} on {line.node_name}"}
        formatted.append({"at": line.at, "spans": spans, "stderr": line.stderr, **origin})
    return formatted


async def stream_logs(
    state: ClusterState, request: LogRequest, send: Callable[[dict[str, Any]], Awaitable[None]]
) -> None:
    """Send the last lines and then, unless the range has an end, new ones. A retry replaces the page's lines."""
    await send({"logs": {"clear": True}})
    is_retry = False
    while True:
        stored_lines, is_caught_up = 0, False
        try:
            async with aclosing(request.search(state, last=BACKLOG_LINES, follow=not request.until)) as batches:
                async for batch in batches:
                    lines = format_lines(batch.lines, request.grep)
                    stored_lines += len(lines)
                    message = {"clear": is_retry, "lines": lines, "notices": _notices(batch)}
                    if batch.caught_up:
                        message |= {"complete": True, "older": stored_lines >= BACKLOG_LINES}
                    await send({"logs": message})
                    await state.clock.sleep(len(lines) / MAX_LINES_PER_S if is_caught_up else 0)
                    is_retry, is_caught_up = False, is_caught_up or batch.caught_up
            return
        except SwarmError as error:
            notice = f"cannot read the logs{', retrying' if error.retryable else ''}: {error.message}"
            await send({"logs": {"notices": [notice], "failed": True}})
            if not error.retryable:
                return
        is_retry = True
        await state.clock.sleep(RETRY_PAUSE_S)


async def log_file(state: ClusterState, request: LogRequest) -> AsyncGenerator[bytes]:
    """Yield all matching lines as they were written, each after its time and source. What is missing is noted."""
    try:
        async with aclosing(request.search(state, last=None, follow=False)) as batches:
            async for batch in batches:
                notes = (f"swarmpy: warning: {warning}\n".encode() for warning in _notices(batch))
                yield b"".join((*map(_file_line, batch.lines), *notes))
    except SwarmError as error:
        yield f"swarmpy: this file is incomplete: {error.message}\n".encode()


def _file_line(line: LogLine) -> bytes:
    at = datetime.fromtimestamp(line.at, UTC)
    return f"{at:%Y-%m-%dT%H:%M:%S.%fZ} {_source(line)}@{line.node_name} | ".encode() + line.data + b"\n"
