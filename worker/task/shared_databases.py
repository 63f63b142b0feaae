"""The search for a database that several replicas of one service have begun to write to."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.placement.shared_volumes import holds_data
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType, Runtime
from swarmpy.model.storage.image_volumes import is_image_volume
from swarmpy.model.storage.mounts import local_mounts, normalize_path, normalize_source
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.container.data_search import SearchRoot, find_data
from swarmpy.worker.task.state import Process
from swarmpy.worker.task.tracked_task import TrackedTask

INTERVAL_S: Final = 1.0
AFTER_READY_S: Final = 10.0
"""How long a ready task is watched. That covers the time in which the managers judge a new version by default."""
MAX_WATCH_S: Final = 300.0
_MAX_START_S: Final = 5.0
"""How long a process may have run when its start is reported."""
_MAX_ENTRIES: Final = 2000
_TIMEOUT_S: Final = 3.0
_log = structlog.get_logger()


class SharedDatabaseMonitor:
    """Sets `shared_database` in the status of a starting replica. The managers decide what follows from it.

    Only a database that is written meanwhile counts, so an uploaded or a read-only one does not.

    Args:
        tasks: returns the node's tasks.
        data_dir: returns the directory of a local volume.
    """

    def __init__(
        self, tasks: Callable[[], Iterable[Assignment]], data_dir: Callable[[str], Path], clock: Clock
    ) -> None:
        self._tasks, self._data_dir, self._clock = tasks, data_dir, clock

    async def watch(self, tracked: TrackedTask, publish: Callable[..., None]) -> None:
        status, now = tracked.status, self._clock.now()
        is_settled = status.ready and status.ready_since + AFTER_READY_S < now  # a restarted worker has found it
        if is_settled or not _data_mounts(tracked.assignment):
            return
        pid, until_s = status.pid, self._clock.monotonic() + MAX_WATCH_S
        since_ns = int((now - _MAX_START_S) * 1e9)
        while self._clock.monotonic() < until_s:
            await self._clock.sleep(INTERVAL_S)
            if tracked.process is not Process.RUNNING or tracked.status.pid != pid:
                return
            if tracked.status.ready:
                until_s = min(until_s, self._clock.monotonic() + AFTER_READY_S)
            try:
                roots = self._roots(tracked.assignment, since_ns)
                path = await run_in_dedicated_thread(partial(_find_database, roots), _TIMEOUT_S) if roots else ""
            except (SwarmError, OSError, RuntimeError) as error:  # includes the timeout of a dead file server
                _log.warning("shared_database_search_failed", task=tracked.id, error=str(error))
                return
            if path and not tracked.status.state.is_stopped:
                publish(tracked, save=False, shared_database=path)
                return

    def _roots(self, task: Assignment, since_ns: int) -> list[SearchRoot]:
        """Return the mounts that a task writes to together with another replica, and with no other service."""
        others = [(other, _data_mounts(other)) for other in self._tasks() if not other.must_stop]
        roots = []
        for source, mount in _data_mounts(task).items():
            writers = {(other.service_id, other.slot) for other, mounts in others if source in mounts}
            if len(writers) > 1 and all(service_id == task.service_id for service_id, _ in writers):
                directory = Path(source) if mount.type is MountType.BIND else self._data_dir(source)
                roots.append(SearchRoot(directory, normalize_path(mount.target), since_ns))
        return roots


def _data_mounts(task: Assignment) -> dict[str, Mount]:
    is_replica = task.slot and not task.local and task.version.task.runtime is Runtime.CONTAINER
    return {
        normalize_source(mount.source): mount
        for mount in (local_mounts(task.version.task) if is_replica else ())
        if holds_data(mount) and "{{" not in mount.source and "subpath" not in mount.options
        if not is_image_volume(mount)
    }


def _find_database(roots: Iterable[SearchRoot]) -> str:
    return next((found.path for found in find_data(roots, _MAX_ENTRIES) if found.is_database), "")
