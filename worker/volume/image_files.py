"""Tracks the files that an image has copied into a volume, and replaces them with a new image's. The I/O blocks.

A volume is populated only once, so it hides what a later image has at its path. The node therefore keeps a listing of
the image's files beside the volume, its *origin*, and compares three states of each file that the new image changes:

    origin   volume   new image
    a        a        b           the replica has not touched it, so it can be replaced
    a        b        b           nothing to do
    a        c        b           a conflict: no file is replaced, since half of a database would be worse than none

A refill first adds the new listing to the origin, so that the files of an interrupted refill count as untouched.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import posixpath
import stat
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote, unquote, unquote_to_bytes

import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.base import Model
from swarmpy.model.storage.engines import DATABASE_MARKERS, JOURNAL_SUFFIXES
from swarmpy.util.files import sync_file_system, write_atomic
from swarmpy.util.trees import ignore_error, is_empty_directory, iter_names, walk
from swarmpy.worker.volume.store import copy_metadata
from swarmpy.worker.volume.user_files import RemovalReason, remove_user_files

EMPTY_LISTING: Final = b"{}"
_DIRECTORY: Final = "directory"
_MAX_MOUNT_DEPTH: Final = 16
_MAX_SEARCHED_DIRECTORIES: Final = 2000
_LINK: Final = "link "
_BYTECODE: Final = "__pycache__"
"""Python creates this directory beside any code that it runs, so it is not the replica's data."""
_OPEN_FLAGS: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_log: Final = structlog.get_logger()


class ListedFile(Model, frozen=True, array_like=True):
    """A file, a directory or a symlink in a listing.

    `content` is the word `directory`, a link's target or a file's digest. `access` is the uid, gid and mode.
    """

    content: str
    modified_at: int
    access: tuple[int, int, int]


Listing = dict[str, ListedFile]
"""The entries of a directory tree, keyed by percent-encoded relative path."""


class VolumeFiles(NamedTuple):
    """The paths needed to compare a volume with the image `image_id`.

    `data` is the volume's directory. The file `origin` lists what earlier images have put there, and the file `listing`
    lists what this image has.
    """

    data: Path
    origin: Path
    listing: Path
    image_id: str

    @property
    def stamp(self) -> Path:
        """The path of the file that holds the ID of the last image with which the volume was fully up to date."""
        return self.origin.with_suffix(".image")

    def is_current(self) -> bool:
        """Return whether the volume is known to be up to date with this image, so that listing it can be skipped."""
        return self.stamp.exists() and self.stamp.read_text() == self.image_id

    def are_listings_empty(self) -> bool:
        sizes = (path.stat().st_size for path in (self.origin, self.listing) if path.exists())
        return all(size <= len(b"[%b]" % EMPTY_LISTING) for size in sizes)


class Comparison(NamedTuple):
    """The result of comparing a volume with an image.

    `files` counts the image's files that are outdated or missing in the volume, and `example` is the path of one.
    """

    files: int = 0
    example: str = ""
    can_refill: bool = False


def list_directory(directory: str, output: int) -> None:
    """Write the listing of a directory in the current root to a file descriptor."""
    root = Path(os.path.realpath(directory))
    paths = (Path(root, parent, entry.name) for _, parent, entry in walk(root, ignore_error))
    listing = {_key(path.relative_to(root)): found for path in (root, *paths) if (found := _describe(path))}
    with os.fdopen(output, "wb") as file:
        file.write(msgspec.json.encode(listing))


def find_copied_directory(target: str, names: Collection[str]) -> str:
    """Return the image's directory from which a volume seems to have been copied; empty if there is none.

    That is a directory under the current root whose entries are mostly among the volume's `names`. Entrypoints such as
    WordPress's copy such a directory into the empty volume at `target`. Only the top levels are searched.
    """
    best, pending = (0, ""), deque(["/"])
    for _ in range(_MAX_SEARCHED_DIRECTORIES):
        if not pending:
            break
        with os.scandir(directory := pending.popleft()) as scan:
            entries = list(scan)
        if 2 * (shared := sum(entry.name in names for entry in entries)) > len(entries):
            best = max(best, (shared, directory))
        pending.extend(entry.path for entry in entries if entry.is_dir(follow_symlinks=False) and entry.path != target)
    return best[1]


