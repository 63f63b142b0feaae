"""The nodes' replies to a log request, and their merge in time order."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import ExitStack
from operator import attrgetter
from typing import Final, Protocol

import msgspec

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import Node
from swarmpy.model.logs.search import FoundLine, LoggedTask, LogPage
from swarmpy.util.clock import Clock, wait_with_timeout

REPLY_TIMEOUT_S: Final = 10.0
RECONNECT_TIMEOUT_S: Final = 5.0
"""How long to wait for a ready node to reconnect to the leader. All nodes must reconnect after an election."""
MAX_LAST_BYTES: Final = 32 << 20
_POLL_S: Final = 0.1
_TIME: Final = attrgetter("at")
_DECODER: Final = msgspec.msgpack.Decoder(LogPage)

Entry = tuple[FoundLine, LoggedTask]


class NodeLogRequests(Protocol):
    """The part of a node's session that carries log requests."""

    def open(self, request: pb.LogRequest) -> asyncio.Queue[pb.LogReply]: ...
    def request_next(self, request_id: str) -> None: ...
    def close(self, request_id: str) -> None: ...


class NodeResult:
    """One node's replies to a log request. It holds one page of lines while the next page is being fetched.

    Attributes:
        problem: why lines may be missing, as the rest of a sentence that starts with the node's name.
        has_tasks: the store lists a selected task on the node.
        task_count: the number of selected logs on the node.
        searched_at: the node's time when it started the search, or 0 if it has not.
    """

    def __init__(self, node: Node, clock: Clock) -> None:
        self.node = node
        self.has_tasks = False
        self.problem = ""
        self.task_count = self.purged_bytes = 0
        self.searched_at = 0.0
        self.page = LogPage()
        self.is_done = True
        self._clock = clock
        self._replies: asyncio.Queue[pb.LogReply] = asyncio.Queue()
        self._request_next: Callable[[], None] | None = None

    async def start(
        self, request: pb.LogRequest, get_requests: Callable[[str], NodeLogRequests | None], stack: ExitStack
    ) -> None:
        """Send the log request to the node, and wait for the first result. The request is closed when `stack` exits."""
        if self.node.description.is_outdated:
            self.problem = "runs a release that is too old for this swarm: upgrade it"
            return
        deadline_s = self._clock.monotonic() + RECONNECT_TIMEOUT_S
        while (requests := get_requests(self.node.id)) is None:
            if self.node.is_down or self._clock.monotonic() >= deadline_s:
                self.problem = "is down" if self.node.is_down else "is not connected"
                return
            await self._clock.sleep(_POLL_S)
        try:
            self._replies = requests.open(request)
        except SwarmError as error:
            self.problem = error.message
            return
        stack.callback(requests.close, request.id)
        self._request_next, self.is_done = lambda: requests.request_next(request.id), False
        await self.fill()

    async def fill(self) -> None:
        """Wait until there are lines, or the node is done."""
        while not (self.page.lines or self.is_done):
            reply = await self._receive()
            self.problem, self.is_done = reply.problem or self.problem, reply.done
            self.task_count += reply.tasks
            self.purged_bytes += reply.purged_bytes
            self.searched_at = self.searched_at or reply.searched_at
            try:
                self.page = self._decode(reply.page)
            except ValueError as error:
                self.problem, self.is_done = f"sent an invalid reply: {error}", True
            if not self.is_done and self._request_next is not None:
                self._request_next()

    def take_until(self, at: float) -> list[Entry]:
        """Remove and return the page's lines up to a time."""
        lines, tasks = self.page.lines, self.page.tasks
        count = len(lines) if lines[-1].at <= at else bisect_right(lines, at, key=_TIME)
        taken = [(line, tasks[line.task_id]) for line in lines[:count]]
        del lines[:count]
        return taken

    async def _receive(self) -> pb.LogReply:
        reply = pb.LogReply(done=True, problem=f"did not respond within {REPLY_TIMEOUT_S:g} s")

        async def receive() -> None:
            reply.CopyFrom(await self._replies.get())

        await wait_with_timeout(self._clock, REPLY_TIMEOUT_S, receive())
        return reply

    def _decode(self, data: bytes) -> LogPage:
        page = _DECODER.decode(data) if data else LogPage()
        if not all(line.task_id in page.tasks and line.at >= 0 for line in page.lines):
            raise ValueError("a line has no task or no time")
        tasks = {key: msgspec.structs.replace(task, id=key, node_id=self.node.id) for key, task in page.tasks.items()}
        return LogPage(page.lines, tasks)


async def merge(results: Sequence[NodeResult]) -> AsyncGenerator[list[Entry]]:
    """Yield the log lines of all nodes in time order. Each result must already have been started.

    No node can still send a line older than the end of its current page. So each round takes the lines up to the
    earliest such end, which empties at least one page.
    """
    while active := [result for result in results if result.page.lines]:
        horizon = min(result.page.lines[-1].at for result in active)
        entries = [entry for result in active for entry in result.take_until(horizon)]
        if len(active) > 1:
            entries.sort(key=lambda entry: entry[0].at)
        yield entries
        for result in active:
            await result.fill()


async def last_entries(batches: AsyncGenerator[list[Entry]], count: int) -> tuple[Iterable[Entry], bool]:
    """Return the last `count` entries, and whether fewer were kept because they exceed `MAX_LAST_BYTES`."""
    kept: deque[Entry] = deque()
    size_bytes, is_cut = 0, False
    async for entries in batches:
        for entry in entries:
            kept.append(entry)
            size_bytes += len(entry[0].data)
            while len(kept) > count or size_bytes > MAX_LAST_BYTES:
                is_cut = len(kept) <= count
                size_bytes -= len(kept.popleft()[0].data)
    return kept, is_cut and len(kept) < count
