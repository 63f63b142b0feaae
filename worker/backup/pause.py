"""The mode `pause`, which saves a replica's files as they were at one instant. `mirror.py` explains how."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.backup.restic.repository import Repository
from swarmpy.daemon.settings import ISOLATED_PYTHON
from swarmpy.errors import precondition
from swarmpy.util.aio.cancellation import run_all, run_to_completion
from swarmpy.util.aio.processes import spawn
from swarmpy.util.clock import Clock
from swarmpy.util.files import sync_file_system
from swarmpy.util.units import format_duration
from swarmpy.worker.backup import mirror
from swarmpy.worker.backup.confine import confined_to, local_mounts_below
from swarmpy.worker.backup.sources import LocalSource
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.volume.changes import checkpoint
from swarmpy.worker.volume.file_copies import DATA
from swarmpy.worker.volume.mount_syscalls import mount_types

MAX_COPIED_ENTRIES: Final = 500
MAX_COPIED_BYTES: Final = 32 * 1024 * 1024
"""The limits up to which a source is copied whole, which costs less than the two runs of restic that stubs need.

Few entries are allowed, because restic stores the metadata of every copy again in each backup.
"""
_MAX_CLOCK_STEP_S: Final = 0.5
_REAP_TIMEOUT_S: Final = 2.0
_log: Final = structlog.get_logger()


class _MirrorError(Exception):
    """The mirror cannot be used, as on a full disk."""


class PausedBackup:
    """Saves some sources at one instant, each in its repository.

    Args:
        pause: pauses the writers during its block, and yields their pids. It raises TimeoutError after `max_pause_s`.
    """

    def __init__(
        self,
        sources: Mapping[LocalSource, Repository],
        pause: Callable[[], AbstractAsyncContextManager[Collection[int]]],
        max_pause_s: float,
        clock: Clock,
        hostname: str = "",
    ) -> None:
        self._sources, self._pause, self._max_pause_s = sources, pause, max_pause_s
        self._clock, self._hostname = clock, hostname
        self._warm_ups: dict[LocalSource, str] = {}

    async def save(self) -> list[str]:
        """Return the ids of the snapshots."""
        since = await self._flush()
        try:
            return await self._save_mirrors(since)
        except (_MirrorError, TimeoutError) as error:
            _log.warning("backup_without_mirror", sources=[s.name for s in self._sources], reason=repr(error))
            cause = f"{error}, so restic had to save them during the pause; " if isinstance(error, _MirrorError) else ""
        try:
            return await self._save_directly(since)
        except _MirrorError as error:
            raise precondition(str(error)) from error
        except TimeoutError as error:
            raise precondition(
                f"the latest changes could not be saved within a pause of {format_duration(self._max_pause_s)}: {cause}"
                "use --backup-dump for a database, --backup-mode live for files that are written once, "
                "--backup-exclude for a cache, or a longer --backup-max-pause"
            ) from error

    async def _save_mirrors(self, since: float) -> list[str]:
        clock_offset_s = self._clock.now() - self._clock.monotonic()
        async with self._mirrors() as ask:
            await ask("build")
            is_small = all(await ask("is_within", MAX_COPIED_ENTRIES, MAX_COPIED_BYTES))
            await (ask("copy_all") if is_small else self._warm_up())
            warmed_at = 0.0 if is_small else self._clock.now()
            since, earlier = await self._flush(), since
            await ask("update", earlier)
            async with self._pause() as pids:
                await asyncio.to_thread(_touch_mapped_files, self._sources, pids)
                await ask("finish", since, warmed_at)
            if self._clock.now() - self._clock.monotonic() < clock_offset_s - _MAX_CLOCK_STEP_S:
                raise _MirrorError("the clock was set back, which hides changes")
            if is_small:
                return await run_all(map(self._save_mirror, self._sources))
            # restic also keeps an incomplete snapshot, so the stubs are first matched in one that is no backup.
            stubs = await ask("disguise", warmed_at)
            parents = await run_all(map(self._match_stubs, self._sources, stubs))
            await ask("reveal")
            return await run_all(map(self._save_mirror, self._sources, parents))

    async def _save_mirror(self, source: LocalSource, parent_id: str = "") -> str:
        """Save a mirror as the backup. Without a parent, restic reads every file."""
        options = () if parent_id else ("--force",)
        return await self._sources[source].save_directory(
            DATA, _in_mirror(source), parent_id=parent_id, hostname=self._hostname, options=options
        )

    async def _match_stubs(self, source: LocalSource, stubs: int) -> str:
        """Save a mirror, and return the snapshot's id if restic has taken exactly the stubs from the warm-up."""
        summary = await self._sources[source].save_mirror(DATA, _in_mirror(source), self._warm_ups[source])
        if summary.files_unmodified != stubs:
            raise _MirrorError(f"the files of {source.name} were moved back and forth")
        return summary.snapshot_id

    async def _save_directly(self, since: float) -> list[str]:
        """Run restic during the pause, which takes longer but needs no space."""
        async with self._mirrors() as ask:
            await ask("discard")
            await self._warm_up()
            async with self._pause() as pids:
                await asyncio.to_thread(_touch_mapped_files, self._sources, pids)
                await ask("touch", since)
                ids = await run_all(
                    repository.save_directory(
                        DATA,
                        source.confined(),
                        parent_id=self._warm_ups[source],
                        hostname=self._hostname,
                        options=source.exclude_options(),
                    )
                    for source, repository in self._sources.items()
                )
                await ask("touch_again")
                return ids

    async def _warm_up(self) -> None:
        async def save(source: LocalSource) -> str:
            options = [*source.exclude_options(), *(["--force"] if _is_in_memory(source.data) else ())]
            return await self._sources[source].save_directory(DATA, source.confined(), is_warm_up=True, options=options)

        self._warm_ups = dict(zip(self._sources, await run_all(map(save, self._sources)), strict=True))

    async def _flush(self) -> float:
        """Return a Unix time that is before the ctime of every later change.

        A write through a memory map changes the ctime only if its page is clean, so all pages are written out.
        """
        since = checkpoint(self._clock)
        for source in self._sources:
            try:
                for path in (source.data, *local_mounts_below(source.data)):
                    await run_tree_operation(sync_file_system, path if path.is_dir() else path.parent)
            except OSError as error:
                raise precondition(f"cannot flush {source.name} to the disk: {error.strerror}") from error
        return since

    @asynccontextmanager
    async def _mirrors(self) -> AsyncIterator[Callable[..., Awaitable[list[int]]]]:
        """Yield a function that calls a method of each source's `Mirror`, and returns the results."""
        async with AsyncExitStack() as stack:
            processes = [await stack.enter_async_context(_mirror_process(source)) for source in self._sources]
            yield lambda *call: run_all(_ask(process, call) for process in processes)


