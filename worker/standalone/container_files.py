"""File operations that run in a process or thread whose root directory is the container's.

Such a process cannot import anything that this module has not already imported.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.reasons import Reason
from swarmpy.util.archive import tar
from swarmpy.util.trees import ignore_error, walk, walk_status

CHUNK_BYTES: Final = 256 * 1024
INJECTED_FILES: Final = frozenset({"/.dockerenv", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"})
"""Files that the node mounts into every container. Their mount points do not count as changes."""
_INJECTED_FILES_DIR: Final = "/etc"
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class FileStat:
    """Metadata of a file in a container.

    `mode` includes the file type. `link_target` is absolute and fully resolved.
    """

    name: str
    size_bytes: int
    mode: int
    link_target: str = ""
    modified_at: float = 0.0

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)


def stat_path(ref: str, path: str, *, follow: bool) -> FileStat:
    """Stat a path in container `ref`.

    Raises:
        SwarmError: NOT_FOUND if the file does not exist.
    """
    return _translate_errors(ref, lambda: _stat(_normalize_path(path), path, follow=follow))


def pack(ref: str, path: str, out: int, *, follow: bool) -> None:
    """Write a tar archive of a file or directory tree to `out`. An empty path means the contents of the root."""

    def work() -> None:
        full_path = _normalize_path(path)
        name = tar.top_entry_name(path) if path else ""
        with os.fdopen(out, "wb", buffering=CHUNK_BYTES) as file:
            tar.pack(full_path.resolve() if follow or _requires_directory(path) else full_path, name, file)

    _translate_errors(ref, work)


def unpack(
    ref: str, path: str, source: int, *, owners: bool, replace: bool = False, owner: tuple[int, int] | None = None
) -> None:
    """Extract a tar archive into a directory. The options are those of `swarmpy.util.archive.tar.unpack`.

    Raises:
        SwarmError: NOT_FOUND if the directory does not exist; INVALID_ARGUMENT if the input is not an archive.
    """

    def work() -> None:
        target = _normalize_path(path)
        if target.exists() and not target.is_dir():
            raise invalid(f"{path} is not a directory in container {ref}")
        if not target.is_dir():
            raise not_found(f"Could not find the directory {path} in container {ref}")
        with open(source, "rb") as file:
            if file.peek(1):  # Docker treats empty input as an empty archive
                tar.unpack(file, target, owners=owners, links=True, replace=replace, owner=owner)

    _translate_errors(ref, work)


def list_changes(upper: str, lower: tuple[str, ...]) -> list[tuple[str, str]]:
    """Return a container's file changes relative to its image, as pairs of kind (A, C or D) and path.

    Args:
        upper: the directory of the container's writable layer.
        lower: the directories of the image's layers.
    """
    found = []
    for path, status in walk_status(upper, ignore_error):
        container_path = f"/{path}"
        is_etc = container_path == _INJECTED_FILES_DIR and stat.S_ISDIR(status.st_mode)
        if container_path in INJECTED_FILES or (is_etc and _has_only_injected_files(upper)):
            continue
        kind = "C" if any(os.path.lexists(f"{layer}{container_path}") for layer in lower) else "A"
        if stat.S_ISCHR(status.st_mode) and status.st_rdev == 0:
            kind = "D"
        found.append((kind, container_path))
    return sorted(found, key=lambda change: change[1])


def _has_only_injected_files(upper: str) -> bool:
    entries = walk(upper + _INJECTED_FILES_DIR, ignore_error)
    return all(f"{_INJECTED_FILES_DIR}/{entry.name}" in INJECTED_FILES for _, _, entry in entries)


def iter_batches(rows: Callable[[], list[_T]], count: int) -> Iterator[list[_T]]:
    """Yield the result of `rows` in batches of at most `count`."""
    found = rows()
    for start in range(0, len(found), count):
        yield found[start : start + count]


def _translate_errors(ref: str, work: Callable[[], _T]) -> _T:
    """Run `work`, converting an OSError into a `SwarmError` about container `ref`."""
    try:
        return work()
    except BrokenPipeError as error:
        raise SwarmError(Code.FAILED_PRECONDITION, "the client disconnected during the copy") from error
    except OSError as error:
        raise SwarmError(
            Code.FAILED_PRECONDITION, f"cannot copy {error.filename or 'files'} of container {ref}: {error.strerror}"
        ) from error


def is_root(path: str) -> bool:
    return _normalize_path(path) == Path("/")


def _normalize_path(path: str) -> Path:
    """Return the normalized absolute path. As in Docker, `..` cancels the preceding name, even a symlink's."""
    return Path(os.path.normpath(f"/{path.lstrip('/')}"))


def _requires_directory(path: str) -> bool:
    """Return whether the path's ending (`/` or `/.`) demands a directory, so that a symlink must be followed."""
    return path.endswith("/") or tar.refers_to_directory_contents(path)


def _stat(full_path: Path, path: str, *, follow: bool) -> FileStat:
    try:
        found = full_path.stat() if follow or _requires_directory(path) else full_path.lstat()
    except (FileNotFoundError, NotADirectoryError) as error:
        raise not_found(f"Could not find the file {path} in the container", Reason.FILE_NOT_FOUND) from error
    link = os.path.realpath(full_path) if stat.S_ISLNK(found.st_mode) else ""
    if _requires_directory(path) and not stat.S_ISDIR(found.st_mode):
        raise invalid(f"{path} is not a directory in the container")
    return FileStat(tar.top_entry_name(path), found.st_size, found.st_mode, link, found.st_mtime)
