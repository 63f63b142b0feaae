"""Filling a staging volume, from another node's rsync or from an archive, and checking the copy."""

from __future__ import annotations

import asyncio
import io
import itertools
import os
import posixpath
import tarfile
import tempfile
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from pathlib import Path
from typing import IO, Final

from swarmpy.errors import invalid
from swarmpy.model.storage.copy_check import CopyCheck
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.trees import iter_names
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.volume import programs
from swarmpy.worker.volume.changes import PathSplitter, checkpoint
from swarmpy.worker.volume.programs import RsyncReceiver, Sink, read_program, run_program

_END_OF_ARCHIVE: Final = bytes(1024)
_HEAD_BYTES: Final = 16 * 1024


class StagingVolume:
    """A locked temporary volume that receives new data for the volume `name`.

    No container mounts it, so its symlinks cannot change while it is being written.
    """

    def __init__(self, name: str, directory: Path, lock: int, clock: Clock) -> None:
        self._name, self._directory, self._lock, self._clock = name, directory, lock, clock
        self._splitter = PathSplitter()

    async def invalidate(self, paths: bytes) -> None:
        """Make the next rsync pass compare these files by content. `paths` is a chunk of a NUL-terminated list.

        A directory stands for the files directly in it.
        """
        await run_to_completion(run_tree_operation(self._touch, self._splitter.split(paths)))

    async def can_write_in_place(self, rsync: RsyncReceiver) -> bool:
        """Return whether rsync may use `--inplace`.

        If two files are hard-linked in this copy but no longer at the sender, writing one in place would corrupt the
        other.
        """
        if not rsync.can_write_in_place:
            return False
        return not await read_program(f"copy volume {self._name}", programs.FIND_HARD_LINK, self._directory)

    async def receive(
        self, command: Sequence[str], source: AsyncIterator[bytes], sink: Sink, *, is_final: bool
    ) -> None:
        """Run the receiving rsync. Except in the final pass, tolerate errors from files that change at the sender."""
        accepted = (0,) if is_final else (0, *programs.RSYNC_INCOMPLETE)
        action = f"copy volume {self._name}"
        await run_program(
            action, command, self._directory, source=source, sink=sink, lock=self._lock, accepted=accepted
        )

    async def copy_local(self, source: str, *, is_final: bool, compares_contents: bool) -> None:
        """Copy a file of this node or, if `source` ends with a slash, the contents of a directory."""
        options = [*programs.RSYNC_MIRROR_OPTIONS, *(["--checksum"] if compares_contents else ())]
        options += () if source.endswith("/") else ["--copy-links"]
        accepted = (0,) if is_final else (0, *programs.RSYNC_INCOMPLETE)
        command = ("rsync", *options, source, ".")
        await run_program(f"copy {source}", command, self._directory, lock=self._lock, accepted=accepted)

    async def check(
        self, rsync: RsyncReceiver, since: float, source: AsyncIterator[bytes], sink: Sink, *, is_final: bool
    ) -> CopyCheck:
        """Compare files with the sender's by content, and have the next pass repair those that differ.

        Only files whose ctime here is after `since` are read, or all files if `since` is 0. These include the files
        that have changed at the sender, which `invalidate` has touched. While the sender's files are in use,
        differences are normal, and the next pass updates the files. After the final pass, a difference is a fault, so
        the file is copied from scratch.
        """
        started_at = checkpoint(self._clock)
        is_complete = not 0 < since <= started_at  # check all files if `since` is 0 or the clock was set back
        with tempfile.TemporaryFile() as files, tempfile.TemporaryFile() as report:
            if not is_complete:
                changed, action = programs.find_changed(since), f"check volume {self._name}"
                await run_program(
                    action, changed, self._directory, sink=lambda paths: asyncio.to_thread(files.write, paths)
                )
                await asyncio.to_thread(files.flush)
            command = rsync.compare("" if is_complete else _shared_path(files), _shared_path(report))
            await self.receive(command, source, sink, is_final=is_final)
            count, first = await run_to_completion(run_tree_operation(self._mark_for_repair, report, is_final=is_final))
        return CopyCheck(started_at, count, first.decode(errors="replace"))

    async def unpack(self, archive: AsyncIterator[bytes]) -> str:
        """Unpack a tar archive. Raise if it is truncated, which tar itself misses if the cut is between two files.

        Returns:
            The name of the top-level directory if all files are inside it, as after `tar -c data`. Otherwise an empty
            string.
        """
        head, tail = b"", b""

        async def chunks() -> AsyncIterator[bytes]:
            nonlocal head, tail
            async for chunk in archive:
                head += chunk[: _HEAD_BYTES - len(head)]
                tail = (tail + chunk[-len(_END_OF_ARCHIVE) :])[-len(_END_OF_ARCHIVE) :]
                yield chunk

        action = f"import volume {self._name}"
        await run_program(action, programs.TAR_UNPACK, self._directory, source=chunks(), lock=self._lock)
        if tail != _END_OF_ARCHIVE:
            raise invalid(f"cannot {action}: the archive is truncated")
        names = await asyncio.to_thread(lambda: list(itertools.islice(iter_names(self._directory), 2)))
        return _first_directory(head) if len(names) == 1 else ""

    def _mark_for_repair(self, report: IO[bytes], *, is_final: bool) -> tuple[int, bytes]:
        """Make the next rsync pass copy the files that `report` lists as different.

        Return their count and first path.
        """
        count, first = 0, b""
        for path in programs.reported_files(report):
            (self._remove if is_final else self._touch)([path])
            count, first = count + 1, first or path
        return count, first

    def _touch(self, paths: Iterable[bytes]) -> None:
        for path in self._existing(paths):
            for file in map(path.joinpath, iter_names(path)) if path.is_dir() else (path,):
                os.utime(file, follow_symlinks=False)

    def _remove(self, paths: Iterable[bytes]) -> None:
        for path in filter(Path.is_file, self._existing(paths)):
            path.unlink()

    def _existing(self, paths: Iterable[bytes]) -> Iterator[Path]:
        """Yield the full path of each relative path that exists in the volume and involves no symlink."""
        directory = self._directory.resolve()
        for relative in paths:
            path = directory / os.fsdecode(relative)
            if path.is_relative_to(directory) and os.path.lexists(path) and os.path.realpath(path) == str(path):
                yield path


def _first_directory(head: bytes) -> str:
    """Return the first member of an archive if it is a directory other than the root, given the archive's start."""
    try:
        with tarfile.open(fileobj=io.BytesIO(head), mode="r:") as archive:
            first = archive.next()
    except tarfile.TarError:  # the first member's headers do not fit in `head`
        return ""
    return posixpath.normpath(f"/{first.name}").lstrip("/") if first is not None and first.isdir() else ""


def _shared_path(file: IO[bytes]) -> str:
    """Return a path by which a child process can open an unnamed temporary file."""
    return f"/proc/{os.getpid()}/fd/{file.fileno()}"
