"""Recovery of standalone containers after a restart, including the execs and pauses that a crashed worker left.

A boot marker distinguishes a restart of the node (a reboot or a new swarmpyd process) from one of the worker alone.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.linux import proc
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.containerd.types import PAUSED_STATUSES
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.exec_process import EXEC_ID_PREFIX, ExecProcess, call_with_retry
from swarmpy.worker.standalone.record import ContainerRecord

_log = structlog.get_logger()

_MARKER_PATH: Final = Path("worker", "life")


def has_node_restarted(state_dir: Path, boot_id: str) -> bool:
    """Return whether the node has restarted since `save_boot_marker` last ran.

    False if the same swarmpyd only restarted the worker, and on the very first start.
    """
    try:
        return (state_dir / _MARKER_PATH).read_text() != _boot_marker(boot_id)
    except OSError:
        return False


async def save_boot_marker(state_dir: Path, boot_id: str, recovered: asyncio.Event) -> None:
    """Save the boot id and swarmpyd's identity once the containers are recovered.

    If the worker dies before that, the next worker still detects that the node has restarted.
    """
    await recovered.wait()
    path = state_dir / _MARKER_PATH
    try:
        make_directory(path.parent)
        write_atomic(path, _boot_marker(boot_id).encode())
    except SwarmError as error:
        _log.warning("boot_marker_write_failed", error=error.message)


def _boot_marker(boot_id: str) -> str:
    parent = os.getppid()
    stat = proc.read_stat(parent)
    return f"{boot_id} {parent} {stat.start_time if stat is not None else 0}\n"


async def recover_execs_and_pauses(api: ContainerApi) -> None:
    """Reattach to the previous worker's exec processes, and make containers' paused states match their records.

    Both steps wait until the containers themselves have been recovered.
    """
    # Take the snapshot before the first await, so that it excludes execs and pauses requested from this worker.
    before = dict(api.manager.records)
    containers = (*before, *api.runner.assignments)
    found = [(container_id, exec_id) for container_id in containers for exec_id in api.files(container_id).exec_ids()]
    await api.manager.ready.wait()
    for container_id, exec_id in found:
        if exec_id.startswith(EXEC_ID_PREFIX):
            api.manager.spawn(ExecProcess(api, container_id, exec_id).reattach())
    await _reconcile_pauses(api, before)
    api.pauses_recovered.set()


async def _reconcile_pauses(api: ContainerApi, before: Mapping[str, ContainerRecord]) -> None:
    """Resume containers that an interrupted `commit` command left frozen.

    Also clear `paused` in the record of a container whose pause never took effect.
    """
    tasks = api.containers.client.tasks
    for process in await call_with_retry(tasks.list, api.clock) or ():
        record = api.manager.records.get(process.container_id)
        is_paused = record is not None and record.paused
        is_frozen = process.status in PAUSED_STATUSES
        if is_frozen and not is_paused:
            await call_with_retry(partial(tasks.resume, process.container_id), api.clock)
        elif is_frozen:
            api.runner.freeze(process.container_id)
        elif record is not None and is_paused and record is before.get(record.id):
            api.manager.update_best_effort(record, paused=False)
