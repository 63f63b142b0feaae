"""Tracking of the first start on a new volume, so that a half initialized one is recognized.

A database's image initializes its data only if the volume is empty. If that fails, the next task finds files, skips the
import, and looks healthy. But many applications also write a few files and then exit, because their database is not up
yet, and they carry on at their next start. `judge` tells the two apart by what the node has seen:

    the task ended, and had                                         the volume is
    listened on the network, or finished with code 0                initialized
    written nothing                                                 still new
    written a database server's files                               half initialized
    been ready                                                      initialized
    written other files, and looked up another host's name          still new
    written other files                                             half initialized

A health check alone proves nothing for a database: `pg_isready` is satisfied by the temporary server of the import.
The state is in the volume's record, so it outlasts a reboot and the removal of the service.
"""

from __future__ import annotations

import contextlib
import enum
import os
from collections import deque
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.model.storage.engines import SERVER_MARKERS
from swarmpy.worker.volume.inventory import find_local
from swarmpy.worker.volume.store import FirstStart, Volume, VolumeStore

MAX_ENTRIES: Final = 500
"""How many directory entries are read to see what a task has written, from the top level down."""


class VolumeContents(NamedTuple):
    """A summary of a volume's regular files."""

    files: int = 0
    size_bytes: int = 0
    has_database: bool = False


@dataclass(frozen=True, slots=True)
class StartObservations:
    """What the node has observed of a task. `has_succeeded` means that it listened on the network or finished."""

    has_succeeded: bool = False
    was_ready: bool = False
    has_looked_up_names: bool = False


class FirstStartVerdict(enum.Enum):
    STILL_NEW = enum.auto()
    INITIALIZED = enum.auto()
    HALF_INITIALIZED = enum.auto()


class FirstStartProgress(NamedTuple):
    """A running task's progress in initializing its new volumes.

    `unfinished` names the volumes that are not initialized yet. `has_new_data` is false if a reused volume is still
    empty.
    """

    unfinished: tuple[str, ...] = ()
    has_new_data: bool = False
    has_database: bool = False


def judge(start: FirstStart, contents: VolumeContents, seen: StartObservations) -> FirstStartVerdict:
    """Return whether a new volume's first task has initialized it. The module's docstring has the table."""
    if seen.has_succeeded:
        return FirstStartVerdict.INITIALIZED
    has_written = _has_written(start, contents)
    if has_written and contents.has_database:
        return FirstStartVerdict.HALF_INITIALIZED
    if seen.was_ready or start.was_ready:
        return FirstStartVerdict.INITIALIZED if has_written else FirstStartVerdict.STILL_NEW
    is_broken = has_written and not seen.has_looked_up_names
    return FirstStartVerdict.HALF_INITIALIZED if is_broken else FirstStartVerdict.STILL_NEW


def _has_written(start: FirstStart, contents: VolumeContents) -> bool:
    return bool(contents.files) and (contents.files, contents.size_bytes) != (start.files, start.size_bytes)


def read_contents(root: Path) -> VolumeContents:
    """Summarize up to `MAX_ENTRIES` entries below a directory, which a task may be changing. Links are not followed."""
    files, size_bytes, has_database = 0, 0, False
    pending, left = deque([str(root)]), MAX_ENTRIES
    while pending and left:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError), os.scandir(pending.popleft()) as entries:
            for entry in islice(entries, left):
                left -= 1
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                elif entry.is_file(follow_symlinks=False):
                    files, has_database = files + 1, has_database or entry.name in SERVER_MARKERS
                    with contextlib.suppress(FileNotFoundError):
                        size_bytes += entry.stat(follow_symlinks=False).st_size
    return VolumeContents(files, size_bytes, has_database)


