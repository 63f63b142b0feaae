"""Lets the nodes of a large swarm come back to a new leader before its control loops work.

gRPC takes one new call in a turn of the event loop. While loops make the turns long, thousands of nodes wait longer
than they are willing to, and begin anew with a handshake: most of them would never get a session.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from swarmpy.clock import Clock

FEW: Final = 100
"""So many nodes get their sessions beside any other work."""
QUIET_S: Final = 1.0
"""If none has come for so long, none is waiting."""
_LOOK_S: Final = 0.1


class RollCall:
    """The nodes that lived when this manager began to lead, and have had no session since."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._missing: set[str] = set()
        self._last_came_s = -math.inf

    def begin(self, node_ids: Iterable[str]) -> None:
        self._missing = set(node_ids)

    def came(self, node_id: str) -> None:
        """Note that a node has a session. Only its first one counts, so each node holds the loops up once at most."""
        if node_id in self._missing:
            self._missing.remove(node_id)
            self._last_came_s = self._clock.monotonic()

    def give_up(self, node_id: str) -> None:
        """Wait for a node no longer: it is DOWN, or removed."""
        self._missing.discard(node_id)

    async def give_way(self) -> None:
        """Wait as long as many nodes are missing, and they keep coming."""
        while len(self._missing) > FEW and self._clock.monotonic() - self._last_came_s < QUIET_S:
            await self._clock.sleep(_LOOK_S)
