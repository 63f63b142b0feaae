"""Tree copy that preserves owners, modes, times, links and xattrs, used to populate volumes from an image."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.util.trees import iter_names

_CHUNK_BYTES: Final = 1024 * 1024
_DIRECTORY_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_ENTRY_FLAGS: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK


class FileMetadata(NamedTuple):
    """The metadata of a file or directory: owner, mode, extended attributes and timestamps."""

    uid: int
    gid: int
    mode: int
    attributes: dict[str, bytes]
    times_ns: tuple[int, int]

    @classmethod
    def from_fd(cls, entry: int) -> FileMetadata:
        info = os.fstat(entry)
        attributes = {name: os.getxattr(entry, name) for name in os.listxattr(entry)}
        mode = stat.S_IMODE(info.st_mode)
        return cls(info.st_uid, info.st_gid, mode, attributes, (info.st_atime_ns, info.st_mtime_ns))

    def apply(self, entry: int) -> None:
        """Apply the metadata to an open file, in an order in which no step resets an earlier one."""
        os.fchown(entry, self.uid, self.gid)
        os.fchmod(entry, self.mode)
        for name, value in self.attributes.items():
            try:
                os.setxattr(entry, name, value)
            except OSError as error:
                if error.errno not in (errno.ENOTSUP, errno.EPERM):
                    raise
        os.utime(entry, ns=self.times_ns)

    def apply_to_directory(self, path: Path) -> None:
        descriptor = os.open(path, _DIRECTORY_FLAGS)
        try:
            self.apply(descriptor)
        finally:
            os.close(descriptor)


def copy_into(source: str, target: int) -> None:
    """Copy the contents of directory `source`, if it exists, into the directory descriptor `target`.

    Devices and FIFOs are skipped.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED if the disk is full.
        OSError: the copy failed for another reason.
    """
    try:
        descriptor = os.open(source, _DIRECTORY_FLAGS)
    except (FileNotFoundError, NotADirectoryError):
        return
    try:
        _TreeCopier().copy_directory(descriptor, target)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            message = f"not enough disk space to populate a volume from {source} in the image; free some space"
            raise SwarmError(Code.RESOURCE_EXHAUSTED, message) from error
        raise
    finally:
        os.close(descriptor)


class _TreeCopier:
    """The state of one tree copy. It tracks inodes to preserve hard links."""

    def __init__(self) -> None:
        self._root: int | None = None
        self._copied_inodes: dict[tuple[int, int], str] = {}

    def copy_directory(self, source: int, target: int, path: str = "") -> None:
        if self._root is None:
            self._root = target
        for name in iter_names(source):
            self._copy_entry(source, target, name, f"{path}{name}")
        FileMetadata.from_fd(source).apply(target)

    def _copy_entry(self, source: int, target: int, name: str, path: str) -> None:
        info = os.lstat(name, dir_fd=source)
        if stat.S_ISLNK(info.st_mode):
            os.symlink(os.readlink(name, dir_fd=source), name, dir_fd=target)
            os.chown(name, info.st_uid, info.st_gid, dir_fd=target, follow_symlinks=False)
        elif stat.S_ISDIR(info.st_mode):
            os.mkdir(name, 0o700, dir_fd=target)
            self._open_and_copy(source, target, name, f"{path}/", os.O_RDONLY | os.O_DIRECTORY)
        elif stat.S_ISREG(info.st_mode):
            link_source = self._copied_inodes.get((info.st_dev, info.st_ino))
            if link_source is not None:
                os.link(link_source, name, src_dir_fd=self._root, dst_dir_fd=target)
                return
            if info.st_nlink > 1:
                self._copied_inodes[info.st_dev, info.st_ino] = path
            self._open_and_copy(source, target, name, "", os.O_WRONLY | os.O_CREAT | os.O_EXCL)

    def _open_and_copy(self, source: int, target: int, name: str, subdirectory: str, flags: int) -> None:
        """Open the entry `name` in the source and target directories, and copy it.

        `subdirectory` is the entry's relative path if the entry is a directory, and otherwise empty.
        """
        source_fd = os.open(name, _ENTRY_FLAGS, dir_fd=source)
        try:
            target_fd = os.open(name, flags | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600, dir_fd=target)
            try:
                if subdirectory:
                    self.copy_directory(source_fd, target_fd, subdirectory)
                else:
                    _copy_data(source_fd, target_fd)
                    FileMetadata.from_fd(source_fd).apply(target_fd)
            finally:
                os.close(target_fd)
        finally:
            os.close(source_fd)


def _copy_data(source_fd: int, target_fd: int) -> None:
    while chunk := os.read(source_fd, _CHUNK_BYTES):
        view = memoryview(chunk)
        while view:
            view = view[os.write(target_fd, view) :]