def compare(files: VolumeFiles, *, merges: bool) -> Comparison:
    """Compare a volume with the list of an image's files.

    If the volume hides none of the image's files, that list is recorded as the origin of the volume's files.

    Args:
        merges: allow updating the volume from the image even if the replica has changed or added files that the new
            image does not touch.
    """
    data, new, origins = files.data, _read(files.listing), _read_origins(files.origin)
    changed = _changed_paths(origins, new) if origins else new.keys()
    found = _inspect(data, changed)
    hidden = sorted(key for key in changed if _content(found, key) != _content(new, key))
    # It is not known which image filled the volume, for example after a move to another node. A file that is newer than
    # this image's copy cannot be from an earlier image.
    if not origins:
        hidden = [key for key in hidden if key in found and found[key].modified_at <= new[key].modified_at]
    # A directory that the new image lacks stays if the replica has files in it.
    hidden = [key for key in hidden if key in new or found[key].content != _DIRECTORY]
    outdated = sorted({*hidden, *_with_old_access(data, origins, new)})
    if not outdated:
        try:
            _write_origins(files, [new])
        except SwarmError as error:  # the task must start even on a full disk
            _log.warning("volume_origin_not_recorded", error=error.message)
        return Comparison()
    is_untouched = all(_is_from(origins, found, key) and not _is_in_the_way(data, origins, new, key) for key in hidden)
    can_merge = merges and not _has_database(data, hidden, [*origins, new])
    can_refill = bool(origins) and is_untouched and (can_merge or _is_unmodified(data, [*origins, new]))
    return Comparison(len(outdated), unquote((hidden or outdated)[0]), can_refill)


def refill(files: VolumeFiles, staged: Path) -> None:
    """Update an unused volume with the files that a new image changes. They are moved from the directory `staged`."""
    data, new, origins = files.data, _read(files.listing), _read_origins(files.origin)
    changed = sorted(_changed_paths(origins, new))
    sync_file_system(staged)
    _write_origins(files, [*(origin for origin in origins if origin != new), new])
    # Delete cached bytecode. Python would reuse it if a source file keeps its size, since builds set fixed mtimes.
    caches = {posixpath.join(posixpath.dirname(key), _BYTECODE) for key in changed if key.endswith(".py")}
    outdated = (data / _path(key) for key, entry in _inspect(data, caches).items() if entry.content == _DIRECTORY)
    remove_user_files(RemovalReason("their sources are being replaced", staged.is_dir), outdated, lambda _: True)
    found = _inspect(data, changed)
    for key in reversed(changed):
        old, wanted = _content(found, key), _content(new, key)
        # Remove paths that the new image lacks, and paths that change to or from a directory. The renames below replace
        # the rest.
        if old and old != wanted and (not wanted or _DIRECTORY in (old, wanted)):
            _remove(data / _path(key))
    for key in (key for key in changed if key in new):
        _make_directories(data, staged, key if new[key].content == _DIRECTORY else posixpath.dirname(key))
        if new[key].content != _DIRECTORY:
            (staged / _path(key)).replace(data / _path(key))
    for key in _with_old_access(data, origins, new):
        uid, gid, mode = new[key].access
        os.chown(data / _path(key), uid, gid)
        (data / _path(key)).chmod(mode)
    sync_file_system(data)
    _write_origins(files, [new])


def record_origin(files: VolumeFiles) -> None:
    """Record that a volume was populated from the image that `files` describes."""
    _write_origins(files, [_read(files.listing)])


def mark_current(files: VolumeFiles) -> None:
    """Record that a volume has no files from the image, so that later starts do not search the image again."""
    try:
        write_atomic(files.stamp, files.image_id.encode(), durable=False)
    except SwarmError as error:  # the task must start even on a full disk
        _log.warning("volume_origin_not_recorded", error=error.message)


def has_own_files(files: VolumeFiles, directory: str) -> bool:
    """Return whether one of a volume's directories has a file or directory that is not from an image."""
    key = _key(Path(directory))
    if _content(_inspect(files.data, [key]), key) != _DIRECTORY or is_empty_directory(files.data / directory):
        return False
    origins, keys = (
        _read_origins(files.origin),
        (_key(Path(directory, name)) for name in iter_names(files.data / directory)),
    )
    return bool(origins) and any(all(key not in origin for origin in origins) for key in keys)


def _changed_paths(origins: list[Listing], new: Listing) -> set[str]:
    changed = {key for origin in origins for key in {*origin, *new} if _content(origin, key) != _content(new, key)}
    return changed - {"."}


def _with_old_access(data: Path, origins: list[Listing], new: Listing) -> list[str]:
    """Return the paths that still have an earlier image's owner and mode, where the new image has different ones."""
    old = {(key, entry.access) for origin in origins for key, entry in origin.items() if key in new}
    found = _inspect(data, (key for key, access in old if access != new[key].access))
    outdated = (key for key, entry in found.items() if entry.access != new[key].access and (key, entry.access) in old)
    return [key for key in outdated if not found[key].content.startswith(_LINK)]


def _has_database(data: Path, keys: Collection[str], listings: list[Listing]) -> bool:
    """Return whether any of the files belongs to a database.

    Such a file can look unmodified, because all writes so far may be in the database's journal or log.
    """
    known = {key for listing in listings for key in listing}
    roots = tuple(key.removesuffix(name) for key in known if (name := posixpath.basename(key)) in DATABASE_MARKERS)
    journals = (key + suffix for key in keys for suffix in JOURNAL_SUFFIXES)
    return any(key.startswith(roots) for key in keys) or bool(_inspect(data, journals))


def _is_from(listings: list[Listing], found: Listing, key: str) -> bool:
    return _is_bytecode(key) or any(_content(found, key) == _content(listing, key) for listing in listings)


