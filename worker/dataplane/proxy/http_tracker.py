"""Tracking of HTTP/1.1 message boundaries in both directions of a connection. Sans-IO.

The tracker observes bytes and never modifies them, so a bug here can delay a drain but not corrupt a message. If it
cannot parse the stream, the connection becomes a tunnel and is left to client and backend.

httptools (llhttp) does the parsing. Three cases that it cannot be configured for are handled here: responses to HEAD
have no body, upgrade requests may have one, and any method name is allowed.
"""

from __future__ import annotations

import re
from collections import deque
from typing import Final, Protocol

import httptools

_REPLAYABLE: Final = frozenset({b"GET", b"HEAD", b"OPTIONS", b"TRACE"})
_COMMON_METHODS: Final = _REPLAYABLE | {b"POST", b"PUT", b"PATCH", b"DELETE"}
_HEAD_END: Final = re.compile(rb"\r?\n\r?\n")
_STATUS: Final = re.compile(rb"HTTP/1\.[01] (\d{3})")
_H2_PREFACE: Final = b"PRI * HTTP/2.0\r\n"
_MAX_HEADER_BYTES: Final = 256 * 1024
_SWITCHING: Final = 101
_FIRST_SERVER_ERROR: Final = 500
_REQUEST_LINE: Final = re.compile(rb"(?:\r?\n)*([!#$%&'*+.^_`|~\w-]+)(?= [^ \r\n]+ HTTP/1\.[01]\r?\n)", re.ASCII)
_UPGRADE: Final = re.compile(rb"\nUpgrade(?=:)", re.IGNORECASE)
# Accept what other proxies accept, such as bare LF line endings, or Content-Length with chunked encoding.
_LENIENT: Final = {
    "lenient_headers": True,
    "lenient_chunked_length": True,
    "lenient_transfer_encoding": True,
    "lenient_optional_cr_before_lf": True,
    "lenient_optional_lf_after_cr": True,  # also needed for the request line
    "lenient_spaces_after_chunk_size": True,
}


def error_response(status: str, message: str, *headers: str) -> bytes:
    """Return a complete plain-text HTTP response with `Connection: close`."""
    body = f"{message}\n".encode()
    lines = (
        f"HTTP/1.1 {status}",
        "Content-Type: text/plain; charset=utf-8",
        f"Content-Length: {len(body)}",
        "Connection: close",
        *headers,
    )
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


def announce_close(data: bytes) -> bytes:
    """Insert `Connection: close` as the first header of the response that `data` starts with.

    Return `data` unchanged for a 1xx response or an incomplete status line.
    """
    status = _STATUS.match(data)
    line_end = data.find(b"\n") + 1
    if status is None or status[1].startswith(b"1") or not line_end:
        return data
    return data[:line_end] + b"Connection: close\r\n" + data[line_end:]


class _HttpParser(Protocol):
    def feed_data(self, data: bytes | memoryview) -> None: ...


