"""Trees of files as tar archives, both ways, with what a hostile archive may try in mind.

Unpacking reaches nothing through a link, whether the archive brought it or an earlier one did, and refuses names that
lead out of the target. Accounts go by number alone: nothing here looks names up, so it may run where the accounts (and
the modules to look them up) are somebody else's.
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
from pathlib import Path, PurePosixPath
from typing import IO, Final, cast

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.units import human_bytes

MAX_HEADER_BYTES: Final = 1 << 20
_PIECE_BYTES: Final = 1024 * 1024
_CREATE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC


def means_contents(path: str) -> bool:
    """Return whether a source of `cp` stands for a directory's contents, as `.`, `dir/.` and `dir/./` do."""
    return path.rstrip("/").rpartition("/")[2] == "."


def pack(path: Path, name: str, out: IO[bytes]) -> None:
    """Write `path`, a file or a directory with all in it, as an archive whose top entry is `name`.

    An empty `name` leaves the directory itself out, and names what is in it from there.

    Sockets are left out: they mean nothing elsewhere. So is what goes while the directory is packed.

    Raises:
        OSError: it is not there, or something cannot be read.
    """
    seen: dict[tuple[int, int], str] = {}
    waiting = [(path, name, [""])]  # directories, with the names that are left of each: no object for every file
    with tarfile.open(fileobj=out, mode="w|", format=tarfile.PAX_FORMAT) as archive:
        while waiting:
            directory, above, names = waiting[-1]
            if not names:
                waiting.pop()
                continue
            own = names.pop()
            entry, inner = directory / own, posixpath.join(above, own) if own else above
            try:  # only until the entry is begun: what cannot be read after that would spoil the archive
                status = entry.lstat()
                if stat.S_ISSOCK(status.st_mode):
                    continue
                info = describe(entry, inner, status)
                data = open(entry, "rb", opener=_as_it_is) if info.isreg() else None  # noqa: SIM115 (closed below)
                below = sorted(os.listdir(entry), reverse=True) if info.isdir() else []  # noqa: PTH208 (names only)
            except (FileNotFoundError, NotADirectoryError):
                if not own:
                    raise
                continue
            if below:
                waiting.append((entry, inner, below))
            with data or contextlib.nullcontext():
                if inner:
                    _add(archive, info, data, seen)
                    _forget_entries(archive)


def _forget_entries(archive: tarfile.TarFile) -> None:
    """Have tarfile not keep every entry that has passed: there may be millions."""
    archive.members.clear()  # type: ignore[attr-defined]  # it has them, whatever its type says


def _as_it_is(path: str, _flags: int) -> int:
    """Open a file to be read, without following a link or waiting at a pipe that has come into its place."""
    return os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)


def _add(
    archive: tarfile.TarFile, info: tarfile.TarInfo, data: IO[bytes] | None, seen: dict[tuple[int, int], str]
) -> None:
    """Write an entry. `seen` tells by which name a file that has several is in the archive."""
    if data is None:
        archive.addfile(info)
        return
    status = os.fstat(data.fileno())
    first = seen.setdefault((status.st_dev, status.st_ino), info.name) if status.st_nlink > 1 else info.name
    if first != info.name:
        info.type, info.linkname = tarfile.LNKTYPE, first
        archive.addfile(info)
        return
    info.size = status.st_size
    archive.addfile(info, _Exactly(data, info.size))


def describe(path: Path, name: str, status: os.stat_result) -> tarfile.TarInfo:
    """Return a file as an entry called `name`; of a regular one the size is still to be set."""
    info = tarfile.TarInfo(name)
    mode = status.st_mode
    info.mode, info.mtime = stat.S_IMODE(mode), int(status.st_mtime)
    info.uid, info.gid = status.st_uid, status.st_gid
    if stat.S_ISDIR(mode):
        info.type = tarfile.DIRTYPE
    elif stat.S_ISLNK(mode):
        info.type, info.linkname = tarfile.SYMTYPE, str(path.readlink())
    elif stat.S_ISFIFO(mode):
        info.type = tarfile.FIFOTYPE
    elif stat.S_ISCHR(mode) or stat.S_ISBLK(mode):
        info.type = tarfile.CHRTYPE if stat.S_ISCHR(mode) else tarfile.BLKTYPE
        info.devmajor, info.devminor = os.major(status.st_rdev), os.minor(status.st_rdev)
    return info


class _Exactly:
    """A file of the size that was announced: one that grows is cut, one that shrinks is filled up."""

    def __init__(self, file: IO[bytes], size: int) -> None:
        self._file = file
        self._left = size

    def read(self, size: int = -1) -> bytes:
        wanted = self._left if size < 0 else min(size, self._left)
        data = self._file.read(wanted)
        data += bytes(wanted - len(data))
        self._left -= len(data)
        return data


class ForeignTar(tarfile.TarFile):
    """An archive that somebody else made: tarfile itself reads into memory whatever a header says that it takes.

    `header_bytes` is what the headers have taken so far. Reading on raises SwarmError, INVALID_ARGUMENT, where those of
    one entry take more than MAX_HEADER_BYTES.
    """

    header_bytes = 0

    def next(self) -> tarfile.TarInfo | None:
        whole = self.fileobj
        headers = _Headers(cast(IO[bytes], whole))
        self.fileobj = headers
        try:
            return super().next()
        except (ValueError, RecursionError) as error:  # numbers that are none, headers of headers
            raise tarfile.ReadError(str(error)) from error
        finally:
            self.fileobj = whole
            self.header_bytes += headers.read_bytes


