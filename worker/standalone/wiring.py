"""Wiring of the components that manage a node's standalone containers."""

from __future__ import annotations

import random
from collections.abc import Iterable
from pathlib import Path

from swarmpy.errors import SwarmError
from swarmpy.event_bus import EventBus
from swarmpy.model.spec.service_spec import Mount
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.executor.container.components import ContainerSubsystem
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.event_feed import ContainerEventPublisher
from swarmpy.worker.standalone.local.store import LocalNetworks
from swarmpy.worker.standalone.manager import ContainerManager
from swarmpy.worker.standalone.network_attacher import NetworkAttacher
from swarmpy.worker.standalone.record import ContainerRecord, ContainerRecordStore
from swarmpy.worker.standalone.recovery import has_node_restarted
from swarmpy.worker.standalone.view import effective_mounts
from swarmpy.worker.standalone.volumes import volumes_to_remove
from swarmpy.worker.task.runner import TaskRunner


def build_event_feed(containers: ContainerSubsystem, events: EventBus, clock: Clock) -> ContainerEventPublisher:
    def mounts(container_id: str, requested: Iterable[Mount]) -> tuple[Mount, ...]:
        return effective_mounts(container_id, requested, _read_image_config(containers, container_id))

    return ContainerEventPublisher(events, clock, mounts)


def build_container_api(
    containers: ContainerSubsystem,
    *,
    records: ContainerRecordStore,
    local: LocalNetworks,
    state_dir: Path,
    boot_id: str,
    runner: TaskRunner,
    timers: Timers,
    logs: LogStore,
    event_feed: ContainerEventPublisher,
    clock: Clock,
    rng: random.Random,
) -> ContainerApi:
    """Build the `ContainerApi`. The caller must run its `manager`."""

    async def release_volumes(record: ContainerRecord) -> None:
        image = _read_image_config(containers, record.id)
        being_removed = {record.id for record in manager.records.values() if record.removing and not record.is_live}
        catalog = containers.volume_catalog
        await catalog.remove_unused(volumes_to_remove(record, image.volumes if image else ()), ignoring=being_removed)
        await catalog.retain_task_volumes(record.id)  # older versions marked its volumes for deletion with it

    manager = ContainerManager(
        records=records,
        runner=runner,
        timers=timers,
        clock=clock,
        rng=rng,
        event_feed=event_feed,
        delete=containers.executor.remove,
        release_volumes=release_volumes,
        node_restarted=has_node_restarted(state_dir, boot_id),
    )

    async def rewire(assignment: Assignment) -> None:
        files = ContainerFiles(logs.directory(assignment.id).parent)
        await containers.preparer.update_interfaces(assignment, files)

    attacher = NetworkAttacher(manager, local, rewire, clock, rng)
    return ContainerApi(manager, attacher, containers, runner, logs, clock)


def _read_image_config(containers: ContainerSubsystem, container_id: str) -> ImageConfig | None:
    try:
        return containers.executor.image_config(container_id)
    except SwarmError:  # the file is corrupt
        return None
