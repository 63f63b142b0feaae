"""Walking and deleting users' directory trees, in memory that does not grow with the number of files.

`os.walk`, `Path.iterdir` and `shutil.rmtree` list a whole directory before they return its first entry, which takes
hundreds of megabytes for a cache or a mail queue with a million files.
"""

from __future__ import annotations

import errno
import itertools
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

OnError: TypeAlias = Callable[[Path, OSError], None]
"""Receives an entry that is skipped, and the reason. An entry that has vanished is not an error."""
Visit: TypeAlias = Callable[[int, os.DirEntry[str]], None]
"""Receives the descriptor of a directory, and one of its entries."""

MAX_DEPTH: Final = 2048
"""The maximum depth of a walk. No path that fits in PATH_MAX is deeper. Each level keeps two descriptors open."""
_SORTED_NAMES: Final = 1000


class _Level(NamedTuple):
    """An open directory of a walk. `entry` is its entry in its parent, or None at the top."""

    name: str
    entry: os.DirEntry[str] | None
    descriptor: int
    entries: Iterator[os.DirEntry[str]]
    opened: ExitStack


def raise_error(_path: Path, error: OSError) -> None:
    raise error


def ignore_error(_path: Path, _error: OSError) -> None:
    """An `OnError` handler that ignores the error, so that the walk continues with the next entry."""


def is_empty_directory(directory: Path) -> bool:
    with os.scandir(directory) as entries:
        return next(entries, None) is None


def iter_names(directory: Path | int) -> Iterator[str]:
    """Yield the names in a directory. They are sorted if there are at most a thousand."""
    with os.scandir(directory) as entries:
        while len(names := sorted(entry.name for entry in itertools.islice(entries, _SORTED_NAMES))) == _SORTED_NAMES:
            yield from names
    yield from names


def remove_tree(directory: Path, on_error: OnError = raise_error) -> None:
    """Delete a directory, if it exists, with all that it contains. What is mounted there stays, and is an error."""
    remove_contents(directory, on_error)
    try:
        directory.rmdir()
    except FileNotFoundError:
        return
    except OSError as error:
        on_error(directory, error)


def remove_contents(
    directory: Path, on_error: OnError = raise_error, select: Callable[[os.DirEntry[str]], bool] = lambda _: True
) -> None:
    def remove(parent: int, entry: os.DirEntry[str]) -> None:
        if select(entry):
            (os.rmdir if entry.is_dir(follow_symlinks=False) else os.unlink)(entry.name, dir_fd=parent)

    walk(directory, remove, on_error, enters_mounts=False)


def disk_usage_bytes(directory: Path) -> int:
    """Return the disk usage of the files in a tree. Unreadable entries are skipped."""
    return measure_tree(directory)[0]


def measure_tree(directory: Path) -> tuple[int, int]:
    """Return a tree's disk usage in bytes and its number of entries. Unreadable entries are skipped."""
    total = entries = 0

    def add(_parent: int, entry: os.DirEntry[str]) -> None:
        nonlocal total, entries
        entries += 1
        if not entry.is_dir(follow_symlinks=False):
            total += entry.stat(follow_symlinks=False).st_blocks * 512

    walk(directory.resolve(), add, ignore_error)
    return total, entries


def _is_mount_root(descriptor: int) -> bool:
    """Return whether an open directory is on another mount than its parent. `st_dev` would miss a bind mount."""
    try:
        os.rename(".", "../.", src_dir_fd=descriptor, dst_dir_fd=descriptor)  # always fails, but compares mounts first
    except OSError as error:
        return error.errno == errno.EXDEV
    return False


def walk(directory: Path, visit: Visit, on_error: OnError, *, enters_mounts: bool = True) -> None:
    """Visit all entries below a directory, each subdirectory after its contents.

    No symbolic link is followed, even if a container puts one in a directory's place meanwhile.
    """
    levels: list[_Level] = []

    def enter(name: str, parent: int | None, entry: os.DirEntry[str] | None) -> None:
        if len(levels) == MAX_DEPTH:
            raise OSError(errno.ENAMETOOLONG, f"more than {MAX_DEPTH} nested directories")
        with ExitStack() as opened:
            descriptor = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
            opened.callback(os.close, descriptor)
            if not enters_mounts and _is_mount_root(descriptor):
                raise OSError(errno.EBUSY, "a file system is mounted there", name)
            entries = opened.enter_context(os.scandir(descriptor))
            levels.append(_Level(name, entry, descriptor, entries, opened.pop_all()))

    def report(name: str, error: OSError) -> None:
        if not isinstance(error, FileNotFoundError):
            on_error(Path(*(level.name for level in levels), name), error)

    try:
        enter(str(directory), None, None)
    except OSError as error:
        report(str(directory), error)
    try:
        while levels:
            level, entry = levels[-1], None
            try:
                if (entry := next(level.entries, None)) is None:
                    levels.pop().opened.close()
                    if (entry := level.entry) is not None:
                        visit(levels[-1].descriptor, entry)
                elif entry.is_dir(follow_symlinks=False):
                    enter(entry.name, level.descriptor, entry)
                else:
                    visit(level.descriptor, entry)
            except OSError as error:
                report(entry.name if entry else "", error)
    finally:
        for level in levels:
            level.opened.close()
