"""Finds what tasks have written in a tree of a sent directory. The functions block, and raise OSError."""

from __future__ import annotations

import contextlib
import errno
import hashlib
import itertools
import os
import posixpath
import socket
import stat
from collections.abc import Collection
from typing import Final

import msgspec

from swarmpy.model.storage.engines import is_disposable_directory
from swarmpy.model.storage.unsaved_files import with_path
from swarmpy.model.storage.written_files import FileKind, StartPeriod, classify, is_process_file
from swarmpy.worker.volume.sent.merge import EMPTY_FILE, Version
from swarmpy.worker.volume.sent.sync import SQLITE_MIN_PAGE_BYTES
from swarmpy.worker.volume.sent.tree import Tree

MAX_ENTRIES: Final = 100_000
"""How many files a search visits, nearest to the top first. One that ends early assumes that there is data."""
_MAX_DATABASES: Final = 64


class WrittenFiles(msgspec.Struct):
    """The result of a search.

    Attributes:
        data: a summary of the files that hold a replica to its node, as absolute paths in the tree.
        settled: identifies each file that is known not to be data, with its modification time.
    """

    data: tuple[str, ...] = ()
    databases: list[str] = []
    settled: set[int] = set()


def search(
    tree: Tree,
    project: Version,
    starts: Collection[StartPeriod],
    all_starts: Collection[StartPeriod],
    known: WrittenFiles,
) -> WrittenFiles:
    """Return what tasks have written in a tree.

    Args:
        starts: the starts of the tasks that write to the tree.
        all_starts: those of all trees, whose tasks can write to the files that the trees share.
        known: the last result. It remembers the files of earlier starts, since linking a file changes its ctime.
    """
    found = WrittenFiles()
    for number, path in enumerate(
        tree.files_below("", lambda below: not is_disposable_directory(f"/project/{below}/"))
    ):
        if number == MAX_ENTRIES:
            found.data = found.data or (f"/{path.partition('/')[0]}/",)
            found.settled |= set(itertools.islice(known.settled, MAX_ENTRIES))
            break
        status, file = tree.status(path), project.get(path)
        if status is None or (file is not None and status.st_mtime_ns == file.modified_at * 10**9):
            continue
        key = int.from_bytes(
            hashlib.blake2b(b"%b %d" % (os.fsencode(path), status.st_mtime_ns), digest_size=8).digest()
        )
        if key in known.settled or (file is not None and tree.content(path) == file.content):
            found.settled.add(key)
            continue
        is_sqlite = status.st_size % SQLITE_MIN_PAGE_BYTES == 0 and tree.is_database(path)
        kind = classify(f"/project/{path}", status.st_mode, status.st_size, is_sqlite=is_sqlite)
        if not status.st_size or kind not in (FileKind.DATABASE, FileKind.OTHER):
            continue
        # An entrypoint that unpacks files keeps their mtime. One that changes the owner of earlier data keeps its too.
        times = (status.st_mtime_ns,) if known.data else (status.st_mtime_ns, status.st_ctime_ns)
        is_new_and_shared = status.st_nlink > 1 and tuple(with_path(known.data, f"/{path}")) != known.data
        candidates = all_starts if is_new_and_shared else starts
        if kind is FileKind.OTHER and any(start.covers(time_ns) for start in candidates for time_ns in times):
            found.settled.add(key)
        else:
            found.data = tuple(with_path(found.data, f"/{path}"))
            found.databases += [path] if kind is FileKind.DATABASE and len(found.databases) < _MAX_DATABASES else []
    return found


def is_unchanged(tree: Tree, project: Version) -> bool:
    """Return whether a tree has just the project's files, apart from empty ones such as mount points."""
    added = (path for path in tree.files_below("") if path not in project)
    is_intact = all(tree.content(path) == file.content for path, file in project.items())
    return is_intact and all(tree.content(path, 0) in (None, EMPTY_FILE) for path in added)


def clear_process_files(
    tree: Tree, location: str, project: Version, *, keeps_live_sockets: bool, is_in_use: bool
) -> None:
    """Delete the PID files and sockets below `location`, which would keep a program from starting.

    PostgreSQL's stays while another task uses the tree, since a server that loses it shuts down at once.
    """
    for path in itertools.islice(tree.files_below(location), MAX_ENTRIES):
        status = None if path in project or (is_in_use and path.endswith("/postmaster.pid")) else tree.status(path)
        if status is None or not is_process_file(posixpath.basename(path), status.st_mode, status.st_size):
            continue
        if not (keeps_live_sockets and _is_listening(tree, path)):
            tree.remove(path)


def _is_listening(tree: Tree, path: str) -> bool:
    with contextlib.suppress(FileNotFoundError), tree.pinned(path) as (pinned, status):
        if stat.S_ISSOCK(status.st_mode):
            with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
                return probe.connect_ex(str(pinned)) != errno.ECONNREFUSED
    return False
