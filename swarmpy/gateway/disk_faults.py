"""The faults of the node's disk. The gateway asks the worker, since a manager on such a disk cannot report them."""

from __future__ import annotations

import asyncio
import math
from typing import Final

from swarmpy.client import Client
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.host_programs import ProgramFault, ProgramUse, faults_for
from swarmpy.util.clock import Clock

MAX_AGE_S: Final = 5.0
_TIMEOUT_S: Final = 1.5  # the worker waits up to a second for containerd, and the user's client for two


class DiskFaults:
    """Asks only on demand, and at most once in `MAX_AGE_S`. No handler gets the node's client."""

    def __init__(self, node: Client, clock: Clock) -> None:
        self._node, self._clock = node, clock
        self._lock = asyncio.Lock()
        self._faults: tuple[ProgramFault, ...] = ()
        self._expires_s = -math.inf

    async def get(self) -> tuple[ProgramFault, ...]:
        async with self._lock:
            if self._clock.monotonic() >= self._expires_s:
                self._faults, self._expires_s = await self._ask(), self._clock.monotonic() + MAX_AGE_S
        return self._faults

    async def _ask(self) -> tuple[ProgramFault, ...]:
        try:
            node = await self._node.node.info(timeout_s=_TIMEOUT_S)
        except SwarmError:  # the worker is restarting; the user then gets the manager's own error
            return ()
        return tuple(faults_for(node.description.program_faults, (ProgramUse.DISK,)))
