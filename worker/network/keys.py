"""Installation of the encrypted networks' keys, as sent by the managers, in the kernel."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.networking.network_keys import KeyRing
from swarmpy.util.clock import Clock
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.network.kernel_thread import NetworkThread

if TYPE_CHECKING:
    from swarmpy.worker.network.host_network import HostNetwork

RETRY_DELAY_S: Final = 1.0
_log = structlog.get_logger()


class NetworkKeySync:
    """Holds the latest key ring and applies it to IPsec. The ring is not persisted: the kernel keeps its own keys."""

    def __init__(self, thread: NetworkThread, clock: Clock) -> None:
        self._thread = thread
        self._clock = clock
        self._wake = asyncio.Event()
        self.ring: KeyRing = ()

    def set_ring(self, ring: KeyRing) -> None:
        """Accept a new key ring. It takes effect as soon as the network thread is open."""
        self.ring = ring
        self._wake.set()

    async def run(self) -> None:
        """Apply ring changes until cancelled. Whoever opens a new `HostNetwork` must pass it the current `ring`."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            try:
                with attempt(Activity.NETWORK, "encryption keys"):
                    await self._thread.open()
                    await self._thread.submit(partial(_install_keys, self.ring))
            except SwarmError as error:
                _log.warning("network_key_install_failed", error=error.message)
                self._wake.set()
                await self._clock.sleep(RETRY_DELAY_S)


def _install_keys(ring: KeyRing, machine: HostNetwork) -> None:
    machine.ipsec.set_keys(ring)
