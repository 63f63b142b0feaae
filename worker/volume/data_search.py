"""Searches for user data, such as databases, among the files that are deleted with a task. All functions block.

A running container may change its files at any time, so the search follows no link and opens only regular files.
"""

from __future__ import annotations

import itertools
import os
import posixpath
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.model.storage.engines import (
    DATABASE_MARKERS,
    DATABASE_SUFFIXES,
    JOURNAL_SUFFIXES,
    is_disposable_directory,
    is_disposable_file,
    is_in_disposable,
)
from swarmpy.model.storage.written_files import FileKind, classify, is_in_cache
from swarmpy.util.trees import walk
from swarmpy.worker.volume.file_copies import is_sqlite

MAX_DEPTH: Final = 64
MAX_PATH_BYTES: Final = 2048
"""Directories with longer paths are skipped, since the host paths of their files might exceed the kernel's limit."""

_SQLITE_MIN_PAGE_BYTES: Final = 512


class SearchRoot(NamedTuple):
    """A directory or file to search. `source` is its path on the node, and `target` its path in the container.

    Attributes:
        since_ns: files modified before this time came from the image. With `is_sent`, it is the exact modification time
            of the unchanged files.
        is_sent: the root is a copy of uploaded project files, so every changed file counts as data. In other roots,
            only databases count.
        is_for_data: the root is an anonymous volume in which every written file counts as data too.
        is_exhaustive: every file counts, even an empty one, a link or a log.
        mount_points: set for a container's own files, where every change is found. It has the names of the empty
            files and directories that the runtime creates.
        changed_since_ns: a file whose inode has changed since this time was written, whatever its modification time.
    """

    source: Path
    target: str
    since_ns: int
    is_sent: bool = False
    is_for_data: bool = False
    is_exhaustive: bool = False
    mount_points: frozenset[str] | None = None
    changed_since_ns: int | None = None

    def is_changed(self, info: os.stat_result) -> bool:
        if self.changed_since_ns is not None and info.st_ctime_ns >= self.changed_since_ns:
            return True
        return info.st_mtime_ns != self.since_ns if self.is_sent else info.st_mtime_ns >= self.since_ns

    def is_written(self, info: os.stat_result) -> bool:
        return self.is_changed(info) and info.st_size > 0 and stat.S_ISREG(info.st_mode)

    def host_path(self, path: str) -> Path:
        return self.source / posixpath.relpath(path, self.target)


class DataFile(NamedTuple):
    """A file or directory with data that a task has written.

    `path` is the path inside the container, and ends with `/` for a directory. The fields from `kind` on are
    set only for a container's own files that are no database. A deletion or an empty directory has no content.
    """

    root: SearchRoot
    path: str
    is_database: bool
    kind: FileKind = FileKind.OTHER
    changed_ns: int = 0
    has_content: bool = True

    @property
    def is_data(self) -> bool:
        return self.has_content and self.kind in (FileKind.OTHER, FileKind.DATABASE)


def find_data(roots: Iterable[SearchRoot], max_entries: int | None = None) -> Iterator[DataFile]:
    """Yield the data files among the first `max_entries` directory entries, possibly with repeats. Raises OSError."""
    return (found for found in itertools.islice(search_entries(roots), max_entries) if found and found.is_data)


def search_entries(roots: Iterable[SearchRoot]) -> Iterator[DataFile | None]:
    """Yield a DataFile or None for every directory entry. Raises OSError."""
    return itertools.chain.from_iterable(map(_search_root, roots))


def _search_root(root: SearchRoot) -> Iterator[DataFile | None]:
    directory = f"{root.target.rstrip('/')}/"
    if root.source.is_file():
        directory = f"{posixpath.dirname(root.target).rstrip('/')}/"
        is_data = root.is_written(root.source.stat()) and not is_disposable_file(posixpath.basename(root.target))
        if root.is_exhaustive or (is_data and not is_in_disposable(directory)):
            yield DataFile(root, root.target, root.target.endswith(DATABASE_SUFFIXES))
    elif root.is_exhaustive or root.mount_points is not None or not is_in_disposable(directory):
        yield from _search_directory(root, directory)


