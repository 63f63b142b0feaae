"""Writes the project's files in a tree, with their owners, modes and times. The functions block, and raise OSError."""

from __future__ import annotations

import contextlib
import os
import stat

from swarmpy.worker.volume.sent.manifest import Access, Archive
from swarmpy.worker.volume.sent.merge import ProjectFile
from swarmpy.worker.volume.sent.tree import Tree


def write_file(tree: Tree, path: str, file: ProjectFile, archive: Archive) -> None:
    """Put a file of the project in place of whatever is at its path."""
    access = archive.access
    owner = (access.uid, access.gid) if access.directory_mode or not file.mode & stat.S_IROTH else None
    if stat.S_ISDIR(file.mode):
        tree.remove(path)
        tree.make_directory(path, access.directory_mode or 0o755, owner)
        return
    data = archive.entries[path].data
    try:
        tree.create(path, file.mode, data, owner, file.modified_at)
    except FileExistsError:
        tree.remove(path, recursive=True)
        tree.create(path, file.mode, data, owner, file.modified_at)


def set_time(tree: Tree, path: str, before: ProjectFile | None, file: ProjectFile) -> None:
    """Give a file that no task has changed the modification time of the tree's version."""
    if before is None or before.modified_at == file.modified_at or not stat.S_ISREG(file.mode):
        return
    status = tree.status(path)
    if status is not None and before.digest == file.digest and status.st_mtime_ns == before.modified_at * 10**9:
        tree.set_time(path, file.modified_at)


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
