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
    entries: Iterable[TreeEntry], root: Path, owner: tuple[int, int], writable: WritableTree | None = None
) -> None:
    """Write the entries that `unpack_tree` returned into the directory `root`.

    The files get the current modification time, so that HTTP caches notice a new version, and also a rollback.

    Args:
        owner: the uid and gid of the task's user, who becomes the owner of the files that are not world-readable, or of
            all files if `writable`.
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
            if writable:
                os.utime(path, ns=(writable.unpacked_ns, writable.unpacked_ns))
        path.chmod(mode)
        if writable or not entry.mode & stat.S_IROTH:
            os.chown(path, *owner)


class WritableCopies:
    """A task's writable copies of its archives, in `tasks/<id>/files/`. They are on disk, since they can grow.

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
    for missing in (directory for directory in (*reversed(path.parents), path) if not os.path.lexists(directory)):
        if missing != path or is_directory:
            missing.mkdir()
        else:
            missing.touch()
        missing.chmod(0o755)