class _Headers(io.RawIOBase):
    """What describes one entry: a part of an archive's file, of limited length."""

    def __init__(self, whole: IO[bytes]) -> None:
        self._whole = whole
        self.read_bytes = 0

    def read(self, size: int = -1) -> bytes:
        self.read_bytes += size
        if self.read_bytes > MAX_HEADER_BYTES:
            raise invalid(f"the archive takes more than {human_bytes(MAX_HEADER_BYTES)} to describe one entry")
        return self._whole.read(size)

    def tell(self) -> int:
        return self._whole.tell()

    def seek(self, offset: int, _whence: int = os.SEEK_SET) -> int:
        self._whole.seek(offset)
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
    """Put the entries of an archive into the directory `target`, in the place of files that are there.

    Args:
        rename: what the entries' first component is called instead; empty leaves it.
        owners: whether owners and set-id bits are as in the archive; without, files are whose process this is.
        links: whether links above an entry are followed: safe where this process sees only files of the target's owner.
        replace: whether a file may take the place of a directory with all in it, and a directory that of a file.
        owner: with `owners`, the uid and gid that all entries get instead of their own.

    Raises:
        SwarmError: INVALID_ARGUMENT, it is no archive, a name leads out of the target, or a directory would take the
            place of a file or link; NOT_SUPPORTED, a device.
        OSError: it cannot be written.
    """
    unpacking = _Unpacking(target, rename, owners=owners, links=links, replace=replace)
    try:
        with ForeignTar.open(fileobj=source, mode="r|") as archive:
            for info in archive:
                info.uid, info.gid = owner or (info.uid, info.gid)
                unpacking.put(archive, info)
                _forget_entries(archive)
    except tarfile.TarError as error:
        raise invalid(f"the input is not a tar archive, or not a whole one: {error}") from error
    unpacking.finish()


class _Unpacking:
    """Entries on their way into a directory."""

    def __init__(self, target: Path, rename: str, *, owners: bool, links: bool, replace: bool) -> None:
        self._target = target
        self._rename = rename
        self._owners = owners
        self._links = links
        self._replace = replace
        self._entered = {target, *target.parents}
        self._directories: list[tuple[Path, tarfile.TarInfo]] = []

    def put(self, archive: tarfile.TarFile, info: tarfile.TarInfo) -> None:
        place = self._place(info.name)
        if place is None:
            return
        if info.isdir():
            self._enter(place.parent)
            if self._replace and (place.is_symlink() or not place.is_dir()):
                self._clear(place)
            elif place.is_symlink():
                raise _in_the_way(place, "link")
            self._enter(place)
            self._directories.append((place, info))
            return
        if info.ischr() or info.isblk():
            raise SwarmError(Code.NOT_SUPPORTED, f"the archive's entry {info.name!r} is a device, which is not copied")
        self._enter(place.parent)
        self._clear(place)
        if info.issym():
            place.symlink_to(info.linkname)
            if self._owners:
                os.chown(place, info.uid, info.gid, follow_symlinks=False)
        elif info.islnk():
            self._link(place, info.linkname)
        else:
            _write(archive, info, place)
            self._mark(place, info)

    def finish(self) -> None:
        """Give directories their modes and times, which change while they are filled."""
        for place, info in reversed(self._directories):
            self._mark(place, info)

    def _place(self, name: str) -> Path | None:
        """Return where an entry goes; None for the target itself."""
        parts = [part for part in PurePosixPath(name).parts if part not in ("/", ".")]
        if ".." in parts:
            raise invalid(f"the archive's entry {name!r} leads out of the directory that it is unpacked into")
        if self._rename and parts:
            parts[0] = self._rename
        return self._target.joinpath(*parts) if parts else None

    def _enter(self, directory: Path) -> None:
        """Make a directory and those above it, unless they are there.

        Once entered it stays one, unless `_clear` forgets it.
        """
        if directory in self._entered:
            return
        for place in itertools.chain(reversed(directory.parents), (directory,)):
            if place in self._entered:
                continue
            with contextlib.suppress(FileExistsError):
                place.mkdir()
            mode = place.stat(follow_symlinks=self._links).st_mode
            if not stat.S_ISDIR(mode):
                raise _in_the_way(place, "link" if stat.S_ISLNK(mode) else "file")
            self._entered.add(place)

    def _clear(self, place: Path) -> None:
        """Remove what is in the way of a file. A directory that stays is said by whoever makes the file."""
        try:
            place.unlink()
        except IsADirectoryError:
            if not self._replace:
                return
            shutil.rmtree(place)
        except (FileNotFoundError, PermissionError):
            return
        if place in self._entered:
            self._entered = {path for path in self._entered if not path.is_relative_to(place)}
            self._directories = [row for row in self._directories if not row[0].is_relative_to(place)]

    def _link(self, place: Path, name: str) -> None:
        origin = self._place(name)
        if origin is not None:
            self._enter(origin.parent)
            os.link(origin, place, follow_symlinks=False)

    def _mark(self, place: Path, info: tarfile.TarInfo) -> None:
        if self._owners:
            os.chown(place, info.uid, info.gid)
        place.chmod(info.mode & (0o7777 if self._owners else 0o1777))
        os.utime(place, (info.mtime, info.mtime))


def _in_the_way(place: Path, found: str) -> SwarmError:
    return invalid(f"cannot put the directory {place} in the place of a {found}: remove that first")


def _write(archive: tarfile.TarFile, info: tarfile.TarInfo, place: Path) -> None:
    if info.isfifo():
        os.mkfifo(place)
        return
    data = archive.extractfile(info)
    with open(os.open(place, _CREATE, 0o600), "wb") as file:  # noqa: PTH123 (PTH has no way to open a descriptor)
        while data is not None and (piece := data.read(_PIECE_BYTES)):
            file.write(piece)
