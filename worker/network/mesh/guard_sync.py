"""The control loop that maintains the mesh's guards: the route and firewall rules that keep its traffic encrypted.

It also updates the ports in those rules when the endpoints change.

`guards` is imported lazily, because a node without a mesh does not need it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.worker.network.mesh.guard_ports import GuardedPorts, guarded_ports
from swarmpy.worker.network.mesh.layout import MeshLayout
from swarmpy.worker.network.repair_loop import keep_repaired
from swarmpy.worker.network.view import NetworkView

if TYPE_CHECKING:
    from swarmpy.worker.machine.netfilter.table import TableSync

PORTS_INTERVAL_S: Final = 0.2
"""The minimum time between two updates of the firewall's port sets. Each update reads the ports of all tasks."""
_log = structlog.get_logger()


class MeshGuardSync:
    """Installs the mesh's route and firewall rules (its guards), and restores them after a firewall reload or the like.

    Attributes:
        layout: the layout that is guarded; None without a mesh.
        problems: messages about firewalls that drop the mesh's traffic, or about guards that cannot be restored.
    """

    def __init__(
        self,
        key: str,
        layout: MeshLayout | None,
        view: Callable[[], NetworkView],
        saved_view: Callable[[], NetworkView],
        on_check: Callable[[], None],
        clock: Clock,
    ) -> None:
        """Create the loop.

        Args:
            key: the node's key.
            view: returns the cluster's endpoints.
            saved_view: reads the endpoints that were saved last. It blocks.
            on_check: called whenever `problems` may have changed.
        """
        self._key, self._view, self._on_check, self._clock = key, view, on_check, clock
        self._saved_view, self.layout = saved_view, layout
        self.problems: tuple[str, ...] = ()
        self._is_installed = False
        self._ports: GuardedPorts | None = None
        self._kernel = asyncio.Lock()
        self._layout_set = asyncio.Event()
        self._repair_needed = asyncio.Event()
        self._endpoints_changed = asyncio.Event()

    @cached_property
    def _table(self) -> TableSync:
        from swarmpy.worker.machine.netfilter.table import TableSync

        return TableSync()

    def wake(self) -> None:
        """Notify the loop that the endpoints have changed."""
        self._endpoints_changed.set()

    async def set_layout(self, layout: MeshLayout | None) -> None:
        """Install the mesh's route and firewall rules for `layout`. If `layout` is None, remove them.

        Raises:
            SwarmError: the kernel rejects a change.
        """
        async with self._kernel:
            if layout is not None and (layout != self.layout or not self._is_installed):
                await self._install(layout)
            elif layout is None:  # even if `self.layout` is None, since a previous worker may have left the rules
                from swarmpy.worker.network.mesh.guards import remove_guards

                await run_to_completion(asyncio.to_thread(remove_guards, self._key))
                self._report(())
            self.layout = layout
        self._layout_set.set()
        self.wake()

    async def run(self) -> None:
        """Maintain the mesh's route and firewall rules until cancelled. They stay in the kernel afterwards."""
        while self.layout is None:
            self._layout_set.clear()
            await self._layout_set.wait()
        async with asyncio.TaskGroup() as group:
            group.create_task(keep_repaired(self._repair, self._repair_needed, self._clock))
            group.create_task(self._follow_ports())

    async def _repair(self) -> None:
        async with self._kernel:
            try:
                if self.layout is not None:
                    await self._install(self.layout)
            except SwarmError as error:
                self._report((f"the nftables rules of the mesh cannot be restored: {error.message}",))

    async def _install(self, layout: MeshLayout) -> None:
        from swarmpy.worker.network.mesh.guards import install_guards

        if self._ports is None:
            saved = await asyncio.to_thread(self._saved_view)
            self._ports = guarded_ports(saved.services, saved.host_ports, str(layout.address))
        install = asyncio.to_thread(install_guards, self._table, self._key, layout, self._ports)
        self._report(await run_to_completion(install))
        self._is_installed = True

    def _report(self, problems: tuple[str, ...]) -> None:
        for message in problems:
            if message not in self.problems:
                _log.warning("mesh_firewall_problem", what=message)
        self.problems = problems
        self._on_check()

    async def _follow_ports(self) -> None:
        from swarmpy.worker.network.mesh.guards import set_guarded_ports

        while True:
            await self._endpoints_changed.wait()
            self._endpoints_changed.clear()
            async with self._kernel:
                layout, view = self.layout, self._view()
                if layout is None or not view.is_known:
                    continue
                ports = guarded_ports(view.services, view.host_ports, str(layout.address))
                if ports != self._ports:
                    self._ports = ports
                    try:
                        update = asyncio.to_thread(set_guarded_ports, self._table, self._key, layout, ports)
                        await run_to_completion(update)
                    except SwarmError as error:
                        _log.warning("mesh_ports_update_failed", error=error.message)
                        self._repair_needed.set()
            await self._clock.sleep(PORTS_INTERVAL_S)
