"""The search for the tasks and volumes that fill a node's disk. It runs only while the disk is nearly full."""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncIterator, Callable
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.reports.stats_report import DISK_RECOVERED, MAX_CONSUMERS, MAX_NAME_LENGTH, DiskConsumer, DiskSample
from swarmpy.model.storage.removed_volume import deletion_time
from swarmpy.util.clock import Clock
from swarmpy.util.trees import measure_tree
from swarmpy.worker.concurrency.subprocess_jobs import ForkServerClient
from swarmpy.worker.task.runner import TaskRunner

if TYPE_CHECKING:
    from swarmpy.worker.executor.container.components import ContainerSubsystem

MIN_INTERVAL_S: Final = 15.0
MAX_TIME_SHARE: Final = 0.01
"""The fraction of time that may be spent measuring disk usage. A node with many files measures less often."""
MIN_CHANGE: Final = 0.01
"""If the disk's fullness changes by this fraction, the tasks' and volumes' usage is measured again early."""

_log = structlog.get_logger()


class DiskConsumerFinder:
    """Finds the tasks and volumes that use the most disk space, in the background so that reports are not delayed."""

    def __init__(self, measure: Callable[[], AsyncIterator[DiskConsumer]], clock: Clock) -> None:
        self._measure, self._clock = measure, clock
        self._is_needed = asyncio.Event()
        self._largest: tuple[DiskConsumer, ...] = ()
        self._removed: tuple[DiskConsumer, ...] = ()
        self._measured_fullness = self._expires_s = 0.0

    def with_consumers(self, disk: DiskSample) -> DiskSample:
        """Return `disk` with the tasks and volumes that used the most space in the latest search.

        If the disk is nearly full, also start a new search when one is due.
        """
        if disk.fullness <= DISK_RECOVERED:
            self._largest, self._removed, self._measured_fullness = (), (), 0.0
        elif abs(disk.fullness - self._measured_fullness) >= MIN_CHANGE or self._clock.monotonic() >= self._expires_s:
            self._measured_fullness = disk.fullness
            self._is_needed.set()
        return msgspec.structs.replace(disk, consumers=self._largest, removed_volumes=self._removed)

    async def run(self) -> None:
        """Run until cancelled."""
        while await self._is_needed.wait():
            self._is_needed.clear()
            started_s, self._expires_s = self._clock.monotonic(), float("inf")
            try:
                found = [consumer async for consumer in self._measure()]
            except (SwarmError, OSError) as error:
                _log.warning("disk_consumers_unknown", error=str(error))
                found = []
            removed = [consumer for consumer in found if deletion_time(consumer.name) is not None]
            self._removed = tuple(heapq.nlargest(MAX_CONSUMERS, removed, key=attrgetter("size_bytes")))
            ranked = (heapq.nlargest(MAX_CONSUMERS, found, key=attrgetter(key)) for key in ("size_bytes", "inodes"))
            self._largest = tuple(dict.fromkeys(consumer for ranking in ranked for consumer in ranking))
            self._expires_s = started_s + (self._clock.monotonic() - started_s) / MAX_TIME_SHARE
            await self._clock.sleep(MIN_INTERVAL_S)


async def measure_consumers(
    runner: TaskRunner, tasks_dir: Path, containers: ContainerSubsystem | None, jobs: ForkServerClient
) -> AsyncIterator[DiskConsumer]:
    """Yield the usage of each task, running or not, with its logs, and of each volume that is on the node's disk."""
    names = {task.id: task.short_name for task in runner.all_tasks()}
    for task_id, name in names.items():
        size_bytes, inodes = await jobs.run(partial(measure_tree, tasks_dir / task_id))
        layer_bytes, layer_inodes = await _measure_layer(containers, task_id) if containers else (0, 0)
        yield DiskConsumer(name[:MAX_NAME_LENGTH], size_bytes + layer_bytes, inodes + layer_inodes)
    if containers is None:
        return
    usage = await containers.volume_catalog.users.usage()
    for volume in await asyncio.to_thread(containers.volumes.list):
        if not volume.options:
            path = containers.volumes.host_path(volume)
            user = min(filter(None, map(names.get, usage.containers_using(volume, str(path)))), default="")
            name = f"volume {volume.name} of {user}" if user else f"volume {volume.name}"
            name = name if deletion_time(volume.name) is None else volume.name
            yield DiskConsumer(name[:MAX_NAME_LENGTH], *await jobs.run(partial(measure_tree, path)))


async def _measure_layer(containers: ContainerSubsystem, task_id: str) -> tuple[int, int]:
    try:
        usage = await (await containers.images.open()).usage(task_id)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            _log.warning("task_layer_size_unknown", task=task_id, error=error.message)
        return 0, 0
    return usage.size_bytes, usage.inodes