class FirstStartRecords:
    """Records whether the first task on each new local volume has initialized it. Calls block, and may raise OSError.

    If several tasks share a new volume, the volume's `first_start` record names the first task. The record is cleared
    when any of the tasks succeeds.
    """

    def __init__(self, volumes: VolumeStore) -> None:
        self._volumes = volumes

    def find_unused(self, names: Iterable[str]) -> frozenset[str]:
        """Return the volumes that are missing, or unused and empty. Call this before copying the image's files in."""
        found = ((name, self._volumes.find(name)) for name in names)
        return frozenset(
            name for name, volume in found if volume is None or (not volume.used_at and self._is_empty(volume))
        )

    def begin(
        self, names: Collection[str], unused: Collection[str], start: FirstStart, is_live: Callable[[str], bool]
    ) -> None:
        """Record that a task is about to start on those of its volumes that are new or empty.

        Args:
            unused: the result of `find_unused`.
            start: has the task's ID and its service's name.
            is_live: returns whether a task may still be running.
        """
        for volume in find_local(self._volumes, names):
            earlier = volume.first_start
            if earlier is not None and not earlier.has_failed:
                if is_live(earlier.task_id):
                    continue
                earlier = self._end(volume, earlier, StartObservations())  # a power cut may have hidden the task's end
            is_new = volume.name in unused if earlier is None else not earlier.has_failed
            if is_new or self._is_empty(volume):
                contents = self._read(volume)
                is_repeat = not is_new if earlier is None else earlier.is_repeat
                begun = replace(start, files=contents.files, size_bytes=contents.size_bytes, is_repeat=is_repeat)
                self._volumes.replace_first_start(volume.name, earlier, begun)

    def advance(self, names: Collection[str], task_id: str, seen: StartObservations) -> FirstStartProgress:
        """Record a running task's progress in initializing its new volumes, and return which are still unfinished."""
        unfinished, has_new_data, has_database = [], False, False
        for volume, start in self._find(names, has_failed=False):
            if seen.has_succeeded:
                self._volumes.replace_first_start(volume.name, start, None)
                continue
            if seen.was_ready and not start.was_ready and start.task_id == task_id:
                self._volumes.replace_first_start(volume.name, start, replace(start, was_ready=True))
            contents = self._read(volume)
            unfinished.append(volume.name)
            has_new_data = has_new_data or not start.is_repeat or _has_written(start, contents)
            has_database = has_database or contents.has_database
        return FirstStartProgress(tuple(unfinished), has_new_data, has_database)

    def end(self, names: Collection[str], task_id: str, seen: StartObservations) -> None:
        """Record whether an ended task left each of its new volumes initialized, half initialized or still new."""
        for volume, start in self._find(names, has_failed=False):
            if start.task_id == task_id:
                self._end(volume, start, seen)

    def half_initialized(self, names: Collection[str], service: str) -> tuple[str, ...]:
        """Return the volumes that this service began to initialize, but failed to finish."""
        found = self._find(names, has_failed=True)
        return tuple(sorted(volume.name for volume, start in found if start.service == service))

    def accept(self, names: Collection[str]) -> None:
        """Accept these volumes' data as it is, by forgetting that their initialization failed."""
        for volume, start in self._find(names, has_failed=True):
            self._volumes.replace_first_start(volume.name, start, None)

    def _end(self, volume: Volume, start: FirstStart, seen: StartObservations) -> FirstStart | None:
        contents = self._read(volume)
        ended = {
            FirstStartVerdict.INITIALIZED: None,
            FirstStartVerdict.HALF_INITIALIZED: replace(start, has_failed=True),
            FirstStartVerdict.STILL_NEW: FirstStart(
                files=contents.files,
                size_bytes=contents.size_bytes,
                is_repeat=start.is_repeat or start.was_ready or seen.was_ready,
            ),
        }[judge(start, contents, seen)]
        # No task has run on the volume, so a user put the files there, and the volume is not half initialized.
        if not start.task_id and ended is not None and ended.has_failed:
            ended = None
        self._volumes.replace_first_start(volume.name, start, ended)
        return ended

    def _find(self, names: Collection[str], *, has_failed: bool) -> list[tuple[Volume, FirstStart]]:
        found = ((volume, volume.first_start) for volume in filter(None, map(self._volumes.find, names)))
        return [(volume, start) for volume, start in found if start is not None and start.has_failed is has_failed]

    def _is_empty(self, volume: Volume) -> bool:
        return not volume.driver and not volume.options and self._volumes.identify(volume).is_empty

    def _read(self, volume: Volume) -> VolumeContents:
        return read_contents(self._volumes.host_path(volume))
