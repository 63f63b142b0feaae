"""The restore of one file or directory into a volume that is in use.

restic restores the path beside the volume's data. Each file is then moved into place with one system call, so a task
sees either the old or the whole new file. Tasks can create symbolic links meanwhile, so none is followed.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import signal
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from swarmpy.backup.restic.files import DATA_DIRECTORY, BackupReader, missing_path
from swarmpy.errors import precondition
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.backup_files import PathRestore, RestoredFiles
from swarmpy.model.storage.volume import LOCAL
from swarmpy.util.aio.cancellation import race, run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.trees import iter_names, remove_tree, walk
from swarmpy.worker.backup.confine import confined_to
from swarmpy.worker.backup.restore import raise_when_full
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.file_copies import is_sqlite
from swarmpy.worker.volume.sent.tree import Tree
from swarmpy.worker.volume.store import Volume

_SCRATCH_DIRECTORY: Final = "_restore_path"
_SQLITE_SUFFIXES: Final = ("-wal", "-journal", "-shm")
"""The files that belong to an SQLite database. Beside another version of the database, they would corrupt it."""
_MAX_FLUSHED_FILES: Final = 16
_BLOCK_BYTES: Final = 1024 * 1024


async def restore_path(
    reader: BackupReader, point: BackupPoint, request: PathRestore, aside: str, catalog: VolumeCatalog, clock: Clock
) -> RestoredFiles:
    """Restore a path, and keep the files that it replaces in a new volume, `aside`. One call per volume at a time."""
    data, path = catalog.local.data_dir(request.volume), request.path
    scratch = data.with_name(_SCRATCH_DIRECTORY)
    placement = Placement(scratch / DATA_DIRECTORY, data, PurePosixPath(path), replace=request.replace)
    try:
        await run_tree_operation(remove_tree, scratch)  # left by a worker that died
        await asyncio.to_thread(scratch.mkdir, mode=0o700)
        paths = [path, *(path + suffix for suffix in _SQLITE_SUFFIXES if path)]
        await race(
            raise_when_full(scratch, point, clock, path), reader.extract(paths, confined_to(scratch, writable=True))
        )
        async with catalog.lock(request.volume):  # so that no transfer swaps it
            if not await asyncio.to_thread(scratch.is_dir):
                raise precondition(f"volume {request.volume} was replaced or removed during the restore: try again")
            if not await run_to_completion(run_tree_operation(placement.plan)):
                raise missing_path(point, path)
            if placement.replaced:
                await catalog.create(Volume(name=aside, driver=LOCAL))
            return await run_to_completion(run_tree_operation(placement.apply, catalog.local.data_dir(aside)))
    except OSError as error:
        kept = f"; any replaced files are in volume {aside}" if placement.replaced else ""
        raise precondition(f"cannot restore {path!r} in volume {request.volume}: {error.strerror}{kept}") from error
    finally:
        await run_to_completion(run_tree_operation(remove_tree, scratch))


class Placement:
    """Merges `path` from the directory `source` into `data`. Files that only `data` has stay as they are."""

    def __init__(self, source: Path, data: Path, path: PurePosixPath, *, replace: bool) -> None:
        self._source, self._data, self._path, self._replace = source, data, path, replace
        self._missing: list[PurePosixPath] = []
        self.replaced: list[PurePosixPath] = []
        self._skipped: list[PurePosixPath] = []
        self._unchanged = 0

    def plan(self) -> bool:
        """Compare the files, without a change. Return whether the source has the path."""
        parents = [self._source / parent for parent in self._path.parents]
        if not all(map(_is_directory, parents)) or not os.path.lexists(self._source / self._path):
            return False
        pending = [PurePosixPath()]
        with Tree(self._data.resolve()) as data:
            while pending:
                relative = pending.pop()
                depth, wanted = len(relative.parts), self._path.parts
                names = [wanted[depth]] if depth < len(wanted) else list(iter_names(self._source / relative))
                units = ([relative / name for name in unit] for unit in _units(self._source / relative, names))
                pending += [unit[0] for unit in units if self._plan_unit(data, unit)]
        return True

    def _plan_unit(self, data: Tree, unit: Sequence[PurePosixPath]) -> bool:
        """Decide about files that are restored together. Return whether this is a directory that both sides have."""
        found = {path: status for path in unit if (status := data.status(str(path)))}
        saved = [path for path in unit if os.path.lexists(self._source / path)]
        first = unit[0]
        if not found:
            self._missing += saved
        elif first in found and stat.S_ISDIR(found[first].st_mode) and _is_directory(self._source / first):
            return True
        elif first in self._path.parents:
            raise precondition(f"{str(first)!r} is no directory in the volume: restore that path instead")
        elif list(found) == saved and all(_is_same(self._source, data, path, found[path]) for path in saved):
            self._unchanged += len(saved)
        elif not self._replace:
            self._skipped.append(first)
        else:
            for path, status in found.items():
                if stat.S_ISREG(status.st_mode) and _is_open_for_writing(data, path):
                    raise precondition(
                        f"a program has {str(path)!r} open for writing, and would go on using the replaced file: "
                        "stop its service first, or restore the whole volume"
                    )
            self.replaced += found
            self._missing += [path for path in saved if path not in found]
        return False

    def apply(self, aside: Path) -> RestoredFiles:
        """Carry out the plan. The replaced files get the same paths in `aside`."""
        saved = [self._source / path for path in (*self._missing, *self.replaced)]
        _flush([path for path in saved if os.path.lexists(path)])
        restored = sum(_count(self._source / path) for path in self._missing)
        with Tree(self._data.resolve()) as data:
            for path in self.replaced:
                new, kept = self._source / path, aside / path
                kept.parent.mkdir(parents=True, exist_ok=True)
                (directory, name), is_new = data.locate(str(path)), os.path.lexists(new)
                if is_new and not _is_directory(new) and not stat.S_ISDIR(os.lstat(name, dir_fd=directory).st_mode):
                    os.link(name, kept, src_dir_fd=directory, follow_symlinks=False)  # the path never vanishes
                else:
                    os.rename(name, kept, src_dir_fd=directory)
                if is_new:
                    os.rename(new, name, dst_dir_fd=directory)
            for path in self._missing:
                directory, name = data.locate(str(path))
                if _is_directory(new := self._source / path):
                    os.rename(new, name, dst_dir_fd=directory)  # replaces at most an empty directory
                else:
                    os.link(new, name, dst_dir_fd=directory, follow_symlinks=False)  # replaces nothing
        first = os.fsencode(min(self._skipped, default="")).decode(errors="replace")
        return RestoredFiles(
            restored=restored,
            replaced=len(self.replaced),
            unchanged=self._unchanged,
            skipped=len(self._skipped),
            first_skipped=first,
        )


def _units(directory: Path, names: Sequence[str]) -> list[list[str]]:
    """Group the names in a restored directory: an SQLite database with its journals, and every other entry alone."""
    units = [
        [name, *(name + end for end in _SQLITE_SUFFIXES)] if is_sqlite(directory / name) else [name] for name in names
    ]
    journals = {name for unit in units for name in unit[1:]}
    return [unit for unit in units if unit[0] not in journals]


def _is_directory(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()


@contextlib.contextmanager
def _regular_file(data: Tree, path: PurePosixPath) -> Iterator[int]:
    """Yield a descriptor for reading. A task may have put a device in the file's place, which must not be opened."""
    with data.pinned(str(path)) as (pinned, status):
        if not stat.S_ISREG(status.st_mode):
            raise precondition(f"{path.name!r} was replaced during the restore: try again")
        with os.fdopen(os.open(pinned, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as file:
            yield file.fileno()


def _is_same(source: Path, data: Tree, path: PurePosixPath, found: os.stat_result) -> bool:
    """Return whether a file has the type, mode, owner and content of its restored version."""
    saved = source / path
    wanted = saved.lstat()
    if any(getattr(found, field) != getattr(wanted, field) for field in ("st_mode", "st_uid", "st_gid", "st_size")):
        return False
    if stat.S_ISLNK(found.st_mode):
        directory, name = data.locate(str(path))
        return os.readlink(name, dir_fd=directory) == os.readlink(saved)  # noqa: PTH115  # Path would normalize it
    if not stat.S_ISREG(found.st_mode):
        return found.st_rdev == wanted.st_rdev
    with _regular_file(data, path) as descriptor, saved.open("rb") as file:
        return all(os.read(descriptor, len(block)) == block for block in iter(lambda: file.read(_BLOCK_BYTES), b""))


def _is_open_for_writing(data: Tree, path: PurePosixPath) -> bool:
    """Return whether any process can write to a file. The kernel refuses a read lease exactly then."""
    with _regular_file(data, path) as descriptor:
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # a broken lease's default signal would end the worker
        try:
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        except BlockingIOError:
            return True
    return False


def _flush(paths: Sequence[Path]) -> None:
    """Write restored files to disk. For a few files, that does not wait for the writes of other programs."""
    if len(paths) > _MAX_FLUSHED_FILES or any(map(_is_directory, paths)):
        os.sync()
        return
    for path in (path for path in paths if stat.S_ISREG(path.lstat().st_mode)):
        with path.open("rb") as file:
            os.fsync(file.fileno())


def _count(path: Path) -> int:
    """Return the number of files at or below a path. An empty directory counts as one."""
    return sum(not entry.is_dir(follow_symlinks=False) for _, _, entry in walk(path)) or 1
