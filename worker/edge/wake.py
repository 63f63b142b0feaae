"""The socket on which HAProxy reports requests that wait for a service that scales to zero."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog

log = structlog.get_logger()

_TIMEOUT_S: Final = 5.0
_MAX_LINE_BYTES: Final = 128


async def listen_for_wake_requests(path: Path, on_request: Callable[[str], None]) -> asyncio.Server:
    """Pass the service ID that each connection sends to `on_request`.

    The socket's parent directories must admit only this user, and HAProxy inside its chroot.
    """

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                on_request((await reader.readline()).decode().strip())
            writer.write(b"ok\n")
        except (OSError, ValueError) as error:
            log.warning("wake_request_failed", error=repr(error))
        finally:
            writer.close()

    server = await asyncio.start_unix_server(serve, path, limit=_MAX_LINE_BYTES)
    await asyncio.to_thread(path.chmod, 0o666)
    return server
