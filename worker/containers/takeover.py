"""Recovery of the exec processes and pauses that a crashed worker left behind."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

from swarmpy.worker.containerd.types import ProcessStatus
from swarmpy.worker.containers.api import ContainerApi
from swarmpy.worker.containers.commands import PREFIX, ExecProcess, answered
from swarmpy.worker.containers.record import ContainerRecord

_FROZEN: Final = (ProcessStatus.PAUSED, ProcessStatus.PAUSING)


async def take_over(api: ContainerApi) -> None:
    """Adopt leftover execs and reconcile pauses, once the containers themselves have been recovered."""
    # Take the snapshot before the first await, so that it excludes execs and pauses requested from this worker.
    before = dict(api.keeper.records)
    containers = (*before, *api.runner.assignments)
    found = [(container_id, exec_id) for container_id in containers for exec_id in api.files(container_id).commands()]
    await api.keeper.ready.wait()
    for container_id, exec_id in found:
        if exec_id.startswith(PREFIX):
            api.keeper.spawn(ExecProcess(api, container_id, exec_id).outlive())
    await _settle_pauses(api, before)
    api.thawed.set()


async def _settle_pauses(api: ContainerApi, before: Mapping[str, ContainerRecord]) -> None:
    """Resume containers frozen by an interrupted commit, and clear `paused` where the pause never took effect."""
    tasks = api.containers.client.tasks
    for process in await answered(tasks.list) or ():
        record = api.keeper.records.get(process.container_id)
        is_paused = record is not None and record.paused
        is_frozen = process.status in _FROZEN
        if is_frozen and not is_paused:
            await answered(partial(tasks.resume, process.container_id))
        elif is_frozen:
            api.runner.freeze(process.container_id)
        elif record is not None and is_paused and record is before.get(record.id):
            api.keeper.note(record, paused=False)
