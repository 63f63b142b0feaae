"""The project's files among those of tasks: their owners, and what tasks have changed. The functions block."""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import posixpath
import socket
import stat
from pathlib import Path
from typing import Final

from swarmpy.model.storage.written_files import is_process_file
from swarmpy.worker.volume.sent.manifest import Access
from swarmpy.worker.volume.sent.merge import EMPTY_FILE, ProjectFile, Version
from swarmpy.worker.volume.sent.tree import Tree

_MAX_CLEARED_ENTRIES: Final = 10_000
"""How many files a start visits to find PID files, nearest to the top first."""


def owner_of(file: ProjectFile, access: Access) -> tuple[int, int] | None:
    """Return who owns a new file of the project: the task's user if the task writes there or the file is private."""
    return (access.uid, access.gid) if access.directory_mode or not file.mode & stat.S_IROTH else None


def find_change(tree: Tree, top: str, project: Version) -> str:
    """Return a path at or below `top` that differs from the project, other than an empty file such as a mount point."""
    for path in tree.files_below(top):
        if path not in project and tree.content(path, 0) != EMPTY_FILE:
            return path
    for path, file in project.items():
        status = tree.status(path)
        is_untouched = status is not None and status.st_mtime_ns == file.modified_at * 10**9
        if not is_untouched and tree.content(path) != file.content:
            return path
    return ""


def clear_process_files(tree: Tree, location: str, project: Version, *, is_shared: bool) -> None:
    """Delete the PID files and sockets below `location`, which would keep a program from starting.

    With `is_shared`, another task may be running there, and what it holds stays.
    """
    for path in itertools.islice(tree.files_below(location), _MAX_CLEARED_ENTRIES):
        status = None if path in project else tree.status(path)
        if status is None or not is_process_file(posixpath.basename(path), status.st_mode, status.st_size):
            continue
        if not (is_shared and _may_be_held(tree, path)):
            tree.remove(path)


def _may_be_held(tree: Tree, path: str) -> bool:
    """Return whether a socket has a listener, or a file is locked. PostgreSQL's file and Chrome's link are locks."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), tree.pinned(path) as (pinned, status):
        if stat.S_ISSOCK(status.st_mode):
            with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
                return probe.connect_ex(str(pinned)) != errno.ECONNREFUSED
        if stat.S_ISREG(status.st_mode) and not path.endswith("/postmaster.pid"):
            return f":{status.st_ino} " in Path("/proc/locks").read_text()
    return True


def grant_access(tree: Tree, path: str, access: Access, *, is_shared: bool) -> None:
    """Let a new user of the tree read a project's file, and write it if the user's mount is writable."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), tree.pinned(path) as (pinned, status):
        mode, is_directory = stat.S_IMODE(status.st_mode), stat.S_ISDIR(status.st_mode)
        if not is_directory and not stat.S_ISREG(status.st_mode):
            return
        if is_directory:
            mode |= access.directory_mode
        needs_more = access.uid not in (0, status.st_uid) and (access.directory_mode or not mode & stat.S_IROTH)
        if needs_more and status.st_uid and is_shared:  # the owner may still be running
            mode |= (mode >> 6 & (0o7 if access.directory_mode else 0o5)) * 0o11
        elif needs_more:
            os.chown(pinned, access.uid, access.gid)
        if mode != stat.S_IMODE(status.st_mode):
            pinned.chmod(mode)
