"""The file trees that are unpacked from archives for one task. The functions block."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from pathlib import Path

from swarmpy.archive.file_tree import TreeEntry


def write_tree(entries: Iterable[TreeEntry], root: Path, owner: tuple[int, int]) -> None:
    """Create the result of `unpack_tree` at `root`.

    The files get the present time, so that HTTP caches notice a new version, and also a rollback.

    Args:
        owner: the uid and gid of the task's user, who gets the files that others may not read.
    """
    for entry in entries:
        path = root / os.fsdecode(entry.path)
        if stat.S_ISLNK(entry.mode):
            path.symlink_to(os.fsdecode(entry.data))
            continue
        if stat.S_ISDIR(entry.mode):
            path.mkdir()
        else:
            path.write_bytes(entry.data)
        path.chmod(stat.S_IMODE(entry.mode))
        if not entry.mode & stat.S_IROTH:
            os.chown(path, *owner)


def create_mount_point(root: Path, relative: str, *, is_directory: bool) -> None:
    """Create a mount point in a tree, since the runtime cannot once the tree is mounted read-only.

    A path that leaves the tree through a symbolic link is left to the runtime, which resolves it in the container.
    """
    root = root.resolve()
    path = Path(os.path.realpath(root / relative))
    if not path.is_relative_to(root):
        return
    for missing in (one for one in (*reversed(path.parents), path) if not os.path.lexists(one)):
        if missing != path or is_directory:
            missing.mkdir()
        else:
            missing.touch()
        missing.chmod(0o755)
