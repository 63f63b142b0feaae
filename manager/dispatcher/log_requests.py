"""The leader's end of a log search or purge on one node."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError

MAX_OPEN_REQUESTS: Final = 64


class SessionLogRequests:
    """The open log requests of one session. `wake` is called when there is a message to send to the node."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._replies: dict[str, asyncio.Queue[pb.LogReply]] = {}
        self._unsent: deque[pb.LogRequest] = deque()

    def open(self, request: pb.LogRequest) -> asyncio.Queue[pb.LogReply]:
        """Send the first message of a request, and return the queue that receives its replies. Call `close` afterwards.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED, with a message that continues a sentence about the node.
        """
        if max(len(self._replies), len(self._unsent)) >= MAX_OPEN_REQUESTS:
            raise SwarmError(Code.RESOURCE_EXHAUSTED, "has too many open log searches; stop some of them")
        replies = self._replies[request.id] = asyncio.Queue(2)  # one reply, and the end of the session
        self._send(request)
        return replies

    def request_next(self, request_id: str) -> None:
        self._send(pb.LogRequest(id=request_id, next_page=True))

    def close(self, request_id: str) -> None:
        del self._replies[request_id]
        self._send(pb.LogRequest(id=request_id, cancel=True))

    def deliver(self, reply: pb.LogReply) -> None:
        """Pass on a reply, unless its request is closed or the node was not asked for it."""
        replies = self._replies.get(reply.id)
        if replies is not None and replies.empty():
            replies.put_nowait(reply)

    def abandon(self) -> None:
        """End all requests, because the session has ended."""
        for replies in self._replies.values():
            if not replies.full():
                replies.put_nowait(pb.LogReply(done=True, problem="was disconnected"))

    def take_messages(self) -> Iterator[pb.ManagerMessage]:
        while self._unsent:
            yield pb.ManagerMessage(log_request=self._unsent.popleft())

    def _send(self, request: pb.LogRequest) -> None:
        self._unsent.append(request)
        self._wake()
