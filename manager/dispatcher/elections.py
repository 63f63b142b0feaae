"""Holds new sessions during an election, so that their workers need not search for a leader that does not exist yet.

A worker that is refused tries the next manager, and each attempt costs both sides a TLS handshake. The handshakes of
many workers would also delay the votes, which arrive on the same event loop.
"""

from __future__ import annotations

import asyncio
from typing import Final

from swarmpy.util.clock import Clock, wait_with_timeout

MAX_HOLD_S: Final = 2.0
"""How long new sessions may be kept waiting, from the start of an election. A manager without a leader for longer may
be cut off."""


class ElectionHold:
    """Makes new sessions wait while an election is in progress, until this manager can accept or redirect them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._deadline_s = 0.0
        self._is_over = asyncio.Event()
        self._is_over.set()

    def start(self) -> None:
        """Record that there is no leader, or that this manager is the leader but its dispatcher is not running yet."""
        if self._is_over.is_set():
            self._is_over.clear()
            self._deadline_s = self._clock.monotonic() + MAX_HOLD_S

    def end(self) -> None:
        """Record that this manager can accept sessions, or redirect them to the leader."""
        self._is_over.set()

    async def wait(self) -> None:
        """Wait until the election is over, or has taken `MAX_HOLD_S`."""
        if not self._is_over.is_set() and (remaining_s := self._deadline_s - self._clock.monotonic()) > 0:
            await wait_with_timeout(self._clock, remaining_s, self._is_over.wait())
