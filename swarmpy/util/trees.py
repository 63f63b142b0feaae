"""Walking and deleting users' directory trees, which containers may change at any time. No link is followed.

Memory does not grow with the number of files. `os.walk`, `Path.iterdir` and `shutil.rmtree` list a whole directory
before they return its first entry, which takes hundreds of megabytes for a cache or a mail queue with a million files.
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
Step: TypeAlias = tuple[int, str, os.DirEntry[str]]
"""The descriptor of a directory, its relative path such as `a/b/` (empty at the top), and one of its entries.

The descriptor and the entry's methods are valid only until the next step.
"""

MAX_DEPTH: Final = 2048
"""The maximum depth of a walk. No path that fits in PATH_MAX is deeper. Each level keeps two descriptors open."""
_SORTED_NAMES: Final = 1000
_NO_ATIME: Final[int] = getattr(os, "O_NOATIME", 0)  # clients also run on macOS, which lacks it


class _Level(NamedTuple):
    """An open directory of a walk. `entry` is its entry in its parent, or None at the top."""

    entry: os.DirEntry[str] | None
    descriptor: int
    entries: Iterator[os.DirEntry[str]]
    opened: ExitStack


def raise_error(_path: Path, error: OSError) -> None:
    raise error


def raise_unless_replaced(_path: Path, error: OSError) -> None:
    """An `OnError` handler that skips a directory in whose place there is now a file or a link."""
    if error.errno not in (errno.ENOTDIR, errno.ELOOP):
        raise error


def ignore_error(_path: Path, _error: OSError) -> None:
    """An `OnError` handler that ignores the error, so that the walk continues with the next entry."""


def open_keeping_atime(path: Path | str, flags: int, dir_fd: int | None = None) -> int:
    """Open a file as `os.open` does, but so that reading it causes no write. This also serves as `open`'s `opener`."""
    try:
        return os.open(path, flags | _NO_ATIME, dir_fd=dir_fd)
    except PermissionError:  # only root and the owner may use that flag
        return os.open(path, flags, dir_fd=dir_fd)


def is_empty_directory(directory: Path | int) -> bool:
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
    for parent, path, entry in walk(directory, on_error, contents_first=True, enters_mounts=False):
        try:
            if select(entry):
                (os.rmdir if entry.is_dir(follow_symlinks=False) else os.unlink)(entry.name, dir_fd=parent)
        except OSError as error:
            _report(on_error, error, directory, path + entry.name)


def disk_usage_bytes(directory: Path) -> int:
    """Return the disk usage of the files in a tree. Unreadable entries are skipped."""
    return measure_tree(directory)[0]


def measure_tree(directory: Path) -> tuple[int, int]:
    """Return a tree's disk usage in bytes and its number of entries. Unreadable entries are skipped."""
    total = entries = 0
    for _, _, entry in walk(directory.resolve(), ignore_error):
        entries += 1
        try:
            total += 0 if entry.is_dir(follow_symlinks=False) else entry.stat(follow_symlinks=False).st_blocks * 512
        except OSError:
            continue  # it has vanished, or is unreadable
    return total, entries


def _is_mount_root(descriptor: int) -> bool:
    """Return whether an open directory is on another mount than its parent. `st_dev` would miss a bind mount."""
    try:
        os.rename(".", "../.", src_dir_fd=descriptor, dst_dir_fd=descriptor)  # always fails, but compares mounts first
    except OSError as error:
        return error.errno == errno.EXDEV
    return False


def _open_level(name: Path | str, parent: int | None, entry: os.DirEntry[str] | None, *, enters_mounts: bool) -> _Level:
    with ExitStack() as opened:
        descriptor = open_keeping_atime(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, parent)
        opened.callback(os.close, descriptor)
        if not enters_mounts and _is_mount_root(descriptor):
            raise OSError(errno.EBUSY, "a file system is mounted there", str(name))
        return _Level(entry, descriptor, opened.enter_context(os.scandir(descriptor)), opened.pop_all())


def _report(on_error: OnError, error: OSError, top: Path | str, path: str) -> None:
    if not isinstance(error, FileNotFoundError):
        on_error(Path(top, path), error)


def walk(
    top: Path | str,
    on_error: OnError = raise_unless_replaced,
    enters: Callable[[str], bool] = lambda _: True,
    *,
    parent: int | None = None,
    contents_first: bool = False,
    enters_mounts: bool = True,
) -> Iterator[Step]:
    """Yield all entries below a directory, depth first.

    No symbolic link is followed, even if a container puts one in a directory's place meanwhile.

    Args:
        top: the directory, relative to the descriptor `parent` if there is one. `link/.` does follow the link.
        enters: returns whether to yield the contents of the subdirectory with this relative path, such as `a/b`.
            Without `contents_first`, it is called after the subdirectory was yielded.
        contents_first: yield each subdirectory after its contents, and not at all if it cannot be opened.
    """
    directory = ""
    try:
        levels = [_open_level(top, parent, None, enters_mounts=enters_mounts)]
    except OSError as error:
        _report(on_error, error, top, "")
        return
    try:
        while levels:
            level, entry = levels[-1], None
            try:
                if (entry := next(level.entries, None)) is None:
                    levels.pop().opened.close()
                    if level.entry is not None:
                        directory = directory.removesuffix(f"{level.entry.name}/")
                        if contents_first:
                            yield levels[-1].descriptor, directory, level.entry
                    continue
                if not contents_first:
                    yield level.descriptor, directory, entry
                if entry.is_dir(follow_symlinks=False) and enters(directory + entry.name):
                    if len(levels) == MAX_DEPTH:
                        raise OSError(errno.ENAMETOOLONG, f"more than {MAX_DEPTH} nested directories")
                    levels.append(_open_level(entry.name, level.descriptor, entry, enters_mounts=enters_mounts))
                    directory += f"{entry.name}/"
                elif contents_first:
                    yield level.descriptor, directory, entry
            except OSError as error:
                _report(on_error, error, top, directory + (entry.name if entry else ""))
    finally:
        for level in levels:
            level.opened.close()


def walk_status(
    top: Path | str, on_error: OnError = raise_unless_replaced, includes: Callable[[str], bool] = lambda _: True
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the relative path and the status of each entry below a directory, as far as `includes` accepts the path."""
    for _, directory, entry in walk(top, on_error, includes):
        try:
            if includes(path := directory + entry.name):
                yield path, entry.stat(follow_symlinks=False)
        except OSError as error:
            _report(on_error, error, top, path)
