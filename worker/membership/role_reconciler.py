"""Runs this node's manager process exactly while its certificate has the manager role."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.states import NodeRole
from swarmpy.util.clock import Clock
from swarmpy.worker.concurrency.activities import attempt

log = structlog.get_logger()

RETRY_S: Final = 1.0


class ManagerControl(Protocol):
    """Controls this node's manager process."""

    async def run(self) -> None:
        """Start the manager if it is not running, without waiting for it."""

    async def stop(self) -> None:
        """Stop the manager, and keep its state."""

    async def erase(self) -> None:
        """Stop the manager and delete any state that it has stored."""


class ManagerRoleReconciler:
    """Starts or stops the manager process to match the node's role.

    It also reconciles at start-up, because the previous worker may have died before it notified swarmpyd.

    Args:
        role: returns the role in the node's certificate.
        lock: held while reconciling; shared with all other code that starts or stops the manager.
        is_clone: returns whether this machine is refused as a clone, and so must run no manager.
    """

    def __init__(
        self,
        manager: ManagerControl,
        role: Callable[[], NodeRole],
        clock: Clock,
        lock: asyncio.Lock,
        is_clone: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_clone = is_clone
        self._manager, self._role, self._clock, self._lock = manager, role, clock, lock
        self._changed = asyncio.Event()
        self._must_rejoin = False

    def trigger(self) -> None:
        """Trigger a reconcile pass after the certificate has changed, or the machine's status as a clone."""
        self._changed.set()

    def request_rejoin(self) -> None:
        """Make the manager discard its stored state and rejoin as a new Raft member."""
        self._must_rejoin = True
        self._changed.set()

    async def run(self) -> None:
        """Reconcile on every change until cancelled, retrying failures."""
        while True:
            self._changed.clear()
            try:
                async with self._lock:
                    with attempt(Activity.MANAGER):
                        await self._reconcile()
            except SwarmError as error:
                log.warning("manager_reconcile_failed", role=self._role().name, reason=error.message)
                await self._clock.sleep(RETRY_S)
            else:
                await self._changed.wait()

    async def _reconcile(self) -> None:
        is_manager = self._role() is NodeRole.MANAGER
        if self._must_rejoin or not is_manager:
            await self._manager.erase()
            self._must_rejoin = False
        if is_manager:
            await (self._manager.stop() if self._is_clone() else self._manager.run())
