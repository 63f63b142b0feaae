"""Registry of the volume plugins currently available on this node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.errors import not_found
from swarmpy.model.cluster.node import LATEST
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.volume.callbacks import VolumeChangeCallback, ignore_change
from swarmpy.worker.volume.plugins.discovery import PluginAddress, find_plugins

if TYPE_CHECKING:
    from swarmpy.worker.volume.plugins.protocol import VolumePlugin

POLL_INTERVAL_S: Final = 5.0
"""Poll interval for the plugin directories. There is no notification when a socket starts responding."""

_VOLUME_DRIVER_INTERFACE: Final = "VolumeDriver"


class VolumeDrivers:
    """Finds a node's volume plugins and caches a client for each."""

    def __init__(
        self, directories: Sequence[Path], clock: Clock, on_change: VolumeChangeCallback = ignore_change
    ) -> None:
        self._directories = directories
        self._clock = clock
        self._plugins: dict[tuple[str, PluginAddress], VolumePlugin] = {}
        self._reported: tuple[str, ...] = ()
        self._on_change = on_change

    async def names(self) -> tuple[str, ...]:
        """Return the names of the drivers that respond."""
        plugins = await self.all()
        return tuple(sorted(plugin.name for plugin in plugins))

    async def names_to_report(self) -> tuple[str, ...]:
        """Return the driver names to report to the managers, and remember them as reported."""
        self._reported = await self.names()
        return self._reported

    async def all(self) -> list[VolumePlugin]:
        """Return the drivers that respond."""
        return [plugin for plugin, interfaces in await self._activate() if _VOLUME_DRIVER_INTERFACE in interfaces]

    async def unresponsive(self) -> list[str]:
        """Return the names of the plugins that have a socket or file but have never responded."""
        return [plugin.name for plugin, interfaces in await self._activate() if not interfaces]

    async def _activate(self) -> list[tuple[VolumePlugin, tuple[str, ...]]]:
        plugins = [self._plugin(name, address) for name, address in sorted(find_plugins(self._directories).items())]
        return list(zip(plugins, await asyncio.gather(*(plugin.implements() for plugin in plugins)), strict=True))

    def get(self, name: str) -> VolumePlugin:
        """Return a driver by name, without checking that it responds.

        Raises:
            SwarmError: NOT_FOUND if there is no such driver.
        """
        name = name.removesuffix(LATEST)
        address = find_plugins(self._directories).get(name)
        if address is None:
            directories = ", ".join(map(str, self._directories)) or "no directories"
            raise not_found(f"this node has no volume driver {name} (searched for plugins in {directories})")
        return self._plugin(name, address)

    async def changes(self) -> AsyncGenerator[tuple[str, ...], None]:
        """Poll the drivers, and yield their names whenever these differ from the last result of `names_to_report`."""
        while True:
            await self._clock.sleep(until_tick_s(self._clock, POLL_INTERVAL_S))
            names = await self.names()
            if names != self._reported:
                yield names

    def _plugin(self, name: str, address: PluginAddress) -> VolumePlugin:
        # Imported lazily: only nodes with plugins need it.
        from swarmpy.worker.volume.plugins.protocol import VolumePlugin

        key = (name, address)
        if key not in self._plugins:
            self._plugins = {k: plugin for k, plugin in self._plugins.items() if k[0] != name}
            self._plugins[key] = VolumePlugin(name, address, self._clock, self._on_change)
        return self._plugins[key]
