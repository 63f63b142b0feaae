"""Keeps what tasks write alike in the trees of two versions that run side by side. The functions block.

The trees share their files through hard links, so a write to an existing file shows in both at once. Only new, renamed
and deleted files need work. A third tree, the *ancestor*, links to the files as they were after the last pass. It shows
which side has changed a name, and keeps inode numbers from being reused. If both sides have replaced a file, the later
one wins, as in one directory. A name that both have created, or a database that both have replaced, is left alone until
one of the trees is retired.
"""

from __future__ import annotations

import contextlib
import fcntl
import math
import os
import posixpath
import stat
import struct
from collections.abc import Callable, Collection, Container, Iterator
from typing import BinaryIO, Final

from swarmpy.model.storage.engines import DATABASE_SUFFIXES, SQLITE_HEADER
from swarmpy.model.storage.written_files import is_process_file
from swarmpy.worker.volume.sent.merge import (
    EMPTY_FILE,
    SIDECAR_SUFFIXES,
    TaskChanges,
    Version,
    changed_paths,
    database_of,
    sidecars,
)
from swarmpy.worker.volume.sent.tree import Tree

SQLITE_MIN_PAGE_BYTES: Final = 512
_HoldLog = Callable[[Tree, str], bool]
_DATABASE_FILES: Final = (*DATABASE_SUFFIXES, *SIDECAR_SUFFIXES)
_MISSING: Final = 0
_DIRECTORY: Final = None
_CHANGED_MEANWHILE: Final = (FileNotFoundError, NotADirectoryError, IsADirectoryError)
_WAL_VERSION_OFFSET: Final = 18
_SQLITE_SHARED_LOCK: Final = struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, 0x40000002, 510, 0)


def synchronize(first: Tree, second: Tree, ancestor: Tree, private: Container[str], hold_log: _HoldLog) -> None:
    """Apply each tree's changes to the other.

    Args:
        private: the paths at which their versions of the project differ.
        hold_log: called before a possible database is shared. It returns True if it has begun to hold that one's log.
    """
    trees, pending, deleted = (first, second, ancestor), [""], []
    while pending:
        directory = pending.pop()
        listings = [tree.entries(directory) for tree in trees]
        if listings[0] == listings[1] == listings[2]:
            pending += (posixpath.join(directory, name) for name, inode in listings[0].items() if inode is _DIRECTORY)
            continue
        for name in sorted({name for listing in listings for name in listing}):
            path = posixpath.join(directory, name)
            one, other, before = (listing.get(name, _MISSING) for listing in listings)
            with contextlib.suppress(*_CHANGED_MEANWHILE):  # the next pass sees the change
                if path in private and one != other:
                    pending += [path] if not one and not other else []
                    if before:
                        ancestor.remove(path)
                elif _DIRECTORY not in (one, other):
                    _synchronize_file(trees, path, (one, other, before), hold_log)
                elif before is _DIRECTORY or before in (one, other) or not (one or other):
                    if before is _DIRECTORY and one != other:
                        deleted.append(path)
                    elif before is not _DIRECTORY:
                        _add_directory(*((first, second) if one is _DIRECTORY else (second, first)), ancestor, path)
                    pending.append(path)
    for path in reversed(deleted):
        for tree in trees:
            if (status := tree.status(path)) is not None and stat.S_ISDIR(status.st_mode):
                tree.remove(path)


def link_plain_files(source: Tree, copy: Tree, ancestor: Tree) -> None:
    """Do most of the first pass for an empty tree, much faster. `synchronize` then handles the special files."""
    pending = [""]
    while pending:
        directory = pending.pop()
        entries = source.entries(directory)
        pending += (posixpath.join(directory, name) for name, inode in entries.items() if inode is _DIRECTORY)
        files = (name for name, inode in entries.items() if inode and not name.endswith(_DATABASE_FILES))
        names = [name for name in files if not is_process_file(name, stat.S_IFREG, 0)]
        with contextlib.suppress(*_CHANGED_MEANWHILE, PermissionError):  # a file is gone, or is now a directory
            for tree, origin in ((copy, source), (ancestor, copy)):
                tree.copy_directories(origin, directory)
                tree.link_names(origin, directory, names)


def _add_directory(source: Tree, other: Tree, ancestor: Tree, path: str) -> None:
    if _inode(other, path) == _inode(ancestor, path):  # the directory has replaced a file
        other.remove(path)
    ancestor.remove(path)
    for tree in (other, ancestor):
        tree.copy_directories(source, path)


