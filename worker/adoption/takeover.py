"""Takeover of a Compose project: stops its containers and copies their data, or undoes that.

Docker's own data is never modified.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import shutil
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import datetime
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.deploys.adoption import TRANSFER_ID, Adoption, DataCopy, OldContainer, Takeover, TakeoverProgress
from swarmpy.model.storage.volume_transfer import TRANSFER_LABEL, replaced_name, staging_name
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.clock import Clock
from swarmpy.util.files import sync_file_system
from swarmpy.util.ids import new_id
from swarmpy.util.units import human_bytes
from swarmpy.worker.adoption.docker import DockerState
from swarmpy.worker.adoption.host import find_writers
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.volume import programs
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.changes import ChangeTracker, PathSplitter, checkpoint, has_reliable_times
from swarmpy.worker.volume.transfers import RESERVED_BYTES, VolumeTransfers

if TYPE_CHECKING:
    from swarmpy.deploy.adopt_swarm.docker_engine import DockerEngine

_STAYS_STOPPED: Final = {"always": "unless-stopped", "on-failure": "no"}
"""Safe replacements for the restart policies under which dockerd would start a stopped container at the next boot."""
_LONG_PASS_S: Final = 10.0
"""If the first copy pass takes longer than this, a second pass catches up before the stop."""
_CONTAINER_TIMEOUT_S: Final = 3600.0
"""The timeout of a request that changes a container. Docker limits a stop by the container's `stop_timeout_s`."""
_KILLED: Final = 137
_HEALTH_POLLS: Final = 120
_SCAN_TIMEOUT_S: Final = 60.0
_BLOCK_BYTES: Final = 512


