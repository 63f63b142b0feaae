"""The mark of the newest state that this node was sent, by which restored managers learn that they lack it."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.clock import Clock
from swarmpy.util.files import write_atomic

WRITE_INTERVAL_S: Final = 1.0
_log: Final = structlog.get_logger()


class StateMarkFile:
    """Keeps the latest mark, and stores it in the background, so that no update waits for the disk.

    The managers ignore a mark that they have not signed for this node, such as one from a former swarm.
    """

    def __init__(self, path: Path, clock: Clock) -> None:
        self._path, self._clock = path, clock
        self._changed = asyncio.Event()
        try:
            self.mark = path.read_bytes()
        except OSError as error:
            self.mark = b""
            if not isinstance(error, FileNotFoundError):
                _log.warning("state_mark_not_read", error=str(error))

    def set(self, mark: bytes) -> None:
        if mark != self.mark:
            self.mark = mark
            self._changed.set()

    async def run(self) -> None:
        """Store the mark after changes, until cancelled. A failed write is repeated with the next mark."""
        is_failing = False
        while True:
            await self._changed.wait()
            self._changed.clear()
            try:
                await asyncio.to_thread(write_atomic, self._path, self.mark)
            except SwarmError as error:
                if not is_failing:
                    _log.warning("state_mark_not_stored", error=error.message)
                is_failing = True
            else:
                is_failing = False
            await self._clock.sleep(WRITE_INTERVAL_S)