def _synchronize_file(trees: tuple[Tree, ...], path: str, inodes: tuple[int | None, ...], hold_log: _HoldLog) -> None:
    (first, second, ancestor), (one, other, before) = trees, inodes
    if one == other == before:
        return
    if before is _DIRECTORY:
        ancestor.remove(path, recursive=True)
        before = _MISSING
    replaceable = (_MISSING, _inode(ancestor, path) if before else _MISSING)
    if one == other or before in (one, other):
        source, target = (first, second) if other == before else (second, first)
    elif _MISSING in (one, other):  # a new file beats a deletion
        source, target = (first, second) if one else (second, first)
    elif before and (own := first.status(path)) and (others := second.status(path)):
        if first.is_database(database_of(path)):
            return
        source, target = (first, second) if own.st_mtime_ns > others.st_mtime_ns else (second, first)
        replaceable = (_MISSING, (others if source is first else own).st_ino)
    else:
        return
    if one != other and not _may_pass_on(source, target, path):
        return
    if source.status(path) is None:
        if _inode(target, path) in replaceable:  # otherwise a task has replaced it since the listing
            target.remove(path)
            ancestor.remove(path)
        return
    # The ancestor must get the same file as the target, or the next pass would undo a save that came in between.
    with source.pinned(path) as (pinned, status):
        database, size_bytes = database_of(path), status.st_size
        may_be_database = database != path or (size_bytes and size_bytes % SQLITE_MIN_PAGE_BYTES == 0)
        if may_be_database and hold_log(source, database):
            for sidecar in sidecars(database):
                _synchronize_file(trees, sidecar, tuple(_inode(tree, sidecar) for tree in trees), hold_log)
        is_own = is_process_file(posixpath.basename(path), status.st_mode, size_bytes)
        if (not is_own or stat.S_ISSOCK(status.st_mode)) and _inode(target, path) in (*replaceable, status.st_ino):
            for tree in (ancestor,) if one == other else (target, ancestor):
                tree.link(source, path, pinned)


def _may_pass_on(source: Tree, target: Tree, path: str) -> bool:
    """Return False for a change to a database's sidecar that would mislead the tasks of the other tree.

    A rollback journal would outlast its transaction there, and SQLite would then undo that transaction.
    """
    if (database := database_of(path)) == path or not _inode(source, database) or not source.is_database(database):
        return True
    is_shared = _inode(target, database) in (_MISSING, _inode(source, database))
    return is_shared and not (path.endswith("-journal") and _inode(source, path))


def _inode(tree: Tree, path: str) -> int:
    status = tree.status(path)
    return _MISSING if status is None else status.st_ino


def plan_retirement(
    tree: Tree, project: Version, kept: Tree, kept_project: Version, mounted: Collection[str]
) -> tuple[list[str], list[str]]:
    """Return the tasks' changes that only `tree` has after its last pass: those to move to `kept`, and those to rescue.

    Args:
        mounted: the paths of `kept` that running tasks mount. A single file there cannot be replaced.
    """
    changes, kept_changes = TaskChanges(project, tree), TaskChanges(kept_project, kept)
    private, moved, lost = changed_paths(project, kept_project), [], []
    for path in sorted(_differences(tree, kept)):
        is_database = changes.is_in_changed_database(path)
        if not is_database and (not changes.is_changed(path) or changes.content(path) == EMPTY_FILE):
            continue
        is_free = not kept_changes.is_changed(path) and not kept_changes.is_in_changed_database(path)
        may_replace = is_free and (is_database or path not in private) and path not in mounted and _fits(kept, path)
        if may_replace or (path.endswith("-journal") and _can_roll_back(tree, kept, path, is_in_use=bool(mounted))):
            moved.append(path)
        elif tree.content(path, math.inf) != kept.content(path, math.inf):
            lost.append(path)
    return moved, lost


def _can_roll_back(tree: Tree, kept: Tree, journal: str, *, is_in_use: bool) -> bool:
    """Return whether a killed task's journal still fits the database in `kept`.

    A later transaction there would have created its own journal, and so changed the directory.
    """
    own, directory = tree.status(journal), kept.status(posixpath.dirname(journal))
    is_untouched = own is not None and directory is not None and directory.st_mtime_ns < own.st_mtime_ns
    return _is_same(tree, kept, database_of(journal)) and (not is_in_use or (is_untouched and not kept.status(journal)))


def _differences(tree: Tree, other: Tree) -> Iterator[str]:
    return (path for path in tree.files_below("") if not _is_same(tree, other, path))


def _is_same(tree: Tree, other: Tree, path: str) -> bool:
    own, others = tree.status(path), other.status(path)
    return own is not None and others is not None and own.st_ino == others.st_ino


def _fits(tree: Tree, path: str) -> bool:
    """Return whether a file can be linked at a path: no directory is there, and no file is in a parent's place."""
    if (status := tree.status(path)) is not None:
        return not stat.S_ISDIR(status.st_mode)
    while path := posixpath.dirname(path):
        if (parent := tree.status(path)) is not None:
            return stat.S_ISDIR(parent.st_mode)
    return True


def hold_write_ahead_log(tree: Tree, path: str) -> BinaryIO | None:
    """Keep the write-ahead log of an SQLite database in place until the result is closed; None if it uses none.

    The last connection to close deletes the log, and the next one creates it again. In two trees, that would give one
    database two logs. So this takes the lock that an open connection has, and creates the files to be linked.
    """
    header = tree.read(path, _WAL_VERSION_OFFSET + 1)
    if not header.startswith(SQLITE_HEADER) or header[_WAL_VERSION_OFFSET:] != b"\2":
        return None
    with tree.pinned(path) as (pinned, status), contextlib.ExitStack() as opened:
        if not stat.S_ISREG(status.st_mode):
            return None
        file = opened.enter_context(pinned.open("rb"))
        try:
            fcntl.fcntl(file, fcntl.F_OFD_SETLK, _SQLITE_SHARED_LOCK)
        except (BlockingIOError, PermissionError):  # a task has the database to itself
            return None
        for suffix in ("-wal", "-shm"):
            with contextlib.suppress(FileExistsError):
                tree.create(path + suffix, status.st_mode, b"", (status.st_uid, status.st_gid))
        opened.pop_all()
        return file