class ProjectTakeover:
    """Takes over a project, or hands it back. The caller holds the project's lock."""

    def __init__(
        self, engine: DockerEngine, catalog: VolumeCatalog, transfers: VolumeTransfers, clock: Clock, adoption: Adoption
    ) -> None:
        self._engine, self._catalog, self._transfers, self._clock = engine, catalog, transfers, clock
        self._adoption = adoption
        self._changes = ChangeTracker()
        self._checkpoints: dict[str, float] = {}

    async def run(self, takeover: Takeover, report: Callable[[TakeoverProgress], Awaitable[object]]) -> None:
        """Copy the data, stop the project, copy what has changed, and turn the copies into named volumes.

        After a failure or a cancellation, the project runs as before, and the copies are gone.
        """
        copies, project = takeover.copies, self._adoption.project
        await self._withdraw_copies()
        for copy in copies:
            if await self._catalog.find(copy.volume) is not None:
                raise precondition(f"the node already has a volume {copy.volume}: remove it with `swarmpy volume rm`")
        live = [copy for copy in copies if not copy.container_id]
        size_bytes = await self._check_space(live)
        has_stopped = False
        try:
            if live:
                await report(TakeoverProgress(f"Copying {human_bytes(size_bytes)}"))
            for _ in range(2):
                started_s = self._clock.monotonic()
                for copy in live:
                    await self._copy(copy, is_final=False)
                if self._clock.monotonic() - started_s < _LONG_PASS_S:
                    break
            await self._check_containers()
            await report(TakeoverProgress(f"Stopping the Compose project {project}"))
            has_stopped = True
            # Finish the stop even if cancelled. Otherwise Docker could stop a container after the rollback has started
            # it.
            await run_to_completion(self._stop())
            for container in await self._killed():
                killed = f"{container.name} was killed after {container.stop_timeout_s} s"
                await report(TakeoverProgress(f"Warning: {killed}, so it may not have saved its data"))
            await report(TakeoverProgress("Copying the last changes"))
            for copy in copies:
                await self._copy(copy, is_final=True)
            await self._check_at_rest(live)
            await self._transfers.swap(TRANSFER_ID, [copy.volume for copy in copies])
            await report(TakeoverProgress(copied_at=self._clock.now()))
        except BaseException:
            await run_to_completion(self.hand_back() if has_stopped else self._withdraw_copies())
            raise

    async def hand_back(self) -> list[str]:
        """Undo the takeover: withdraw the copied volumes, and restart the project's containers that were running.

        A copied volume that a swarm task has used is not deleted, but renamed. Return the new names of such volumes.

        Raises:
            SwarmError: FAILED_PRECONDITION, before any start, if a container is running on a copy.
        """
        kept = await self._withdraw_copies()  # remove the copies first, since they may have filled the disk
        existing = (await DockerState.read(self._engine)).container_ids(self._adoption.project)
        waves = list(_waves([container for container in self._adoption.containers if container.id in existing]))
        for wave in waves:
            running = [container for container in wave if container.was_running]
            await _for_each(running, self._start)
            if wave is not waves[-1]:
                await _for_each(running, self._await_health)
        for container in itertools.chain.from_iterable(waves):
            if container.restart in _STAYS_STOPPED:
                await self._set_restart(container, container.restart, container.max_restarts)
        return kept

    async def _withdraw_copies(self) -> list[str]:
        """Delete the copied volumes that no swarm task has used. Rename the others, and return their new names."""
        kept = []
        for name in self._adoption.volumes:
            volume = await asyncio.to_thread(self._catalog.local.find, name)
            unused = [staging_name(name, TRANSFER_ID)]
            if volume is not None and volume.labels.get(TRANSFER_LABEL) == TRANSFER_ID:
                if volume.used_at:
                    suffix = new_id(os.urandom)
                    await self._transfers.set_aside(suffix, name)
                    kept.append(replaced_name(name, suffix))
                else:
                    unused.append(name)
            for leftover in unused:
                if await asyncio.to_thread(self._catalog.local.find, leftover) is not None:
                    await self._catalog.remove(leftover)
        return kept

    async def _check_space(self, copies: Sequence[DataCopy]) -> int:
        """Return the size of the data, or raise RESOURCE_EXHAUSTED if its copies would not fit.

        The largest file counts twice, because a copy pass writes a new file before it removes the old file.
        """
        total, largest, splitter = 0, 0, PathSplitter()

        async def add(chunk: bytes) -> None:
            nonlocal total, largest
            sizes = [int(blocks) * _BLOCK_BYTES for blocks in splitter.split(chunk)]
            total, largest = total + sum(sizes), max([largest, *sizes])

        for copy in copies:
            command = ("find", "-H", copy.source, "-printf", r"%b\0")
            await programs.run_program(f"measure {copy.source}", command, Path("/"), sink=add, accepted=(0, 1))
        directory = await asyncio.to_thread(self._catalog.local.directory)
        needed, free = total + largest + RESERVED_BYTES, shutil.disk_usage(directory).free
        if copies and needed > free:
            message = f"copying the data needs {human_bytes(needed)} in {directory}, which has {human_bytes(free)} free"
            raise SwarmError(Code.RESOURCE_EXHAUSTED, f"{message}: free some space")
        return total

    async def _copy(self, copy: DataCopy, *, is_final: bool) -> None:
        """Make one copy pass. `worker/volume/changes.py` explains how it finds the files that have changed."""
        name, source = copy.volume, Path(copy.source)
        async with self._transfers.open_staging(TRANSFER_ID, name, copy.labels) as staging:
            if copy.container_id:
                path = f"containers/{copy.container_id}/archive?path={quote(f'{copy.source}/.')}"
                async with contextlib.aclosing(self._engine.stream(path)) as archive:
                    await staging.unpack(archive)
                return
            is_file = await asyncio.to_thread(source.is_file)
            is_tracked = not is_file and await has_reliable_times(name, source)
            if is_tracked:
                since = self._checkpoints.get(name, 0.0)
                until = self._checkpoints[name] = checkpoint(self._clock)
                if not is_final:
                    await run_tree_operation(sync_file_system, source)
                await self._changes.send(name, source, since, until, staging.invalidate, is_final=is_final)
            origin = copy.source if is_file else f"{copy.source}/"
            await staging.copy_local(origin, is_final=is_final, compares_contents=is_final and not is_tracked)

    async def _check_containers(self) -> None:
        existing = (await DockerState.read(self._engine)).container_ids(self._adoption.project)
        if existing != {container.id for container in self._adoption.containers}:
            raise precondition("the project's containers have changed since the plan was made: run the command again")

    async def _check_at_rest(self, copies: Sequence[DataCopy]) -> None:
        """Raise if a container is writing to the source of any copy, as after an unexpected restart of the project."""
        paths = [copy.source for copy in copies]
        writers = await run_in_dedicated_thread(lambda: find_writers(paths, is_data=bool), _SCAN_TIMEOUT_S)
        for path, (writer, *_) in writers.items():
            raise precondition(f"container {writer} is still writing to {path}: stop it, and run the command again")

    async def _stop(self) -> None:
        for container in self._adoption.containers:
            if container.restart in _STAYS_STOPPED:
                await self._set_restart(container, _STAYS_STOPPED[container.restart])
        for wave in reversed(list(_waves(self._adoption.containers))):
            await _for_each(wave, self._stop_container)

    async def _stop_container(self, container: OldContainer) -> None:
        await self._post(container, f"stop?t={container.stop_timeout_s}")

    async def _start(self, container: OldContainer) -> None:
        """Start a container, after waiting for any stop that is in progress.

        Docker continues a stop even if its caller has died, and ignores a start until the stop ends. Only Docker's
        event log shows such a stop.
        """
        state = (await self._inspect(container))["State"]
        if state["Running"]:
            since = datetime.fromisoformat(state["StartedAt"]).timestamp()
            filters = quote(json.dumps({"container": [container.id], "event": ["kill"]}))
            path = f"events?since={since:.9f}&until={max(since, self._clock.now()):.9f}&filters={filters}"
            if [chunk async for chunk in self._engine.stream(path)]:
                await self._stop_container(container)
        await self._post(container, "start")

    async def _killed(self) -> list[OldContainer]:
        running = [container for container in self._adoption.containers if container.was_running]
        rows = [await self._inspect(container) for container in running]
        return [container for container, row in zip(running, rows, strict=True) if row["State"]["ExitCode"] == _KILLED]

    async def _set_restart(self, container: OldContainer, policy: str, max_restarts: int = 0) -> None:
        """Set a container's restart policy. An unchanged policy is skipped, since an update fails on a full disk."""
        wanted = {"Name": policy, "MaximumRetryCount": max_restarts}
        if (await self._inspect(container))["HostConfig"]["RestartPolicy"] != wanted:
            await self._post(container, "update", {"RestartPolicy": wanted})

    async def _inspect(self, container: OldContainer) -> Any:
        return await self._engine.get(f"containers/{container.id}/json")

    async def _post(self, container: OldContainer, action: str, body: object = None) -> None:
        await self._engine.post(f"containers/{container.id}/{action}", body, timeout_s=_CONTAINER_TIMEOUT_S)

    async def _await_health(self, container: OldContainer) -> None:
        """Give a dependency some time to pass its health check, as Compose would."""
        for _ in range(_HEALTH_POLLS):
            state = (await self._inspect(container))["State"]
            if not state["Running"] or (state.get("Health") or {}).get("Status") != "starting":
                return
            await self._clock.sleep(0.5)


def _waves(containers: Sequence[OldContainer]) -> Iterator[list[OldContainer]]:
    """Yield the containers that may start together, dependencies first."""
    by_rank = attrgetter("rank")
    for _, wave in itertools.groupby(sorted(containers, key=by_rank), key=by_rank):
        yield list(wave)


async def _for_each(containers: Sequence[OldContainer], act: Callable[[OldContainer], Awaitable[None]]) -> None:
    """Call `act` for all containers concurrently. Raise the first exception only after all calls have finished."""
    for result in await asyncio.gather(*map(act, containers), return_exceptions=True):
        if result is not None:
            raise result
