"""Progress streams for pulls, pushes and builds: one JSON message per line."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, TypeAlias

import structlog

from swarmpy.engine_api.errors import translate_error
from swarmpy.errors import SwarmError

Document: TypeAlias = Mapping[str, Any]
ProgressQueue: TypeAlias = "asyncio.Queue[Document]"
_MAX_QUEUED_MESSAGES: Final = 1000

log = structlog.get_logger()


async def stream_progress(work: Callable[[ProgressQueue], Awaitable[Iterable[Document]]]) -> AsyncGenerator[bytes]:
    """Run `work` and yield the messages that it queues. Then yield the messages that it returns, or its error.

    An error before the first message is raised instead, so that it becomes an HTTP error.
    """
    queue: ProgressQueue = asyncio.Queue(_MAX_QUEUED_MESSAGES)
    task = asyncio.ensure_future(work(queue))
    started = False
    try:
        while True:
            next_message = asyncio.ensure_future(queue.get())
            await asyncio.wait((task, next_message), return_when=asyncio.FIRST_COMPLETED)
            if not next_message.done():
                next_message.cancel()
                break
            started = True
            yield _line(next_message.result())
        try:
            last = task.result()
        except SwarmError as error:
            if not started:
                raise
            last = _error_messages(translate_error(error).message)
        except Exception:
            if not started:
                raise
            log.exception("request_failed")  # the response has started, so report the error in the stream
            last = _error_messages("this is a bug; see the node's log for details")
        for document in last:
            yield _line(document)
    finally:
        task.cancel()


def _error_messages(message: str) -> tuple[Document, ...]:
    return ({"errorDetail": {"message": message}, "error": message},)


def _line(document: Document) -> bytes:
    return json.dumps(document).encode() + b"\r\n"
