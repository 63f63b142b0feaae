"""The leader's log searches and purges during one session.

The leader asks for each page, so a slow reader holds up neither the session nor more than one page of memory.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Final

import msgspec
import structlog

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import SwarmError
from swarmpy.linux import syscalls
from swarmpy.model.logs.search import LogQuery, LogSelector
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.logs.catalog import LogCatalog
from swarmpy.worker.logs.scan import ScanJob, scan_from_file

MAX_REQUESTS: Final = 32
KEEPALIVE_S: Final = 1.0
"""After this long without a result, an empty reply tells the leader that the node is still working."""
MAX_SILENCE_S: Final = 600.0
_log = structlog.get_logger()


@dataclass(slots=True)
class _OpenRequest:
    """A log request in progress. `replies` holds the next reply, and `wanted` is set while the leader awaits it."""

    replies: asyncio.Queue[pb.LogReply] = field(default_factory=lambda: asyncio.Queue(1))
    wanted: asyncio.Event = field(default_factory=asyncio.Event)
    runner: asyncio.Task[None] | None = None


class SessionLogRequests:
    """Serves the leader's log searches and purges. `send` queues a reply; each request has at most one queued."""

    def __init__(
        self,
        catalog: LogCatalog,
        node_id: str,
        send: Callable[[pb.LogReply], None],
        clock: Clock,
        group: asyncio.TaskGroup,
    ) -> None:
        self._catalog, self._node_id = catalog, node_id
        self._send = send
        self._clock = clock
        self._group = group
        self._open: dict[str, _OpenRequest] = {}

    def put(self, message: pb.LogRequest) -> None:
        request = self._open.get(message.id)
        if request is not None:
            if message.cancel and request.runner is not None:
                del self._open[message.id]
                request.runner.cancel()
            request.wanted.set()
        elif message.WhichOneof("step") in ("search", "purge"):
            self._start(message)

    def close(self) -> None:
        """Cancel all requests when the session ends."""
        for request_id in tuple(self._open):
            self.put(pb.LogRequest(id=request_id, cancel=True))

    def _start(self, message: pb.LogRequest) -> None:
        if len(self._open) >= MAX_REQUESTS:
            problem = f"is already running {MAX_REQUESTS} log searches; stop some of them"
            self._send(pb.LogReply(id=message.id, done=True, problem=problem))
            return
        request = self._open[message.id] = _OpenRequest()
        request.wanted.set()
        request.runner = self._group.create_task(self._serve(message, request))

    async def _serve(self, message: pb.LogRequest, request: _OpenRequest) -> None:
        async with asyncio.TaskGroup() as group:
            producer = group.create_task(self._produce(message, request.replies))
            await self._respond(message.id, request)
            producer.cancel()
        self._open.pop(message.id, None)

    async def _respond(self, request_id: str, request: _OpenRequest) -> None:
        silent_s, reply = 0.0, pb.LogReply()

        async def take() -> None:
            reply.CopyFrom(await request.replies.get())

        while not reply.done:
            await request.wanted.wait()
            request.wanted.clear()
            reply = pb.LogReply()
            await wait_with_timeout(self._clock, KEEPALIVE_S, take())
            silent_s = 0.0 if reply.ListFields() else silent_s + KEEPALIVE_S
            if silent_s >= MAX_SILENCE_S:
                reply.done, reply.problem = True, f"found nothing in {MAX_SILENCE_S:g} s and gave up; check its disk"
            reply.id = request_id
            self._send(reply)

    async def _produce(self, message: pb.LogRequest, replies: asyncio.Queue[pb.LogReply]) -> None:
        try:
            if message.HasField("purge"):
                await replies.put(await self._purge(msgspec.msgpack.decode(message.purge, type=LogSelector)))
                return
            async with aclosing(self._search(msgspec.msgpack.decode(message.search, type=LogQuery))) as results:
                async for reply in results:
                    await replies.put(reply)
        except (SwarmError, OSError, msgspec.DecodeError) as error:
            _log.warning("log_request_failed", error=str(error))
            await replies.put(pb.LogReply(done=True, problem=f"failed: {error}"))

    async def _search(self, query: LogQuery) -> AsyncGenerator[pb.LogReply]:
        now = self._clock.now()
        logs = await self._catalog.select(query.selector, self._node_id)
        has_lines = bool(logs) and 0 not in (query.tail, query.last)
        yield pb.LogReply(tasks=len(logs), searched_at=now, done=not has_lines)
        if not has_lines:
            return
        if query.ends_now:
            query = msgspec.structs.replace(query, until=min(query.until or now, now))
        # The search is passed in a file, because it is too large for the subprocess's arguments.
        with os.fdopen(syscalls.memfd_create("log-search"), "w+b") as file:
            file.write(msgspec.msgpack.encode(ScanJob(query, tuple(logs))))
            file.seek(0)
            async with aclosing(self._catalog.store.processes.stream(scan_from_file, file)) as values:
                async for value in values:
                    yield pb.LogReply(page=value) if isinstance(value, bytes) else pb.LogReply(problem=value)
        yield pb.LogReply(done=True)

    async def _purge(self, selector: LogSelector) -> pb.LogReply:
        logs = await self._catalog.select(selector, self._node_id)
        sizes = [await self._catalog.purge(log.task.id) for log in logs]
        sizes.append(await self._catalog.purge_requests(selector, self._node_id))
        _log.info("logs_purged", ref=selector.ref, tasks=len(logs), size_bytes=sum(sizes))
        return pb.LogReply(done=True, tasks=len(logs), purged_bytes=sum(sizes))
