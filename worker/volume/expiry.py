"""The deletion of removed volumes whose time is over. See `swarmpy.model.storage.removed_volume`."""

from __future__ import annotations

import asyncio
import math
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.storage.removed_volume import MAX_KEPT_S, REMOVED_GLOB, deletion_time
from swarmpy.util.aio.cancellation import race
from swarmpy.util.aio.stalls import excused
from swarmpy.util.clock import Clock
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.store import VolumeStore
from swarmpy.worker.volume.user_files import RemovalReason

CHECK_INTERVAL_S: Final = 60.0
"""The longest time between two checks. The deadlines are wall-clock times, and that clock may be set."""
OVERDUE_WAIT_S: Final = 3600.0
"""The longest wait for a volume that is overdue when it is found. After a boot, the clock may yet be corrected."""
_log: Final = structlog.get_logger()


async def delete_expired_volumes(catalog: VolumeCatalog, clock: Clock) -> None:
    """Delete each removed volume when its time is over, until cancelled.

    The time that it had left when it was found must also pass on the monotonic clock, in case the wall clock jumps.
    """
    earliest_s: dict[str, float] = {}
    loop, has_changed = asyncio.get_running_loop(), asyncio.Event()

    def listen(name: str) -> None:
        if deletion_time(name) is not None:
            loop.call_soon_threadsafe(has_changed.set)

    with catalog.local.watched(listen):
        while True:
            has_changed.clear()
            try:
                with attempt(Activity.VOLUME_EXPIRY):
                    deadlines = await asyncio.to_thread(_deadlines, catalog.local)
            except (SwarmError, OSError, RuntimeError) as error:  # out of descriptors, memory or threads
                _log.warning("volume_listing_failed", reason=str(error))
                await clock.sleep(CHECK_INTERVAL_S)
                continue
            now, now_s = clock.now(), clock.monotonic()
            earliest_s = {name: earliest_s.get(name, now_s + _wait_s(at - now)) for name, at in deadlines.items()}
            left_s = {name: max(at - now, earliest_s[name] - now_s) for name, at in deadlines.items()}
            for name in [name for name, delay_s in left_s.items() if delay_s <= 0]:
                await _delete(catalog, name, clock)
            delays_s = [delay_s for delay_s in left_s.values() if delay_s > 0]
            await race(has_changed.wait(), clock.sleep(min([CHECK_INTERVAL_S, *delays_s])))


def _wait_s(left_s: float) -> float:
    return min(left_s, MAX_KEPT_S) if left_s >= 0 else min(-left_s, OVERDUE_WAIT_S)


def _deadlines(store: VolumeStore) -> dict[str, float]:
    """Return when each removed volume is to be deleted. A volume that is being recovered is left out."""
    deadlines = {volume.name: deletion_time(volume.name) for volume in store.list(REMOVED_GLOB)}
    recovered = {volume.recovers for volume in store.list("*.incoming-*")} if deadlines else set()
    return {name: deadline for name, deadline in deadlines.items() if deadline is not None and name not in recovered}


async def _delete(catalog: VolumeCatalog, name: str, clock: Clock) -> None:
    reason = RemovalReason("its time is over", lambda: _deadlines(catalog.local).get(name, math.inf) <= clock.now())
    try:
        with attempt(Activity.VOLUME_EXPIRY, f"volume {name}"), excused():  # a volume can have millions of files
            await catalog.remove(name, gives_up_data=False, reason=reason)
    except (SwarmError, OSError) as error:
        _log.warning("removed_volume_not_deleted", volume=name, reason=str(error))
    else:
        _log.info("removed_volume_deleted", volume=name)
