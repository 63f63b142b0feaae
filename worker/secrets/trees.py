"""The file trees that are unpacked from archives for one task. All functions do blocking I/O."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from swarmpy.util.archive.file_tree import TreeEntry
from swarmpy.util.trees import ignore_error, remove_tree
from swarmpy.worker.volume.sent.tree import Tree


class WritableTree(NamedTuple):
    """The settings for unpacking an archive that a task may write to. `unpacked_ns` becomes the files' mtime."""

    target: str
    unpacked_ns: int

    def directory_mode(self, uid: int) -> int:
        """Return the mode of the tree's directories, for a task that starts as the user `uid`.

        A task that starts as root may switch to any user.
        """
        return shared_directory_mode(self.target) if uid == 0 else 0o755


def shared_directory_mode(target: str) -> int:
    """Return the mode of a directory at `target` in a container, so that any user can write to it.

    `/etc` and `.ssh` are exceptions: sshd and logrotate refuse world-writable directories, and MySQL ignores
    world-writable files.
    """
    parts = PurePosixPath(target).parts
    return 0o777 if parts[1:2] != ("etc",) and ".ssh" not in parts else 0o755


def write_tree(
    entries: Iterable[TreeEntry],
    root: Path,
    owner: tuple[int, int],
    writable: WritableTree | None = None,
    *,
    modified_at: int = 0,
) -> None:
    """Write the entries that `unpack_tree` returned into the directory `root`.

    Args:
        owner: the uid and gid of the task's user, who becomes the owner of the files that are not world-readable, or of
            all files if `writable`.
        modified_at: the modification time of read-only files, in Unix seconds; 0 for the current time.
    """
    for entry in entries:
        path = root / os.fsdecode(entry.path)
        if stat.S_ISLNK(entry.mode):
            path.symlink_to(os.fsdecode(entry.data))
            continue
        mode = stat.S_IMODE(entry.mode)
        if stat.S_ISDIR(entry.mode):
            path.mkdir()
            mode = writable.directory_mode(owner[0]) if writable else mode
        else:
            path.write_bytes(entry.data)
            if modified_ns := writable.unpacked_ns if writable else modified_at * 10**9:
                os.utime(path, ns=(modified_ns, modified_ns))
        path.chmod(mode)
        if writable or not entry.mode & stat.S_IROTH:
            os.chown(path, *owner)


class WritableCopies:
    """A task's writable copies of its archives, in `tasks/<id>/files/`. They are on disk, since they can grow.

    Only a service outside a stack has them, and every task until the upgrade is finalized.

    The directory has the same modification time as the unpacked files, so a file with a different time was changed by
    the task.
    """

    def __init__(self, task_directory: Path) -> None:
        self.root = task_directory / "files"
        self._temporary = task_directory / "files.new"

    def paths(self, targets: Iterable[str]) -> dict[str, Path]:
        """Return the host path of each copy, by its path in the task."""
        return {target: self.root / str(number) for number, target in enumerate(targets)}

    def create(self, trees: Mapping[str, Iterable[TreeEntry]], owner: tuple[int, int]) -> None:
        """Create the copies, unless they already exist. Raises OSError."""
        if self.root.exists():
            return
        remove_tree(self._temporary)
        self._temporary.mkdir(mode=0o700)
        # Backdate the files, so that any write changes their mtime even on a file system with coarse timestamps.
        unpacked_ns = (int(time.time()) - 1) * 10**9
        for target, path in self.paths(trees).items():
            write_tree(trees[target], self._temporary / path.name, owner, WritableTree(target, unpacked_ns))
        os.utime(self._temporary, ns=(unpacked_ns, unpacked_ns))
        self._temporary.rename(self.root)

    def delete(self) -> None:
        remove_tree(self.root, ignore_error)  # any leftovers are deleted with the task's directory


def create_mount_point(root: Path, relative: str, *, is_directory: bool) -> None:
    """Create a mount point in an unpacked file tree. The OCI runtime cannot do so, because the tree is read-only.

    A path that leaves the tree through a symbolic link is left to the runtime, which resolves it in the container.
    """
    root = root.resolve()
    path = Path(os.path.realpath(root / relative))
    if not path.is_relative_to(root):
        return
    names = path.relative_to(root).parts
    with Tree(root) as tree:  # another task may be writing to it
        for depth in range(1, len(names) + 1):
            inner = "/".join(names[:depth])
            if depth < len(names) or is_directory:
                tree.make_directory(inner, 0o755)
            elif tree.status(inner) is None:
                tree.create(inner, stat.S_IFREG | 0o755, b"", None)