def _is_within_limits(directory: str) -> bool:
    return directory.count("/") <= MAX_DEPTH and len(os.fsencode(directory)) <= MAX_PATH_BYTES


def _search_directory(root: SearchRoot, top: str) -> Iterator[DataFile | None]:
    """Yield a DataFile or None for every entry below a root, so that the caller can limit the entries read."""

    def enters(path: str) -> bool:
        if not _is_within_limits(below := f"{top}{path}/"):
            return False
        if root.mount_points is not None:
            return not is_in_cache(below)
        return root.is_exhaustive or not is_disposable_directory(below)

    previous = ""  # the directory of the previous entry
    for parent, directory, entry in walk(root.source, enters=enters, contents_first=True):
        if not entry.is_dir(follow_symlinks=False):
            yield _classify(root, parent, entry, top + directory)
        elif root.mount_points is not None and _is_within_limits(below := f"{top}{directory}{entry.name}/"):
            yield _classify_own_directory(root, parent, entry.name, below, has_entries=top + previous == below)
        else:
            yield None
        previous = directory


def _classify_own_directory(
    root: SearchRoot, parent: int, name: str, directory: str, *, has_entries: bool
) -> DataFile | None:
    """Classify a directory of a container's own files. A changed cache counts as one entry, however large it is."""
    if is_in_cache(directory):
        cached = walk(name, enters=lambda path: _is_within_limits(f"{directory}{path}/"), parent=parent)
        for descriptor, path, entry in cached:
            has_entries = True
            found = not entry.is_dir(follow_symlinks=False) and _classify(root, descriptor, entry, directory + path)
            if found and found.has_content:
                return DataFile(root, directory, False, FileKind.DISPOSABLE)
    is_new = not has_entries and root.since_ns == 0 and name not in (root.mount_points or ())  # in an overlay
    return DataFile(root, directory, False, FileKind.DISPOSABLE, has_content=False) if is_new else None


def _classify(root: SearchRoot, parent: int, entry: os.DirEntry[str], directory: str) -> DataFile | None:
    try:
        name, info = entry.name, entry.stat(follow_symlinks=False)
    except FileNotFoundError:
        return None
    may_be_database = root.is_written(info) and (root.mount_points is None or not is_in_cache(directory))
    if may_be_database and (database := _find_database(root, parent, name, info, directory)):
        return database
    if root.mount_points is not None:
        is_mount_point = name in root.mount_points and not info.st_size
        kind = classify(directory + name, info.st_mode, info.st_size)
        if is_mount_point or not root.is_changed(info) or kind is FileKind.RUNTIME:
            return None
        # An overlay marks a deleted file of the image with a character device.
        return DataFile(root, directory + name, False, kind, info.st_ctime_ns, not stat.S_ISCHR(info.st_mode))
    is_data = (root.is_sent or root.is_for_data) and root.is_written(info) and not is_disposable_file(name)
    return DataFile(root, directory + name, is_database=False) if is_data or root.is_exhaustive else None


def _find_database(root: SearchRoot, parent: int, name: str, info: os.stat_result, directory: str) -> DataFile | None:
    if name in DATABASE_MARKERS:
        return DataFile(root, directory, is_database=True)
    if name.endswith(JOURNAL_SUFFIXES):  # all of a database's writes so far may be in its journal
        database = next(name.removesuffix(suffix) for suffix in JOURNAL_SUFFIXES if name.endswith(suffix))
        if database.endswith(DATABASE_SUFFIXES) or is_sqlite(database, parent):
            return DataFile(root, directory + database, is_database=True)
    if name.endswith(DATABASE_SUFFIXES) or (info.st_size % _SQLITE_MIN_PAGE_BYTES == 0 and is_sqlite(name, parent)):
        return DataFile(root, directory + name, is_database=True)
    return None


def with_journals(found: DataFile) -> list[str]:
    """Return a data file's path and, for a database file, the paths of its journals, which may not exist."""
    has_journals = found.is_database and not found.path.endswith("/") and found.path != found.root.target
    return [found.path, *(found.path + suffix for suffix in JOURNAL_SUFFIXES if has_journals)]
