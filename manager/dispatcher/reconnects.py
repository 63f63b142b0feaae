"""Pauses the control loops while the nodes of a large cluster reconnect, to a new leader or after a partition.

gRPC accepts one new call per event loop iteration. If the control loops make iterations slow, thousands of nodes time
out and repeat their TLS handshakes, and most never get a session.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from swarmpy.util.aio.stalls import note_progress
from swarmpy.util.clock import Clock

MAX_UNTHROTTLED_NODES: Final = 100
"""This many nodes can reconnect without pausing other work."""
IDLE_TIMEOUT_S: Final = 1.0
"""After this long without a new connection, assume that no more nodes are trying to reconnect."""
_POLL_INTERVAL_S: Final = 0.1


class ReconnectTracker:
    """Tracks the nodes that are expected to reconnect, after a leader election or a network partition."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._missing: set[str] = set()
        self._last_connect_s = -math.inf

    @property
    def missing_count(self) -> int:
        return len(self._missing)

    def expect(self, node_ids: Iterable[str]) -> None:
        self._missing = set(node_ids)

    def expect_return(self, node_id: str) -> None:
        """Wait for a node that is DOWN, because it will probably return together with many others."""
        self._missing.add(node_id)

    def record_connect(self, node_id: str) -> None:
        """Record that a node has connected.

        Only its first session counts, so each node delays the control loops at most once.
        """
        if node_id in self._missing:
            self._missing.remove(node_id)
            self._last_connect_s = self._clock.monotonic()

    def forget(self, node_id: str) -> None:
        """Stop waiting for a node that is DOWN or removed."""
        self._missing.discard(node_id)

    async def throttle(self) -> None:
        """Wait while many nodes are missing and nodes are still reconnecting."""
        while (
            len(self._missing) > MAX_UNTHROTTLED_NODES
            and self._clock.monotonic() - self._last_connect_s < IDLE_TIMEOUT_S
        ):
            note_progress()
            await self._clock.sleep(_POLL_INTERVAL_S)
