"""Pauses the control loops of a new leader while the nodes of a large cluster reconnect.

gRPC accepts one new call per event loop iteration. If the control loops make iterations slow, thousands of nodes time
out and repeat their TLS handshakes, and most never get a session.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from swarmpy.clock import Clock

FEW: Final = 100
"""This many nodes can reconnect without pausing other work."""
QUIET_S: Final = 1.0
"""If no node has connected for this long, none is assumed to be waiting."""
_LOOK_S: Final = 0.1


class ReconnectTracker:
    """Tracks the nodes that were up when this manager became leader and have not reconnected yet."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._missing: set[str] = set()
        self._last_came_s = -math.inf

    def begin(self, node_ids: Iterable[str]) -> None:
        self._missing = set(node_ids)

    def came(self, node_id: str) -> None:
        """Record that a node has connected.

        Only its first session counts, so each node delays the loops at most once.
        """
        if node_id in self._missing:
            self._missing.remove(node_id)
            self._last_came_s = self._clock.monotonic()

    def give_up(self, node_id: str) -> None:
        """Stop waiting for a node that is DOWN or removed."""
        self._missing.discard(node_id)

    async def give_way(self) -> None:
        """Wait while many nodes are missing and nodes are still reconnecting."""
        while len(self._missing) > FEW and self._clock.monotonic() - self._last_came_s < QUIET_S:
            await self._clock.sleep(_LOOK_S)