def _is_bytecode(key: str) -> bool:
    return _BYTECODE in key.split("/")


def _is_in_the_way(data: Path, origins: list[Listing], new: Listing, key: str) -> bool:
    """Return whether the replica's own files block the new image's file `key`.

    That is so if the replica has replaced a parent directory of `key`, or has files in a directory at `key`.
    """
    parents = _inspect(data, _parents(key))
    if any(entry.content != _DIRECTORY and not _is_from(origins, parents, name) for name, entry in parents.items()):
        return True
    if _content(new, key) in ("", _DIRECTORY) or _content(_inspect(data, [key]), key) != _DIRECTORY:
        return False
    children = (_key(Path(_path(key), parent, entry.name)) for _, parent, entry in walk(data / _path(key)))
    return not all(any(child in origin for origin in origins) for child in children)


def _is_unmodified(data: Path, listings: list[Listing]) -> bool:
    """Return whether all of a volume's files came from an image. Only directories that the images have are read."""
    known = {key for listing in listings for key in listing}
    found = _inspect(data, known)
    directories = {Path(), *(_path(key) for key, entry in found.items() if entry.content == _DIRECTORY)}
    present = (_key(parent / name) for parent in directories for name in iter_names(data / parent))
    added = (key for key in present if key not in known and not _is_bytecode(key))
    return all(_is_mount_point(data / _path(key)) for key in added) and all(_is_from(listings, found, k) for k in known)


def _is_mount_point(path: Path, depth: int = _MAX_MOUNT_DEPTH) -> bool:
    """Return whether a path looks like a container's mount point: an empty file, or a tree with only empty files."""
    info = path.lstat()
    if stat.S_ISDIR(info.st_mode):
        return depth > 0 and all(_is_mount_point(path / name, depth - 1) for name in iter_names(path))
    return stat.S_ISREG(info.st_mode) and not info.st_size


def _inspect(data: Path, keys: Iterable[str]) -> Listing:
    """Return a listing of a volume's files at `keys`. A file below a symlink, which may lead anywhere, is left out."""
    wanted, found = set(keys), Listing()
    for key in sorted(wanted.union(*map(_parents, wanted))):
        parent = posixpath.dirname(key)
        if (not parent or _content(found, parent) == _DIRECTORY) and (
            entry := _describe(data / _path(key))
        ) is not None:
            found[key] = entry
    return {key: entry for key, entry in found.items() if key in wanted}


def _describe(path: Path) -> ListedFile | None:
    """Describe one file. Return None if it is missing, or is a socket, a pipe or a device, which are not copied."""
    try:
        info = path.lstat()
        access = (info.st_uid, info.st_gid, stat.S_IMODE(info.st_mode))
        if stat.S_ISDIR(info.st_mode):
            return ListedFile(_DIRECTORY, 0, access)
        if stat.S_ISLNK(info.st_mode):
            return ListedFile(_LINK + _key(path.readlink()), int(info.st_mtime), access)
        if not stat.S_ISREG(info.st_mode):
            return None
        with os.fdopen(os.open(path, _OPEN_FLAGS), "rb") as file:
            digest = hashlib.file_digest(file, hashlib.sha256).hexdigest()
    except (FileNotFoundError, NotADirectoryError):
        return None
    return ListedFile(digest, int(info.st_mtime), access)


def _make_directories(data: Path, staged: Path, key: str) -> None:
    for path in map(_path, filter(None, (*_parents(key), key))):
        with contextlib.suppress(FileExistsError):
            (data / path).mkdir()
            copy_metadata(data / path, staged / path)


def _remove(path: Path) -> None:
    try:
        (os.rmdir if stat.S_ISDIR(path.lstat().st_mode) else os.unlink)(path)
    except OSError as error:
        if error.errno != errno.ENOTEMPTY:
            raise


def _content(listing: Mapping[str, ListedFile], key: str) -> str:
    return listing[key].content if key in listing else ""


def _parents(key: str) -> Iterator[str]:
    return (key[:end] for end, character in enumerate(key) if character == "/")


def _key(path: Path) -> str:
    return quote(os.fsencode(path))


def _path(key: str) -> Path:
    return Path(os.fsdecode(unquote_to_bytes(key)))


def _read(listing: Path) -> Listing:
    return msgspec.json.decode(listing.read_bytes(), type=Listing)


def _read_origins(origin: Path) -> list[Listing]:
    """Return the listings of the images that a volume's files may be from; none if that is unknown."""
    try:
        return msgspec.json.decode(origin.read_bytes(), type=list[Listing])
    except (FileNotFoundError, msgspec.DecodeError):
        return []


def _write_origins(files: VolumeFiles, origins: list[Listing]) -> None:
    files.stamp.unlink(missing_ok=True)
    write_atomic(files.origin, msgspec.json.encode(origins))
    if len(origins) == 1:
        write_atomic(files.stamp, files.image_id.encode(), durable=False)
