"""The state of an inbound peer stream, shared by the main loop, which serves it, and the Raft thread."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

MOST_UNREAD_BYTES: Final = 8 * 1024 * 1024
MOST_ANSWERS: Final = 1024


class InboundPeerStream:
    """An inbound peer stream. The main loop writes all fields except `consumed_bytes`, which the Raft thread does.

    Args:
        member_id: the member that opened the stream.
        addr: its advertised host:port, or empty.
    """

    def __init__(self, member_id: int, addr: str = "") -> None:
        self.member_id, self.addr = member_id, addr
        self.consumed_bytes = 0
        self.is_waiting = False
        self._taken_bytes = 0
        self._room = asyncio.Event()
        self._answers: deque[bytes] = deque()
        self._more = asyncio.Event()
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def room(self, size_bytes: int) -> None:
        """Count a received batch, and wait while the Raft thread has too much unread data (backpressure)."""
        self._taken_bytes += size_bytes
        while True:
            self._room.clear()
            self.is_waiting = True  # set before the check, so that no wake-up is lost
            if self._taken_bytes - self.consumed_bytes <= MOST_UNREAD_BYTES:
                self.is_waiting = False
                return
            await self._room.wait()

    def consumed(self) -> None:
        """Wake `room` after the Raft thread has consumed data."""
        self._room.set()

    def answer(self, data: bytes) -> None:
        """Queue a response batch. If the queue is full, the oldest one is dropped."""
        if len(self._answers) >= MOST_ANSWERS:
            self._answers.popleft()
        self._answers.append(data)
        self._more.set()

    async def next_answer(self) -> bytes:
        """Wait for the next response batch to send."""
        while not self._answers:
            self._more.clear()
            await self._more.wait()
        return self._answers.popleft()

    def end(self) -> None:
        """End the stream from this side."""
        if not self.ended.done():
            self.ended.set_result(None)