class HttpTracker:
    """Tracks the HTTP requests and responses of one client connection, across all its backends.

    Call `request` and `response` with the data in the order it was received.

    Attributes:
        started: the number of requests started.
        complete: the number of requests fully received.
        answered: the number of responses fully received, excluding 1xx.
        answering: the response to the oldest unanswered request has started.
        keep_alive: whether the last request and response allow reusing the connection.
        opaque: tracking has stopped (upgrade, CONNECT, HTTP/2 or a parse error), so treat the data as raw bytes.
        replayable: the latest request is idempotent and has no body so far.
        server_errors: the number of complete responses with a 5xx status. The caller may reset it.
        succeeds_at_eof: the response in progress is not a 5xx, and the backend may end it by closing the connection.
    """

    __slots__ = (
        "_final",
        "_head",
        "_head_buffer",
        "_methods",
        "_request_parser",
        "_requests",
        "_response_parser",
        "_responses",
        "answered",
        "answering",
        "complete",
        "keep_alive",
        "opaque",
        "replayable",
        "server_errors",
        "started",
        "succeeds_at_eof",
    )
    __deletable__ = ("_request_parser", "_requests", "_response_parser", "_responses")  # for mypyc

    def __init__(self) -> None:
        self.started = 0
        self.complete = 0
        self.answered = 0
        self.answering = False
        self.keep_alive = True
        self.opaque = False
        self.replayable = False
        self.server_errors = 0
        self.succeeds_at_eof = False
        self._final = False
        self._methods: deque[bytes] = deque()
        self._head_buffer = b""
        self._head = b""  # the request so far, while its headers are incomplete
        self._requests = _RequestEvents(self)
        self._request_parser: _HttpParser = self._requests.new_parser()
        self._responses = _ResponseEvents(self)
        self._response_parser: _HttpParser = self._responses.new_parser()

    @property
    def idle(self) -> bool:
        """Whether every request was sent in full and answered in full."""
        return self.started == self.complete == self.answered and not self.opaque

    @property
    def unanswered(self) -> int:
        """The number of requests without a complete response."""
        return self.started - self.answered

    def request(self, data: bytes | memoryview) -> None:
        """Track data received from the client."""
        if self.opaque or self._final:
            return
        if not self.started and bytes(data[: len(_H2_PREFACE)]) == _H2_PREFACE:
            self.opaque = True
            return
        started, may_begin = self.started, self.started == self.complete
        try:
            self._request_parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            if self._methods[-1] == b"CONNECT":
                self._request_parser = self._requests.new_parser()  # the backend may refuse the CONNECT
                self.opaque = upgrade.args[0] < len(data)
                return
            self.started -= 1
            self.complete -= 1
            self._methods.pop()
            self._final = False
        except httptools.HttpParserInvalidMethodError:
            self.started -= 1
        except httptools.HttpParserError:
            self.opaque = True
            return
        else:
            if self.started != self.complete or self._head:
                self._buffer_head(data, begins=may_begin and self.started == started + 1)
            return
        if self._head or (may_begin and self.started == started):
            self._reparse(self._head + bytes(data))
        else:
            self.opaque = True  # cannot re-parse: the start of the request was not buffered

    def _buffer_head(self, data: bytes | memoryview, *, begins: bool) -> None:
        """Buffer a request until its headers are complete, in case it must be re-parsed."""
        is_whole = self.started == self.answered + len(self._methods)
        if is_whole or len(self._head) + len(data) > _MAX_HEADER_BYTES:
            self._head = b""
        elif begins or self._head:
            self._head += bytes(data)

    def _reparse(self, data: bytes) -> None:
        """Re-parse a request that has an unknown method or an Upgrade header, in a form that llhttp accepts.

        The server may ignore the upgrade, so data after the headers is treated as the body. The connection changes
        protocol only if the response accepts the upgrade.
        """
        line = _REQUEST_LINE.match(data)
        if line is None:
            self.opaque = True
            return
        end = _HEAD_END.search(data, line.end())
        head_end = len(data) if end is None else end.end()
        head, rest = data[line.end() : head_end], data[head_end:]
        method = line[1] if line[1] in _COMMON_METHODS else b"POST"
        self._head = data if end is None else b""
        self._request_parser = self._requests.new_parser()
        try:
            self._request_parser.feed_data(method + _UPGRADE.sub(b"\nX-Upgrade", head) + rest)
        except (httptools.HttpParserUpgrade, httptools.HttpParserError):
            self.opaque = True

    def response(self, data: bytes | memoryview) -> None:
        """Track data received from a backend. At least one request must be unanswered."""
        while not self.opaque and len(data):
            self.answering = True
            if self._methods and self._methods[0] == b"HEAD":
                data = self._bodiless_response(data)
                continue
            try:
                self._response_parser.feed_data(data)
            except (httptools.HttpParserUpgrade, httptools.HttpParserError):
                self.opaque = True
            return

    def end(self) -> None:
        """Release the parsers to break their reference cycles with this object."""
        del self._requests.parser, self._responses.parser
        del self._requests, self._responses, self._request_parser, self._response_parser

    def _bodiless_response(self, data: bytes | memoryview) -> bytes:
        """Consume the headers of a response to HEAD, and return the remaining bytes."""
        buffered = self._head_buffer + bytes(data)
        end = _HEAD_END.search(buffered)
        if end is None:
            if len(buffered) > _MAX_HEADER_BYTES:
                self.opaque = True
            self._head_buffer = buffered
            return b""
        status = _STATUS.match(buffered)
        if status is None:
            self.opaque = True
            return b""
        self._head_buffer = b""
        if not status[1].startswith(b"1"):
            header = buffered[: end.start()].lower()
            closes = re.search(rb"\nconnection:[^\n]*\bclose\b", header) is not None
            persists = header.startswith(b"http/1.1") or re.search(rb"\nconnection:[^\n]*\bkeep-alive\b", header)
            self._end_response(int(status[1]), keep_alive=not closes and bool(persists))
        return buffered[end.end() :]

    def _end_response(self, status: int, *, keep_alive: bool) -> None:
        if status >= _FIRST_SERVER_ERROR:
            self.server_errors += 1
        self.succeeds_at_eof = False
        self.answered += 1
        self.answering = False
        self.keep_alive = keep_alive
        if self._methods:
            self._methods.popleft()
        if self._final and not self._methods:
            self.keep_alive = False


class _RequestEvents:
    """httptools callbacks for the request parser."""

    __slots__ = ("_exchange", "parser")
    __deletable__ = ("parser",)

    def __init__(self, exchange: HttpTracker) -> None:
        self._exchange = exchange

    def new_parser(self) -> _HttpParser:
        self.parser = httptools.HttpRequestParser(self)
        self.parser.set_dangerous_leniencies(**_LENIENT)
        return self.parser

    def on_message_begin(self) -> None:
        self._exchange.started += 1

    def on_headers_complete(self) -> None:
        exchange, method = self._exchange, self.parser.get_method()
        exchange._methods.append(method)
        exchange.replayable = method in _REPLAYABLE
        if method == b"HEAD" and len(exchange._methods) > 1:
            # There is no way to tell llhttp that a later pipelined response has no body.
            exchange.opaque = True

    def on_body(self, _body: bytes) -> None:
        self._exchange.replayable = False

    def on_message_complete(self) -> None:
        exchange = self._exchange
        exchange.complete += 1
        exchange._final = not self.parser.should_keep_alive()


class _ResponseEvents:
    """httptools callbacks for the response parser."""

    __slots__ = ("_exchange", "parser")
    __deletable__ = ("parser",)

    def __init__(self, exchange: HttpTracker) -> None:
        self._exchange = exchange

    def new_parser(self) -> _HttpParser:
        self.parser = httptools.HttpResponseParser(self)
        self.parser.set_dangerous_leniencies(**_LENIENT)
        return self.parser

    def on_headers_complete(self) -> None:
        status, methods = self.parser.get_status_code(), self._exchange._methods
        if status == _SWITCHING or (methods and methods[0] == b"CONNECT" and 200 <= status < 300):
            self._exchange.opaque = True
        self._exchange.succeeds_at_eof = 200 <= status < _FIRST_SERVER_ERROR and not self.parser.should_keep_alive()

    def on_message_complete(self) -> None:
        parser = self.parser
        status = parser.get_status_code()
        if status >= 200:
            self._exchange._end_response(status, keep_alive=parser.should_keep_alive())
