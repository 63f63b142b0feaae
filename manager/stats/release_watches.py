"""Keeps `RELEASE_WATCHES` up to date from the nodes' reports, so that a comparison survives a change of leader."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.manager.alerts.server_errors import served_addresses
from swarmpy.manager.policy.comparison import Proportion
from swarmpy.manager.policy.releases import latest_release
from swarmpy.manager.stats.release_errors import ReleaseMonitor
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import RELEASE_WATCHES, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.workload.release_watch import Release, ReleaseWatch
from swarmpy.model.workload.rollout_progress import is_update_open
from swarmpy.util.clock import Clock


class ReleaseWatcher:
    """Compares the requests of each service before and after its releases, during one leadership term."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store, self._clock = store, clock
        self._monitors: dict[str, ReleaseMonitor] = {}

    def record(self, counts: Mapping[tuple[str, str], Proportion]) -> None:
        """Add the requests in one node's report, by service id and address."""
        for (service_id, address), requests in counts.items():
            if requests.total:
                self._monitors.setdefault(service_id, ReleaseMonitor()).record(
                    address, requests, self._clock.monotonic()
                )

    async def judge(self) -> None:
        """Judge the latest requests, and store the watches that have changed."""
        view = self._store.view()
        releases: dict[str, tuple[Release, bool]] = {}
        changed = []
        for service_id in sorted({*self._monitors, *(watch.id for watch in view.all(RELEASE_WATCHES))}):
            stored = view.get(RELEASE_WATCHES, service_id)
            watch = self._step(view, stored or ReleaseWatch(service_id, Release("")), releases)
            if watch != stored and (watch.limits or stored is not None):
                changed.append(watch)
        await self._store.update_each(changed, _write)

    def _step(self, view: StoreView, watch: ReleaseWatch, releases: dict[str, tuple[Release, bool]]) -> ReleaseWatch:
        """Return a service's new watch. `releases` caches each stack's release, and whether it is rolling out."""
        service = view.get(SERVICES, watch.id)
        if service is None or not (served := served_addresses(service)):
            self._monitors.pop(watch.id, None)
            return replace(watch, limits=())
        if (scope := service.stack or service.id) not in releases:
            release = latest_release(view, service)
            changed = filter(None, (view.get(SERVICES, service_id) for service_id in release.versions))
            releases[scope] = release, any(map(is_update_open, changed))
        release, is_rolling_out = releases[scope]
        monitor, times = (
            self._monitors.setdefault(watch.id, ReleaseMonitor()),
            (self._clock.monotonic(), self._clock.now()),
        )
        return monitor.step(watch, release, served, *times, is_rolling_out=is_rolling_out)


def _write(tx: Transaction, watch: ReleaseWatch) -> None:
    is_stored = tx.get(RELEASE_WATCHES, watch.id) is not None
    if watch.limits:
        (tx.update if is_stored else tx.create)(RELEASE_WATCHES, watch)
    elif is_stored:
        tx.delete(RELEASE_WATCHES, watch.id)
