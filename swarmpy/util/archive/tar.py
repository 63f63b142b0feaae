"""Packing and unpacking of tar archives, hardened against malicious input.

Unpacking does not follow symlinks, whether they come from this archive or an earlier one, and rejects paths that escape
the target. Owners are numeric only. User and group names are never looked up, so this code can run where the account
database (and the modules that read it) is untrusted.
"""

from __future__ import annotations

import contextlib
import io
import itertools
import os
import posixpath
import shutil
import stat
import tarfile
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import IO, Final, cast

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.util.trees import iter_names, remove_tree
from swarmpy.util.units import human_bytes

MAX_HEADER_BYTES: Final = 1 << 20
_CHUNK_BYTES: Final = 1024 * 1024
_CREATE_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC


def refers_to_directory_contents(path: str) -> bool:
    """Return whether a `cp` source means the contents of a directory, as `.`, `dir/.` and `dir/./` do."""
    return path.rstrip("/").rpartition("/")[2] == "."


def top_entry_name(path: str) -> str:
    """Return the name that `path` gets in an archive.

    Clients rename entries based on the last component of the path they requested. If that component is `.`, the name
    must be `.` too, or the client would extract the files beside its destination directory instead of into it. The root
    directory is named `/`, so its entries start with a slash.
    """
    return "." if refers_to_directory_contents(path) else posixpath.basename(posixpath.normpath(f"/{path}")) or "/"


def pack(path: Path, name: str, out: IO[bytes]) -> None:
    """Write the archive of `iter_pack` to `out`."""
    with contextlib.closing(iter_pack(path, name)) as pieces:
        for piece in pieces:
            out.write(piece)


def iter_pack(path: Path, name: str) -> Generator[bytes, None, None]:
    """Yield a file or directory tree as the pieces of a tar archive whose top entry is `name`.

    An empty `name` omits the directory itself and makes entry names relative to it. Sockets are skipped, and so are
    files that disappear during packing.

    Raises:
        OSError: `path` does not exist, or a file cannot be read.
    """
    seen: dict[tuple[int, int], str] = {}  # the first name of each hard-linked inode
    stack = [("", "", iter([os.fspath(path)]))]  # each directory's path, name in the archive, and remaining entries
    while stack:
        directory, prefix, names = stack[-1]
        if (child := next(names, None)) is None:
            stack.pop()
            continue
        entry, entry_name = posixpath.join(directory, child), posixpath.join(prefix, child) if directory else name
        try:  # errors can be skipped only before the entry is written; later ones would corrupt the archive
            status = os.lstat(entry)
            if stat.S_ISSOCK(status.st_mode):
                continue
            info = build_tar_info(entry, entry_name, status)
            data = io.FileIO(entry, opener=_open_without_following) if info.isreg() else None
        except (FileNotFoundError, NotADirectoryError):
            if not directory:
                raise
            continue
        if info.isdir():
            stack.append((entry, entry_name, _names_if_present(Path(entry))))
        with data or contextlib.nullcontext():
            if entry_name:
                yield from _entry_pieces(info, data, seen)
    yield bytes(2 * tarfile.BLOCKSIZE)


def _names_if_present(directory: Path) -> Iterator[str]:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        yield from iter_names(directory)


def clear_member_cache(archive: tarfile.TarFile) -> None:
    """Clear tarfile's cache of processed entries, which could grow to millions."""
    archive.members.clear()  # type: ignore[attr-defined]  # missing from the type stubs


def _open_without_following(path: str, _flags: int) -> int:
    """Open a file for reading without following a symlink or blocking on a FIFO that has replaced it."""
    return os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)


def _entry_pieces(info: tarfile.TarInfo, data: io.FileIO | None, seen: dict[tuple[int, int], str]) -> Iterator[bytes]:
    """Yield one entry. A file that grows meanwhile is truncated, and one that shrinks is padded with zeros.

    `TarFile.addfile` would copy the data several times, in pieces of 10 kB.
    """
    if data is not None:
        status = os.fstat(data.fileno())
        first = seen.setdefault((status.st_dev, status.st_ino), info.name) if status.st_nlink > 1 else info.name
        if first == info.name:
            info.size = status.st_size
        else:
            info.type, info.linkname = tarfile.LNKTYPE, first
    yield info.tobuf(tarfile.PAX_FORMAT)
    remaining_bytes = info.size
    while data is not None and remaining_bytes:
        wanted_bytes = min(remaining_bytes, _CHUNK_BYTES)
        chunk = data.read(wanted_bytes) or bytes(wanted_bytes)
        yield chunk
        remaining_bytes -= len(chunk)
    yield bytes(-info.size % tarfile.BLOCKSIZE)


