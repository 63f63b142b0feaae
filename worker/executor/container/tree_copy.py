"""Copies of directory trees that preserve owners, modes, times, links and xattrs. Devices and FIFOs are skipped."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.util.trees import Step, walk

_CHUNK_BYTES: Final = 1024**3
_DIRECTORY_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_PARTIAL: Final = ".rescue-partial"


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
        with _opened_directory(path.resolve()) as descriptor:
            self.apply(descriptor)


def copy_into(source: str, target: int) -> None:
    """Copy the contents of directory `source`, if it exists, into a directory. Files that vanish are left out.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED if the disk is full.
        OSError: the copy failed for another reason.
    """
    copied_inodes: dict[tuple[int, int], str] = {}
    try:
        for (parent, directory, entry), copy in _copy_directories(f"{source}/.", ".", target):
            with contextlib.suppress(FileNotFoundError):
                info = entry.stat(follow_symlinks=False)
                if first := copied_inodes.get((info.st_dev, info.st_ino)):
                    os.link(first, entry.name, src_dir_fd=target, dst_dir_fd=copy)
                    continue
                _copy_file(entry.name, parent, info, entry.name, copy)
                if info.st_nlink > 1 and stat.S_ISREG(info.st_mode):
                    copied_inodes[info.st_dev, info.st_ino] = directory + entry.name
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            message = f"not enough disk space to populate a volume from {source} in the image; free some space"
            raise SwarmError(Code.RESOURCE_EXHAUSTED, message) from error
        raise


def link_tree(source: Path, target: Path) -> None:
    """Hard-link a file or a directory's files, or copy them if linking fails. Nothing at `target` is replaced."""
    mode = source.lstat().st_mode
    if stat.S_ISDIR(mode):
        for (parent, _, entry), copy in _copy_directories(source, target, None):
            _link_file(entry.name, parent, entry.name, copy)
    elif stat.S_ISREG(mode) or stat.S_ISLNK(mode):
        with _opened_directory(target.parent.resolve()) as directory:
            _link_file(source, None, target.name, directory)


def _copy_directories(source: Path | str, name: Path | str, target: int | None) -> Iterator[tuple[Step, int]]:
    """Recreate a tree's directories as `name` in `target`. Yield each file and link with the directory for its copy.

    A directory gets its metadata last, since adding entries changes its times. It is left out if it vanishes, or if a
    file or a link is in the way of its copy.
    """
    copies: list[tuple[int, FileMetadata]] = []  # from the top down to the current directory

    def begin(source: Path | str, parent: int | None, name: Path | str, target: int | None) -> None:
        try:
            with _opened_directory(source, parent) as descriptor:
                metadata = FileMetadata.from_fd(descriptor)
        except (FileNotFoundError, NotADirectoryError):
            return
        with contextlib.suppress(FileExistsError):
            os.mkdir(name, 0o700, dir_fd=target)
        with contextlib.suppress(NotADirectoryError):
            copies.append((os.open(name, _DIRECTORY_FLAGS, dir_fd=target), metadata))

    def finish(depth: int) -> None:
        while len(copies) > depth:
            descriptor, metadata = copies[-1]
            metadata.apply(descriptor)
            os.close(copies.pop()[0])

    def has_copy(path: str) -> bool:
        return len(copies) > path.count("/") + 1

    try:
        begin(source, None, name, target)
        for parent, directory, entry in walk(source, enters=has_copy) if copies else ():
            finish(directory.count("/") + 1)
            if entry.is_dir(follow_symlinks=False):
                begin(entry.name, parent, entry.name, copies[-1][0])
            elif entry.is_file(follow_symlinks=False) or entry.is_symlink():
                yield (parent, directory, entry), copies[-1][0]
        finish(0)
    finally:
        for descriptor, _ in copies:
            os.close(descriptor)


def _link_file(name: Path | str, parent: int | None, new_name: str, target: int) -> None:
    try:
        os.link(name, new_name, src_dir_fd=parent, dst_dir_fd=target, follow_symlinks=False)
    except FileExistsError:
        return
    except OSError as error:
        if error.errno not in (errno.EXDEV, errno.EPERM, errno.EMLINK):
            raise
        with contextlib.suppress(FileNotFoundError):
            os.unlink(_PARTIAL, dir_fd=target)
        _copy_file(name, parent, os.lstat(name, dir_fd=parent), _PARTIAL, target)
        os.rename(_PARTIAL, new_name, src_dir_fd=target, dst_dir_fd=target)


def _copy_file(name: Path | str, parent: int | None, info: os.stat_result, new_name: str, target: int) -> None:
    if stat.S_ISLNK(info.st_mode):
        os.symlink(os.readlink(name, dir_fd=parent), new_name, dir_fd=target)
        os.chown(new_name, info.st_uid, info.st_gid, dir_fd=target, follow_symlinks=False)
        return
    original = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
    try:
        copy = os.open(new_name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=target)
        try:
            while info.st_size and os.sendfile(copy, original, None, _CHUNK_BYTES):
                pass
            FileMetadata.from_fd(original).apply(copy)
        finally:
            os.close(copy)
    finally:
        os.close(original)


@contextlib.contextmanager
def _opened_directory(name: Path | str, parent: int | None = None) -> Iterator[int]:
    descriptor = os.open(name, _DIRECTORY_FLAGS, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
