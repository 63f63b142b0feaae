"""The addresses that have answered a probe since this machine booted.

Outside the mesh, a firewall may block probes, so a silent peer counts as unreachable only if it has answered before.
The addresses are kept in a file, so that a restarted worker also detects a peer that was lost before it started.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.files import write_atomic

_log: Final = structlog.get_logger()


class ContactedPeers:
    """The addresses of the peers that have answered a probe since boot. `run` saves them after each change."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._changed = asyncio.Event()
        try:
            self.addresses = frozenset(path.read_text(errors="replace").split())
        except FileNotFoundError:
            self.addresses = frozenset()

    def add(self, addresses: Collection[str]) -> None:
        if not self.addresses.issuperset(addresses):
            self._set(self.addresses.union(addresses))

    def discard(self, address: str) -> None:
        if address in self.addresses:
            self._set(self.addresses - {address})

    async def run(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            text = "".join(f"{address}\n" for address in sorted(self.addresses))
            try:
                await asyncio.to_thread(write_atomic, self._path, text.encode(), durable=False)
            except SwarmError as error:
                _log.warning("contacted_peers_write_failed", error=error.message)

    def _set(self, addresses: frozenset[str]) -> None:
        self.addresses = addresses
        self._changed.set()