def build_tar_info(path: Path | str, name: str, status: os.stat_result) -> tarfile.TarInfo:
    """Return the tar header for a file, named `name`. The caller must set the size of a regular file."""
    info = tarfile.TarInfo(name)
    mode = status.st_mode
    info.mode, info.mtime = stat.S_IMODE(mode), int(status.st_mtime)
    info.uid, info.gid = status.st_uid, status.st_gid
    if stat.S_ISDIR(mode):
        info.type = tarfile.DIRTYPE
    elif stat.S_ISLNK(mode):
        info.type, info.linkname = tarfile.SYMTYPE, os.readlink(path)  # noqa: PTH115 (Path would normalize it)
    elif stat.S_ISFIFO(mode):
        info.type = tarfile.FIFOTYPE
    elif stat.S_ISCHR(mode) or stat.S_ISBLK(mode):
        info.type = tarfile.CHRTYPE if stat.S_ISCHR(mode) else tarfile.BLKTYPE
        info.devmajor, info.devminor = os.major(status.st_rdev), os.minor(status.st_rdev)
    return info


class UntrustedTar(tarfile.TarFile):
    """A tar reader for untrusted archives that limits header size; plain tarfile loads headers of any size.

    `header_bytes` counts the header bytes read so far. Reading raises SwarmError (INVALID_ARGUMENT) if the headers of
    one entry exceed MAX_HEADER_BYTES.
    """

    header_bytes = 0

    def next(self) -> tarfile.TarInfo | None:
        source_file = self.fileobj
        headers = _HeaderLimitReader(cast(IO[bytes], source_file))
        self.fileobj = headers
        try:
            return super().next()
        except (ValueError, RecursionError) as error:  # malformed numbers, or endlessly chained headers
            raise tarfile.ReadError(str(error)) from error
        finally:
            self.fileobj = source_file
            self.header_bytes += headers.read_bytes


class _HeaderLimitReader(io.RawIOBase):
    """A file wrapper that limits how many bytes can be read for the headers of one entry."""

    def __init__(self, source_file: IO[bytes]) -> None:
        self._file = source_file
        self.read_bytes = 0

    def read(self, size: int = -1) -> bytes:
        self.read_bytes += size
        if self.read_bytes > MAX_HEADER_BYTES:
            raise invalid(f"the archive has an entry whose headers exceed {human_bytes(MAX_HEADER_BYTES)}")
        return self._file.read(size)

    def tell(self) -> int:
        return self._file.tell()

    def seek(self, offset: int, _whence: int = os.SEEK_SET) -> int:
        self._file.seek(offset)
        return offset


class _ForwardReader(io.RawIOBase):
    """A buffered stream, such as a pipe, as a file that can seek forward.

    tarfile's own stream mode, `r|`, would read it in pieces of 10 kB, and copy all data twice more.
    """

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream
        self._position = 0

    def read(self, size: int = -1) -> bytes:
        if size < 0:  # only a malformed header asks for the whole stream
            raise tarfile.ReadError("an entry has a negative size")
        data = self._stream.read(size)
        self._position += len(data)
        return data

    def tell(self) -> int:
        return self._position

    def seek(self, offset: int, _whence: int = os.SEEK_SET) -> int:
        if offset < self._position:
            raise tarfile.ReadError("an entry overlaps the previous one")
        while self._position < offset:
            if not self.read(min(offset - self._position, _CHUNK_BYTES)):
                raise tarfile.ReadError("unexpected end of data")
        return offset


def unpack(
    source: IO[bytes],
    target: Path,
    *,
    rename: str = "",
    owners: bool = False,
    links: bool = False,
    replace: bool = False,
    owner: tuple[int, int] | None = None,
) -> None:
    """Extract an archive into the directory `target`, overwriting existing files.

    Args:
        rename: replaces the first path component of every entry; empty keeps it.
        owners: whether to preserve owners and set-id bits; otherwise files belong to the current user.
        links: whether to follow symlinks in parent directories; safe only if this process sees nothing but files of the
            target's owner.
        replace: whether a file may replace a directory tree, and a directory may replace a file.
        owner: with `owners`, a uid and gid that override those of all entries.

    Raises:
        SwarmError: INVALID_ARGUMENT, the input is not an archive, a path escapes the target, or a directory would
            replace a file or symlink; NOT_SUPPORTED, an entry is a device.
        OSError: a file cannot be written.
    """
    extractor = Extractor(target, rename, owners=owners, links=links, replace=replace)
    try:
        with UntrustedTar(fileobj=_ForwardReader(source)) as archive:
            for info in archive:
                info.uid, info.gid = owner or (info.uid, info.gid)
                extractor.extract(info, None if info.islnk() or info.issym() else archive.extractfile(info))
                clear_member_cache(archive)
    except tarfile.TarError as error:
        raise invalid(f"the input is not a tar archive, or is truncated: {error}") from error
    source.read(tarfile.RECORDSIZE)  # the trailer and its padding, or their sender would get a broken pipe
    extractor.finish()


