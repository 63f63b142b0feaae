"""Waiting for a rollout that the managers do not judge: it succeeds once the tasks stay up for the monitor period."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from swarmpy.client.progress import Progress
from swarmpy.client.service_wait import (
    COMPLETION_TIMEOUT_S,
    PROGRESS_TIMEOUT_S,
    Condition,
    ServiceWait,
    Watches,
    wait_for_verdict,
)
from swarmpy.legacy.convergence import Convergence
from swarmpy.model.service import Service


class MonitoredWait(ServiceWait):
    """Waits for a service whose new version the managers may not judge.

    `monitor_s` replaces the service's own monitor period.
    """

    state: Convergence

    def __init__(
        self,
        client: Watches,
        service: Service,
        *,
        rollback: bool = False,
        now: float = math.inf,
        monitor_s: float | None = None,
    ) -> None:
        policy = service.rollback_policy if rollback else service.update_policy
        self._client, self._monitor_s = client, policy.monitor_s if monitor_s is None else monitor_s
        # Managers below feature level 10 complete a new service's rollout right after its before-update command,
        # without monitoring the tasks.
        min_uptime_s = self._monitor_s if service.created_at == service.updated_at else 0.0
        self.state = Convergence(service, rollback=rollback, now=now, min_uptime_s=min_uptime_s)

    async def follow(self, show: Callable[[Progress], None], until: Condition = lambda progress: False) -> Progress:
        return await wait_until_stable(self._client, self.state, self._monitor_s, show, until)

    async def follow_rollback(self) -> None:
        self._monitor_s = self.state.service.rollback_policy.monitor_s if self.state.is_rolling_out else 0.0
        await super().follow_rollback()


async def wait_until_stable(
    client: Watches,
    state: Convergence,
    monitor_s: float,
    show: Callable[[Progress], None],
    until: Condition,
    patience_s: float = PROGRESS_TIMEOUT_S,
) -> Progress:
    """Wait until the managers have judged the rollout, or until the service has matched its spec for long enough.

    Long enough is `monitor_s` without interruption, and at least `state.min_uptime_s`. After a nonzero `monitor_s`, the
    managers get `COMPLETION_TIMEOUT_S` to end the update. Without that extra time, the caller could still find the
    update in progress, and the caller's next update would be recorded as interrupting it.
    """
    stable_at_s: float | None = None

    def observe(progress: Progress) -> bool:
        nonlocal stable_at_s
        if progress.converged and not state.awaits_verdict:
            stable_at_s = stable_at_s or asyncio.get_running_loop().time() + max(monitor_s, state.min_uptime_s)
            timer.reschedule(stable_at_s + (COMPLETION_TIMEOUT_S if monitor_s and state.is_rolling_out else 0))
        else:
            stable_at_s = None
            timer.reschedule(None)
        return until(progress)

    try:
        async with asyncio.timeout(None) as timer:
            return await wait_for_verdict(client, state, show, observe, patience_s)
    except TimeoutError:
        if not timer.expired():
            raise
        return state.progress()
