"""Detection of the files that have changed between two passes of a move, without reading them.

A file's size and modification time do not show every change, so these are used instead:

    change                                    how it shows
    a write, even if the mtime is set back    the file's ctime, which no program can set
    a write through a memory map              the ctime too, if the page was flushed since it was last written
    a directory takes the place of another    the inode at that path, since the files below keep their ctimes
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from swarmpy.errors import invalid
from swarmpy.util.clock import Clock
from swarmpy.worker.volume import programs
from swarmpy.worker.volume.programs import Sink, read_program, run_program

_CLOCK_MARGIN_S: Final = 1.0
"""A safety margin, because the kernel takes file timestamps from a coarser clock than the one that we read."""
_MAX_PATH_BYTES: Final = 512 * 1024
_RELIABLE_FILE_SYSTEMS: Final = (b"ext2/ext3", b"xfs", b"btrfs")
"""File systems that update ctime on a write through a memory map, as `stat` names them.

`ext2/ext3` includes ext4. tmpfs does not update ctime on such a write.
"""


def checkpoint(clock: Clock) -> float:
    """Return a Unix time that is before the ctime of every later change."""
    return clock.now() - _CLOCK_MARGIN_S


async def has_reliable_times(name: str, directory: Path) -> bool:
    """Return whether every change to a volume's files changes their ctime."""
    file_system = await read_program(f"read volume {name}", programs.FILE_SYSTEM_TYPE, directory)
    return file_system.strip() in _RELIABLE_FILE_SYSTEMS


class PathSplitter:
    """Splits a stream of NUL-terminated paths that arrives in chunks."""

    def __init__(self) -> None:
        self._partial = b""

    def split(self, chunk: bytes) -> list[bytes]:
        """Return the paths that end in this chunk. Raises INVALID_ARGUMENT if a path is too long."""
        *complete, self._partial = (self._partial + chunk).split(b"\0")
        if len(self._partial) > _MAX_PATH_BYTES:
            raise invalid(f"a file path in the volume is too long: the maximum is {_MAX_PATH_BYTES} bytes")
        return complete


class ChangeTracker:
    """Lists the changes in the volumes that are being moved away, and remembers their directories between passes."""

    def __init__(self) -> None:
        self._directories: dict[str, tuple[float, set[int]]] = {}

    async def send(self, name: str, directory: Path, since: float, until: float, sink: Sink, *, is_final: bool) -> None:
        """Send the NUL-terminated paths of the changed files, and of the directories that are new or were replaced.

        A volume move calls this once for each rsync pass that copies files. Every directory counts as new, unless
        `since` equals the `until` of the previous call.
        """
        action = f"read volume {name}"
        # `find` exits with 1 if a file vanishes. A later pass covers what it missed.
        accepted = (0,) if is_final else (0, 1)
        remembered_at, known = self._directories.get(name, (0.0, set()))
        previous, present, splitter = known if remembered_at == since else set(), set[int](), PathSplitter()

        async def send_new_directories(chunk: bytes) -> None:
            entries = splitter.split(chunk)
            present.update(map(hash, entries))
            if new := [entry.partition(b" ")[2] + b"\0" for entry in entries if hash(entry) not in previous]:
                await sink(b"".join(new))

        await run_program(action, programs.find_changed(since), directory, sink=sink, accepted=accepted)
        await run_program(action, programs.FIND_DIRECTORIES, directory, sink=send_new_directories, accepted=accepted)
        self._directories[name] = until, present

    def forget(self, name: str) -> None:
        self._directories.pop(name, None)
