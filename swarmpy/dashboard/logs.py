"""Log searches, streamed to a page or to a download."""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import aclosing
from typing import Any, Final, NamedTuple, Self

import click
from msgspec.structs import replace

from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.client import LogBatch, LogLine, SwarmError
from swarmpy.dashboard.ansi import Span, mark, parse_spans
from swarmpy.dashboard.formatting import logs_link
from swarmpy.dashboard.state import ClusterState
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import invalid
from swarmpy.model.logs.requests import RequestFilter, RequestKind
from swarmpy.model.spec.pattern import parse_pattern
from swarmpy.util.aio.cancellation import race

BACKLOG_LINES: Final = 2000
EARLIER_LINES: Final = 500
"""How many earlier lines a page shows when it is opened at a given time (`at`)."""
MAX_LINE_BYTES: Final = 16 * 1024
MAX_LINES_PER_S: Final = 2000
"""The rate limit for new log lines. A higher rate would make the page unresponsive, so the stream lags instead."""
RETRY_PAUSE_S: Final = 3.0
MIN_RESTART_INTERVAL_S: Final = 60.0
"""How often a page is searched again because of a warning, if no node was seen to be missing and then to return."""

_METACHARACTER: Final = re.compile(r"[\\.+*?()|\[\]{}^$]")


