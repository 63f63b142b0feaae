"""The HTTP probe of health checks, smoke tests and a deploy's final test: one GET on a connection of its own.

The status line alone decides, and aiohttp cannot be limited to that. It rejects a response without a complete header
block, such as that of `echo HTTP/1.0 200 OK | nc -l`, and one with a malformed header or a wrong `Content-Length`. A
task that serves its clients would then be restarted as unhealthy. It also repeats a request whose connection was
closed. Its import would add 8 MB to a node that pulls from no registry, and a probe would take 0.3 ms of CPU time
instead of 0.2.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

_STATUS_LINE: Final = re.compile(rb"\s*HTTP/\S*\s+(\d{3})\b")
_MAX_LINE_BYTES: Final = 64 * 1024
"""Large enough for the `Link` header of `103 Early Hints`, which lists a page's assets."""
_SWITCHING_PROTOCOLS: Final = 101
_REDIRECTS: Final = frozenset((301, 302, 303, 307, 308))


@dataclass(slots=True)
class HttpProbeOutcome:
    """How far a request got.

    Attributes:
        status: the status of the final response; 0 if there was none.
        line: the last line that was read as a status line; empty if the server closed the connection instead. After a
            timeout it has the first byte of that line, if one has arrived.
        error: what ended the exchange early, such as a `TimeoutError`, or a `ValueError` for an overlong line.
    """

    is_connected: bool = False
    status: int = 0
    line: bytes = b""
    location: str = ""
    error: OSError | ValueError | None = None


async def http_get(
    address: str, port: int, path: str, headers: Mapping[str, str], timeout_s: float, *, reads_location: bool = False
) -> HttpProbeOutcome:
    """Send a GET request, skip any interim (1xx) responses, and read the status line of the final response.

    Args:
        headers: replace or add to the default headers.
        reads_location: also read where a redirect points to.
    """
    headers = {"Host": f"{address}:{port}", "User-Agent": "swarmpy-health", "Accept": "*/*", **headers}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    outcome = HttpProbeOutcome()
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(address, port, limit=_MAX_LINE_BYTES)
            outcome.is_connected = True
            try:
                writer.write(f"GET {path} HTTP/1.1\r\n{lines}Connection: close\r\n\r\n".encode("latin-1", "replace"))
                await _read_final_status(reader, outcome)
                if reads_location and outcome.status in _REDIRECTS:
                    outcome.location = await _read_headers(reader)
            finally:
                await abort_connection(writer)
    except (OSError, ValueError) as error:
        outcome.error = error
    return outcome


async def abort_connection(writer: asyncio.StreamWriter) -> None:
    """Close a connection without waiting for the rest of the response."""
    writer.transport.abort()
    with contextlib.suppress(OSError):
        await writer.wait_closed()


async def _read_final_status(reader: asyncio.StreamReader, outcome: HttpProbeOutcome) -> None:
    while True:
        outcome.line = await reader.read(1)
        if outcome.line != b"\n":
            outcome.line += await reader.readline()
        status = int(match[1]) if (match := _STATUS_LINE.match(outcome.line)) else 0
        if not 100 <= status < 200 or status == _SWITCHING_PROTOCOLS:
            outcome.status = status
            return
        outcome.line = b""
        await _read_headers(reader)


async def _read_headers(reader: asyncio.StreamReader) -> str:
    """Read to the end of a response's headers, and return its `Location`, if it has one."""
    location = b""
    while line := (await reader.readline()).strip():
        name, _, value = line.partition(b":")
        if name.lower() == b"location":
            location = value.strip()
    return location.decode("latin-1")
