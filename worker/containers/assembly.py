"""Wiring of the components that manage a node's standalone containers."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from swarmpy.clock import Clock
from swarmpy.errors import SwarmError
from swarmpy.model.spec import Mount
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.containers.api import ContainerApi
from swarmpy.worker.containers.event_feed import EventFeed
from swarmpy.worker.containers.joining import NetworkAttacher
from swarmpy.worker.containers.keeper import ContainerManager
from swarmpy.worker.containers.local.networks import LocalNetworks
from swarmpy.worker.containers.node_restart import is_new_life
from swarmpy.worker.containers.record import ContainerRecord, ContainerRecordStore
from swarmpy.worker.containers.view import mounts_of
from swarmpy.worker.containers.volumes import removed_with
from swarmpy.worker.events import Events
from swarmpy.worker.executor.container.assembly import Containers
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.task.runner import TaskRunner
from swarmpy.worker.timers import Timers


def make_api(
    containers: Containers,
    *,
    records: ContainerRecordStore,
    local: LocalNetworks,
    state_dir: Path,
    boot_id: str,
    runner: TaskRunner,
    timers: Timers,
    logs: LogStore,
    events: Events,
    clock: Clock,
    rng: random.Random,
) -> ContainerApi:
    """Build the `ContainerApi`. The caller must run its `keeper`."""

    def mounts(container_id: str, asked: Iterable[Mount]) -> tuple[Mount, ...]:
        return mounts_of(container_id, asked, _image(containers, container_id))

    async def release_volumes(record: ContainerRecord) -> None:
        image = _image(containers, record.id)
        going = {one.id for one in keeper.records.values() if one.removing and not one.is_live}
        catalog = containers.volume_catalog
        await catalog.remove_unused(removed_with(record, image.volumes if image else ()), ignoring=going)
        await catalog.keep_of(record.id)  # earlier releases marked them for deletion with the container

    news = EventFeed(events, clock, mounts)
    _tell_of_volumes(containers, events)
    keeper = ContainerManager(
        records=records,
        runner=runner,
        timers=timers,
        clock=clock,
        rng=rng,
        news=news,
        delete=containers.executor.remove,
        release_volumes=release_volumes,
        is_new_life=is_new_life(state_dir, boot_id),
    )

    async def rewire(assignment: Assignment) -> None:
        files = ContainerFiles(logs.directory(assignment.id).parent)
        await containers.preparation.rewire(assignment, files)

    runner.on_service = news.of_task
    runner.vitals.on_health = news.of_health
    joining = NetworkAttacher(keeper, local, rewire, clock, rng)
    return ContainerApi(keeper, joining, containers, runner, logs, clock)


def _image(containers: Containers, container_id: str) -> ImageConfig | None:
    try:
        return containers.executor.image_config(container_id)
    except SwarmError:  # the file is corrupt
        return None


def _tell_of_volumes(containers: Containers, events: Events) -> None:
    """Publish volume create and remove events. The callback may be invoked from any thread."""
    loop = asyncio.get_running_loop()

    def tell(action: str, name: str, driver: str) -> None:
        loop.call_soon_threadsafe(partial(events.happened, "volume", action, name, driver=driver))

    containers.volumes.on_change = containers.volume_drivers.on_change = tell
