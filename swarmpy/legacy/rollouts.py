"""Waiting for rollouts in a deploy that the client carries out, where one service may have to wait for another."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from swarmpy.deploy.rollout.group import RolloutGroup
from swarmpy.deploy.rollout.status import unserved_ports_problem
from swarmpy.deploy.rollout.watcher import RolloutWatcher
from swarmpy.errors import SwarmError
from swarmpy.legacy.waiting import MonitoredWait

if TYPE_CHECKING:
    from swarmpy.client.progress import Progress
    from swarmpy.client.service_wait import Condition
    from swarmpy.model.service import Service

WATCH_OTHERS_AFTER_S: Final = 2.0
"""After waiting this long for one service, also watch the deploy's other services for failures.

Most waits end sooner, and watches are costly.
"""


class DeployRollouts(RolloutGroup):
    """Tracks the rollouts of the services that a deploy has submitted or left unchanged so far."""

    _dependency = ""  # the service that `wait_until` waits for
    _is_met: Condition | None = None

    def add_service(self, service: Service, *, is_changed: bool, min_monitor_s: float = 0.0) -> None:
        """Start tracking a service, as the managers returned it. An unchanged service skips the monitor period."""
        monitor_s = max(service.update_policy.monitor_s, min_monitor_s) if is_changed else 0.0
        wait = MonitoredWait(self._client, service, now=self._listener.console.now(), monitor_s=monitor_s)
        self.add(RolloutWatcher(self._listener, self._client, wait, is_changed=is_changed))

    @property
    def reachable(self) -> list[Service]:
        """The services as they were last seen, except those that serve none of their ports."""
        rollouts = (watcher.state.rollout() for watcher in self._watchers.values())
        return [rollout.service for rollout in rollouts if not unserved_ports_problem(rollout)]

    @property
    def failed(self) -> list[str]:
        return [name for name, watcher in self._watchers.items() if watcher.has_failed]

    async def wait_until(self, name: str, is_met: Condition | None, *, watch_others: bool) -> Progress:
        """Wait until a service has converged, needs the user, or meets the optional condition `is_met`.

        Raises:
            SwarmError: it has failed or, with `watch_others`, another changed service has.
        """
        changed = (key for key, watcher in self._watchers.items() if watcher.is_changed and watch_others)
        if name not in self._finished:
            self._dependency, self._is_met = name, is_met
            await self._watch([name], [key for key in changed if key not in (name, *self._finished)])
        return self._watchers[name].state.progress()

    async def wait(self) -> list[Progress]:
        self._dependency, self._is_met = "", None
        for name, watcher in self._watchers.items():
            if not watcher.is_changed:
                self._listener.set_row(name, name, "unchanged", is_done=True)
        return await super().wait()

    async def _run(self, name: str) -> None:
        if name != self._dependency or self._is_met is None:
            await asyncio.sleep(0 if self._dependency in ("", name) else WATCH_OTHERS_AFTER_S)
            await super()._run(name)
            return
        try:
            await self._watchers[name].wait(self._is_met)
        except SwarmError as error:
            self._failures.append(error.message)
