"""The state of an inbound peer stream, shared by the main loop, which serves it, and the Raft thread."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

MAX_UNREAD_BYTES: Final = 8 * 1024 * 1024
MAX_QUEUED_RESPONSES: Final = 1024


class InboundPeerStream:
    """An inbound peer stream. The Raft thread writes `consumed_bytes`, and the main loop writes all other fields.

    Args:
        member_id: the member that opened the stream.
        addr: its advertised host:port, or empty.
    """

    def __init__(self, member_id: int, addr: str = "") -> None:
        self.member_id, self.addr = member_id, addr
        self.consumed_bytes = 0
        self.is_waiting = False
        self._received_bytes = 0
        self._has_capacity = asyncio.Event()
        self._responses: deque[bytes] = deque()
        self._has_responses = asyncio.Event()
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def wait_for_capacity(self, size_bytes: int) -> None:
        """Count a received batch, and wait while the Raft thread has too much unread data (backpressure)."""
        self._received_bytes += size_bytes
        while True:
            self._has_capacity.clear()
            self.is_waiting = True  # set before the check, so that no wake-up is lost
            if self._received_bytes - self.consumed_bytes <= MAX_UNREAD_BYTES:
                self.is_waiting = False
                return
            await self._has_capacity.wait()

    def notify_consumed(self) -> None:
        """Wake `wait_for_capacity` after the Raft thread has consumed data."""
        self._has_capacity.set()

    def queue_response(self, data: bytes) -> None:
        """Queue a response batch. If the queue is full, the oldest one is dropped."""
        if len(self._responses) >= MAX_QUEUED_RESPONSES:
            self._responses.popleft()
        self._responses.append(data)
        self._has_responses.set()

    async def next_response(self) -> bytes:
        """Wait for the next response batch to send."""
        while not self._responses:
            self._has_responses.clear()
            await self._has_responses.wait()
        return self._responses.popleft()

    def end(self) -> None:
        """End the stream from this side."""
        if not self.ended.done():
            self.ended.set_result(None)
