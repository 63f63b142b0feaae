"""File operations in a directory that containers may change at any time. All of them block, and raise OSError.

No path is trusted, and no symbolic link is followed: each component is opened separately.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import posixpath
import shutil
import stat
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, Self

from swarmpy.model.storage.written_files import FileKind, classify
from swarmpy.util.archive.file_tree import MAX_BYTES
from swarmpy.util.files import sync_file_system
from swarmpy.worker.volume import file_copies
from swarmpy.worker.volume.file_copies import is_sqlite
from swarmpy.worker.volume.sent.merge import Content
from swarmpy.worker.volume.user_files import RemovalReason, remove_user_files

STATE_DIR: Final = ".swarmpy"
"""The directory for our records, at the top of a volume."""
_MAX_SYNCED_FILES: Final = 32
_DIRECTORY_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_NEW_FILE_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
_TEMPORARY: Final = ".swarmpy.tmp"
_ABSENT: Final = (FileNotFoundError, NotADirectoryError)


class Tree:
    """An open directory. Paths are relative to it. Use an instance for one operation, since it caches a directory.

    With `has_top_alias`, the first name of each path stands for the directory itself.
    """

    def __init__(self, directory: Path | str, parent: int | None = None, *, has_top_alias: bool = False) -> None:
        self._root, self._has_top_alias = os.open(directory, _DIRECTORY_FLAGS, dir_fd=parent), has_top_alias
        self._cached: tuple[str, int] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._forget()
        os.close(self._root)

    def subtree(self, path: str) -> Tree:
        parent, name = self.locate(path)
        return Tree(name, parent)

    def _forget(self) -> None:
        if self._cached is not None:
            os.close(self._cached[1])
            self._cached = None

    def _directory(self, path: str) -> int:
        """Return a directory's descriptor, which is valid until the next call."""
        if not path:
            return self._root
        if self._cached is None or self._cached[0] != path:
            descriptor = os.dup(self._root)
            for name in path.split("/")[self._has_top_alias :]:
                try:
                    child = os.open(_checked(name), _DIRECTORY_FLAGS, dir_fd=descriptor)
                finally:
                    os.close(descriptor)
                descriptor = child
            self._forget()
            self._cached = (path, descriptor)
        return self._cached[1]

    def locate(self, path: str) -> tuple[int, str]:
        """Return the descriptor of a path's directory, which is valid until the next call, and the path's name."""
        parent, _, name = path.rpartition("/")
        return self._directory(parent), "." if self._has_top_alias and not parent else _checked(name)

    def status(self, path: str) -> os.stat_result | None:
        try:
            parent, name = self.locate(path)
            return os.lstat(name, dir_fd=parent)
        except OSError as error:
            if isinstance(error, _ABSENT) or error.errno == errno.ENAMETOOLONG:
                return None
            raise

    def entries(self, directory: str) -> dict[str, int | None]:
        """Return the inode of each name in a directory, or None for a subdirectory. A missing directory is empty."""
        self._forget()
        try:
            with os.scandir(self._directory(directory)) as found:
                return {entry.name: None if entry.is_dir(follow_symlinks=False) else entry.inode() for entry in found}
        except _ABSENT:
            return {}

    def files_below(self, path: str) -> Iterator[str]:
        """Yield everything but directories below a path, level by level."""
        pending = deque([path])
        while pending:
            directory = pending.popleft()
            for name, inode in self.entries(directory).items():
                below = f"{directory}/{name}" if directory else name
                if inode is not None:
                    yield below
                elif name != STATE_DIR or not self._has_top_alias:
                    pending.append(below)

    def pinned(self, path: str) -> contextlib.AbstractContextManager[tuple[Path, os.stat_result]]:
        parent, name = self.locate(path)
        return file_copies.pinned(name, parent)

    def read(self, path: str, max_bytes: int) -> bytes:
        """Return the start of a regular file; nothing for any other path."""
        with contextlib.suppress(*_ABSENT), self.pinned(path) as (pinned, status):
            if stat.S_ISREG(status.st_mode):
                with pinned.open("rb") as file:
                    return file.read(min(max_bytes, status.st_size))
        return b""

    def content(self, path: str, max_bytes: float = MAX_BYTES) -> Content | None:
        """Return what is at a path. A file above `max_bytes` gets no digest; by default, no project can have it."""
        if self.status(path) is None:
            return None
        try:
            with self.pinned(path) as (pinned, status):
                kind = stat.S_IFMT(status.st_mode)
                if kind == stat.S_IFLNK:
                    parent, name = self.locate(path)
                    return Content(kind, hashlib.sha256(os.fsencode(os.readlink(name, dir_fd=parent))).digest())
                if kind != stat.S_IFREG or status.st_size > max_bytes:
                    return Content(kind)
                with pinned.open("rb", buffering=0) as file:
                    return Content(kind, hashlib.file_digest(file, "sha256").digest())
        except _ABSENT:
            return None

    def is_database(self, path: str) -> bool:
        if classify(f"/{posixpath.basename(path)}") is FileKind.DATABASE:
            return True
        with contextlib.suppress(*_ABSENT):
            parent, name = self.locate(path)
            return is_sqlite(name, parent)
        return False

    def make_directory(self, path: str, mode: int = 0o700, owner: tuple[int, int] | None = None) -> None:
        """Create a directory, unless something is at its path."""
        parent, name = self.locate(path)
        try:
            os.mkdir(name, 0o700, dir_fd=parent)
        except FileExistsError:
            return
        _set_access(self._directory(path), mode, owner)

    def replace_with_directory(self, path: str, mode: int, owner: tuple[int, int] | None) -> None:
        """Create a directory in place of any other kind of file."""
        if (status := self.status(path)) is not None and not stat.S_ISDIR(status.st_mode):
            self.remove(path)
        self.make_directory(path, mode, owner)

    def copy_directories(self, source: Tree, path: str) -> None:
        """Create a directory and its parents where they are missing, with the owners and modes that `source` has."""
        if path and self.status(path) is None and (status := source.status(path)) is not None:
            self.copy_directories(source, posixpath.dirname(path))
            self.make_directory(path, stat.S_IMODE(status.st_mode), (status.st_uid, status.st_gid))

    def create(self, path: str, mode: int, data: bytes, owner: tuple[int, int] | None, modified_at: int = 0) -> None:
        """Create a file or a symbolic link, according to `mode`. Raises FileExistsError."""
        parent, name = self.locate(path)
        if stat.S_ISLNK(mode):
            os.symlink(os.fsdecode(data), name, dir_fd=parent)
            return
        descriptor = os.open(name, _NEW_FILE_FLAGS, 0o600, dir_fd=parent)
        try:
            while data:
                data = data[os.write(descriptor, data) :]
            _set_access(descriptor, stat.S_IMODE(mode), owner)
            if modified_at:
                os.utime(descriptor, (modified_at, modified_at))
        finally:
            os.close(descriptor)

    def flush(self, paths: Sequence[str]) -> None:
        """Write new files to the disk. For many files, one flush of the whole file system is faster."""
        if len(paths) > _MAX_SYNCED_FILES:
            sync_file_system(Path(f"/proc/self/fd/{self._root}"))
            return
        for path in paths:
            with self.pinned(path) as (pinned, status):
                if stat.S_ISREG(status.st_mode):
                    with pinned.open("rb") as file:
                        os.fsync(file.fileno())

    def save(self, path: str, data: bytes) -> None:
        """Replace a file atomically and durably."""
        temporary = self._temporary_beside(path)
        self.create(temporary, stat.S_IFREG | 0o600, data, None)
        self.flush([temporary])
        self.rename(temporary, path)

    def _temporary_beside(self, path: str) -> str:
        self.remove(temporary := posixpath.join(posixpath.dirname(path), _TEMPORARY))
        return temporary

    def link(self, source: Tree, path: str, new_path: str = "") -> None:
        """Give a file of another tree a path in this one, by default the same. It is copied across file systems."""
        self.copy_directories(source, "" if new_path else posixpath.dirname(path))
        temporary = self._temporary_beside(new_path or path)
        with source.pinned(path) as (original, status):
            (source_parent, name), (parent, _) = source.locate(path), self.locate(temporary)
            try:
                os.link(name, _TEMPORARY, src_dir_fd=source_parent, dst_dir_fd=parent, follow_symlinks=False)
            except OSError as error:
                if error.errno != errno.EXDEV:
                    raise
                if stat.S_ISLNK(status.st_mode):
                    os.symlink(os.readlink(name, dir_fd=source_parent), _TEMPORARY, dir_fd=parent)
                elif stat.S_ISREG(status.st_mode):
                    self.create(temporary, status.st_mode, b"", (status.st_uid, status.st_gid))
                    with self.pinned(temporary) as (copy, _):
                        shutil.copyfile(original, copy)
                else:
                    return  # a socket or a pipe has no contents
        self.rename(temporary, new_path or path)
        self.remove(temporary)  # it is left if both were the same file

    def rename(self, path: str, new_path: str) -> None:
        self.move_in(self, path, new_path)

    def move_in(self, source: Tree, path: str, new_path: str) -> None:
        """Rename a file of any tree on this file system to `new_path`, in place of any file there."""
        with source.subtree(posixpath.dirname(path)) if "/" in path else Tree(".", source._root) as directory:
            parent, name = self.locate(new_path)
            os.rename(posixpath.basename(path), name, src_dir_fd=directory._root, dst_dir_fd=parent)
        source._forget()

    def remove(self, path: str) -> None:
        """Remove what is at a path. A directory stays unless it is empty."""
        if (status := self.status(path)) is None:
            return
        parent, name = self.locate(path)
        try:
            (os.rmdir if stat.S_ISDIR(status.st_mode) else os.unlink)(name, dir_fd=parent)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENOTEMPTY):
                raise

    def remove_directory(self, path: str, reason: RemovalReason) -> None:
        """Remove a directory with its contents, if there is one at the path, and `reason` holds."""
        if (status := self.status(path)) is None or not stat.S_ISDIR(status.st_mode):
            return
        parent, name = self.locate(path)
        if name == ".":
            raise OSError(errno.EISDIR, "a volume cannot be replaced with a file", path)
        with Tree(".", parent) as pinned:  # the reason may use this tree, which closes `parent`
            remove_user_files(reason, [Path(f"/proc/self/fd/{pinned._root}/{name}")])


def _checked(name: str) -> str:
    if name in ("", ".", "..") or "\0" in name:
        raise FileNotFoundError(errno.ENOENT, "invalid path", name)
    return name


def _set_access(descriptor: int, mode: int, owner: tuple[int, int] | None) -> None:
    if owner is not None:
        os.fchown(descriptor, *owner)
    os.fchmod(descriptor, mode)