class Extractor:
    """Creates untrusted entries in a directory, with the options and the errors of `unpack`. Call `finish` last."""

    def __init__(
        self, target: Path, rename: str = "", *, owners: bool, links: bool = False, replace: bool = False
    ) -> None:
        self._target = target
        self._rename = rename
        self._owners = owners
        self._links = links
        self._replace = replace
        self._checked_directories = {target, *target.parents}
        self._directories: list[tuple[Path, tarfile.TarInfo]] = []

    def extract(self, info: tarfile.TarInfo, data: IO[bytes] | None) -> None:
        """Create one entry. A regular file gets all that can be read from `data`."""
        if "\0" in info.name + info.linkname:
            raise invalid(f"the archive's entry {info.name!r} has a NUL character in its name or its link")
        destination = self._destination_path(info.name)
        if destination is None:
            return
        if info.isdir():
            self._ensure_directory(destination.parent)
            if self._replace and (destination.is_symlink() or not destination.is_dir()):
                self._remove_existing(destination)
            elif destination.is_symlink():
                raise _path_conflict_error(destination, "link")
            self._ensure_directory(destination)
            self._directories.append((destination, info))
            return
        if info.ischr() or info.isblk():
            raise SwarmError(
                Code.NOT_SUPPORTED, f"the archive's entry {info.name!r} is a device, which cannot be copied"
            )
        self._ensure_directory(destination.parent)
        self._remove_existing(destination)
        if info.issym():
            destination.symlink_to(info.linkname)
            if self._owners:
                os.chown(destination, info.uid, info.gid, follow_symlinks=False)
        elif info.islnk():
            self._create_hard_link(destination, info.linkname)
        else:
            _write_file(info, data, destination)
            self._apply_metadata(destination, info)

    def finish(self) -> None:
        """Set the directories' modes and times. This comes last because extracting files would change them again."""
        for destination, info in reversed(self._directories):
            self._apply_metadata(destination, info)

    def _destination_path(self, name: str) -> Path | None:
        """Return the destination path of an entry, or None for the target directory itself."""
        parts = [part for part in name.split("/") if part not in ("", ".")]
        if ".." in parts:
            raise invalid(f"the archive's entry {name!r} escapes the target directory")
        if self._rename and parts:
            parts[0] = self._rename
        return self._target / "/".join(parts) if parts else None

    def _ensure_directory(self, directory: Path) -> None:
        """Create a directory and its parents if they are missing.

        Checked directories are cached until `_remove_existing` removes them.
        """
        if directory in self._checked_directories:
            return
        for destination in itertools.chain(reversed(directory.parents), (directory,)):
            if destination in self._checked_directories:
                continue
            with contextlib.suppress(FileExistsError):
                destination.mkdir()
            mode = destination.stat(follow_symlinks=self._links).st_mode
            if not stat.S_ISDIR(mode):
                raise _path_conflict_error(destination, "link" if stat.S_ISLNK(mode) else "file")
            self._checked_directories.add(destination)

    def _remove_existing(self, destination: Path) -> None:
        """Remove whatever exists at `destination`.

        A directory is kept unless `replace` is set. The caller then gets an error when it creates the file.
        """
        try:
            destination.unlink()
        except IsADirectoryError:
            if not self._replace:
                return
            remove_tree(destination)
        except (FileNotFoundError, PermissionError):
            return
        if destination in self._checked_directories:
            self._checked_directories = {
                path for path in self._checked_directories if not path.is_relative_to(destination)
            }
            self._directories = [row for row in self._directories if not row[0].is_relative_to(destination)]

    def _create_hard_link(self, destination: Path, name: str) -> None:
        origin = self._destination_path(name)
        if origin is not None:
            self._ensure_directory(origin.parent)
            os.link(origin, destination, follow_symlinks=False)

    def _apply_metadata(self, destination: Path, info: tarfile.TarInfo) -> None:
        if self._owners:
            os.chown(destination, info.uid, info.gid)
        destination.chmod(info.mode & (0o7777 if self._owners else 0o1777))
        os.utime(destination, (info.mtime, info.mtime))


def _path_conflict_error(destination: Path, found: str) -> SwarmError:
    return invalid(f"cannot overwrite a {found} with the directory {destination}: remove it first")


def _write_file(info: tarfile.TarInfo, data: IO[bytes] | None, destination: Path) -> None:
    if info.isfifo():
        os.mkfifo(destination)
        return
    with open(os.open(destination, _CREATE_FLAGS, 0o600), "wb") as file:  # noqa: PTH123 (PTH has no way to open a descriptor)
        if data is not None:
            shutil.copyfileobj(data, file)  # with a larger buffer, malloc would get new pages for each read