class LogRequest(NamedTuple):
    """A search in the logs of the service or task `ref` or, if that is empty, in the logs of `stack`.

    Times have the format of the `--since` option. With `at`, the page shows the lines around that time instead of the
    latest lines. The page marks the text that matches `highlight`. With `requests`, the search is in the request logs
    of routes instead.
    """

    ref: str
    stack: str
    grep: str
    since: str
    until: str
    stderr_only: bool = False
    at: str = ""
    highlight: str = ""
    requests: RequestFilter | None = None

    @classmethod
    def from_parameters(cls, parameters: Mapping[str, str]) -> Self:
        """Read the parameters of the log page's URL. Without `regex`, `q` is case-insensitive literal text."""
        ref, text = parameters.get("task") or parameters.get("service", ""), parameters.get("q", "").strip()
        grep = text if parameters.get("regex") or not text else "(?i)" + _METACHARACTER.sub(r"\\\g<0>", text)
        stack = "" if ref else parameters.get("stack", "")
        since, until, at, highlight = (parameters.get(name, "") for name in ("since", "until", "at", "highlight"))
        if shown := parameters.get("requests"):
            kinds = tuple(kind for kind in RequestKind if kind == shown)
            requests = RequestFilter(parameters.get("route", ""), parameters.get("service", ""), stack, kinds)
            return cls("", "", grep, since, until, False, at, grep or highlight, requests)
        return cls(ref, stack, grep, since, until, bool(parameters.get("stderr")), at, grep or highlight)

    @property
    def subject(self) -> str:
        """What is searched. For requests it has every filter, since the page has no other place that shows them."""
        if (wanted := self.requests) is None:
            return self.ref or self.stack
        return f"Requests to {' in '.join(filter(None, (wanted.route, wanted.service, wanted.stack))) or 'all routes'}"

    def period(self, now: float) -> tuple[float, float, float]:
        """Return the request's `since`, `until` and `at` times in Unix seconds, with 0 for a time that is not set.

        Raises INVALID_ARGUMENT if a time or the search pattern is invalid.
        """
        try:
            parse_pattern(self.highlight)
        except ValueError as error:
            raise invalid(f"the search text {error}") from None
        try:
            since, until, at = (
                parse_time_flag(name, getattr(self, name) or "0", now) for name in ("since", "until", "at")
            )
        except click.UsageError as error:
            raise invalid(error.message) from None
        if 0 < until <= since:
            raise invalid("the time range ends before it starts")
        return since, until, at if since < at <= (until or math.inf) else 0.0

    def search(
        self, state: ClusterState, since: float, until: float, *, last: int | None = None, follow: bool = False
    ) -> AsyncGenerator[LogBatch]:
        if self.requests is not None:
            return state.client.search_requests(self.requests, grep=self.grep, since=since, until=until, last=last)
        return state.client.search_logs(
            self.ref,
            stack=self.stack,
            grep=self.grep,
            stderr_only=self.stderr_only,
            since=since,
            until=until,
            last=last,
            follow=follow,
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


def _message(batch: LogBatch, request: LogRequest) -> dict[str, Any]:
    """Format a batch of log lines for the page. Each search result links to the surrounding lines of its task's log."""
    lines = format_lines(batch.lines, request.highlight)
    if request.requests is not None:
        for shown, line in zip(lines, batch.lines, strict=True):
            shown |= {"source": line.service, "origin": f"route {line.slot} on {line.node_name}"}
    elif request.grep or request.stderr_only:
        for shown, line in zip(lines, batch.lines, strict=True):
            shown["context"] = logs_link(
                service=line.service, task=line.task_id, at=repr(line.at), highlight=request.grep
            )
    return {"lines": lines, "notices": _notices(batch)}


class _MissingNodeWatcher:
    """Detects that a node whose lines a page lacks has returned.

    A stream reports a node that it cannot reach, but not that node's return. So after a warning, this class polls with
    an empty search, which names the missing nodes.
    """

    def __init__(self, state: ClusterState, request: LogRequest) -> None:
        self._state, self._request = state, request
        self.has_new_warning = False
        self._next_restart_s = -math.inf

    async def until_return(self) -> None:
        clock, missing = self._state.clock, set[str]()
        while True:
            await clock.sleep(RETRY_PAUSE_S)
            nodes = self._state.mirror.nodes
            if not self.has_new_warning and all(node_id in nodes and nodes[node_id].is_down for node_id in missing):
                continue
            try:
                async with aclosing(self._request.search(self._state, clock.now(), 0, last=0)) as batches:
                    found = {node.node_id async for batch in batches for node in batch.missing}
            except SwarmError:
                continue  # the page's own search reports the error
            if missing - found or (not found and clock.monotonic() >= self._next_restart_s):
                self.has_new_warning, self._next_restart_s = False, clock.monotonic() + MIN_RESTART_INTERVAL_S
                return
            missing, self.has_new_warning = found, not found


async def _messages(
    state: ClusterState, request: LogRequest, watcher: _MissingNodeWatcher
) -> AsyncGenerator[dict[str, Any]]:
    """Yield messages with the latest log lines or, if `request.at` is set, with the lines around that time.

    Then keep yielding new lines, unless the request has an end time or the lines after `request.at` fill the page.
    """
    since, until, at = request.period(state.clock.now())
    earlier_lines = stored_lines = 0
    if at:
        async with aclosing(request.search(state, since, math.nextafter(at, 0), last=EARLIER_LINES)) as batches:
            async for batch in batches:
                watcher.has_new_warning |= bool(batch.missing)
                earlier_lines += len(batch.lines)
                yield _message(batch, request)
    search = request.search(state, at or since, until, last=None if at else BACKLOG_LINES, follow=not until)
    async with aclosing(search) as batches:
        async for batch in batches:
            watcher.has_new_warning |= bool(batch.missing)
            if at and len(batch.lines) > (room := BACKLOG_LINES - stored_lines):
                shown = _message(replace(batch, lines=batch.lines[:room]), request)
                yield shown | {"complete": True, "older": earlier_lines >= EARLIER_LINES, "later": True}
                return
            stored_lines += len(batch.lines)
            if batch.caught_up:
                has_older = earlier_lines >= EARLIER_LINES if at else stored_lines >= BACKLOG_LINES
                yield _message(batch, request) | {"complete": True, "older": has_older}
                break
            yield _message(batch, request)
        had_missing = watcher.has_new_warning
        async for batch in batches:
            watcher.has_new_warning |= bool(batch.warnings)
            yield _message(batch, request)
            await state.clock.sleep(len(batch.lines) / MAX_LINES_PER_S)
    watcher.has_new_warning = had_missing  # the last warning only says that no more lines will follow


async def stream_logs(
    state: ClusterState, request: LogRequest, send: Callable[[dict[str, Any]], Awaitable[None]]
) -> None:
    """Stream log lines to a page.

    The page's lines are replaced after a retry, when a missing node returns, or when a removed service or stack is
    re-created.
    """
    watcher = _MissingNodeWatcher(state, request)

    async def show() -> None:
        await _show_logs(state, request, watcher, send)
        await asyncio.Event().wait()  # a node may return after the search has ended

    while True:
        await race(show(), watcher.until_return())


async def _show_logs(
    state: ClusterState,
    request: LogRequest,
    watcher: _MissingNodeWatcher,
    send: Callable[[dict[str, Any]], Awaitable[None]],
) -> None:
    await send({"logs": {"clear": True}})
    is_retry = False
    while True:
        is_following = not request.until and request.requests is None
        try:
            async with aclosing(_messages(state, request, watcher)) as messages:
                async for message in messages:
                    await send({"logs": {"clear": is_retry, **message}})
                    is_retry, is_following = False, is_following and "later" not in message
        except SwarmError as error:
            notice = f"cannot read the logs{', retrying' if error.retryable else ''}: {error.message}"
            await send({"logs": {"notices": [notice], "failed": True}})
            if not error.retryable:
                return
            await state.clock.sleep(RETRY_PAUSE_S)
        else:
            if not is_following:
                return
            await _until_created(state, request)
        is_retry = True


async def _until_created(state: ClusterState, request: LogRequest) -> None:
    while True:
        await state.clock.sleep(RETRY_PAUSE_S)
        services = state.mirror.services.values()
        if any(
            service.stack == request.stack if request.stack else service.name == request.ref for service in services
        ):
            return


async def log_file(state: ClusterState, request: LogRequest) -> AsyncGenerator[bytes]:
    """Yield a log file for download: each matching line, unmodified, prefixed with its time and source.

    The file includes a note about any logs that are missing.
    """
    try:
        since, until, _ = request.period(state.clock.now())
        async with aclosing(request.search(state, since, until)) as batches:
            async for batch in batches:
                notes = (f"swarmpy: warning: {warning}\n".encode() for warning in _notices(batch))
                yield b"".join((*(_file_line(line, request) for line in batch.lines), *notes))
    except SwarmError as error:
        yield f"swarmpy: this file is incomplete: {error.message}\n".encode()


def _file_line(line: LogLine, request: LogRequest) -> bytes:
    source = _source(line) if request.requests is None else line.service
    return f"{format_timestamp(line.at)} {source}@{line.node_name} | ".encode() + line.data + b"\n"