@asynccontextmanager
async def _mirror_process(source: LocalSource) -> AsyncIterator[Process]:
    program = (*ISOLATED_PYTHON, "-m", mirror.__name__, *source.exclude)
    command = ("setpriv", "--pdeathsig", "KILL", *source.confined(writable=True), *program)
    release = partial(mirror.release_copies, str(source.home))
    try:
        await run_tree_operation(release)
        child = await spawn(
            *command, stdin=PIPE, stdout=PIPE, stderr=PIPE, start_new_session=True, reap_timeout_s=_REAP_TIMEOUT_S
        )
    except OSError as error:
        raise _MirrorError(f"cannot look for changes in {source.name}: {error}") from error
    try:
        async with child as process:
            yield process
    finally:
        await run_to_completion(run_tree_operation(release))


async def _ask(process: Process, call: tuple[object, ...]) -> int:
    assert process.stdin is not None and process.stdout is not None and process.stderr is not None
    process.stdin.write(f"{json.dumps(call)}\n".encode())
    line = await process.stdout.readline()
    if not line:
        cause = (await process.stderr.read()).decode(errors="replace").strip().rpartition("\n")[2]
        raise _MirrorError(cause or "the process that copies the changes was killed")
    error, result = json.loads(line)
    if error:
        raise _MirrorError(f"the changes cannot be copied on the node ({error})")
    return int(result)


def _in_mirror(source: LocalSource) -> tuple[str, ...]:
    return confined_to(source.home / mirror.MIRROR, writable=False)


def _is_in_memory(path: Path) -> bool:
    """Return whether a path is on a tmpfs, where a write through a memory map changes none of a file's times."""
    mounts = mount_types(Path("/proc/self/mountinfo").read_text(errors="surrogateescape"))
    return next((kind for point, kind in mounts if path.is_relative_to(point)), "") == "tmpfs"


def _touch_mapped_files(sources: Collection[LocalSource], pids: Collection[int]) -> None:
    """Set the times of the files on a tmpfs that the paused containers can write to through a memory map."""
    devices = {source.data.stat().st_dev for source in sources if _is_in_memory(source.data)}
    if not devices:
        return
    namespaces = {_mount_namespace(Path(f"/proc/{pid}")) for pid in pids} - {""}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for link in (process / "map_files").iterdir() if _mount_namespace(process) in namespaces else ():
                if link.lstat().st_mode & 0o200 and link.stat().st_dev in devices:
                    os.utime(link)


def _mount_namespace(process: Path) -> str:
    try:
        return str((process / "ns/mnt").readlink())
    except OSError:  # the process has ended
        return ""
