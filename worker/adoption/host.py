"""The containers and data of other engines on this machine, as /proc and the disk show them. All functions block."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import stat
import zlib
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from swarmpy.linux import proc
from swarmpy.model.deploys.adoption import PathContents
from swarmpy.model.storage.engines import THUMBNAIL_CACHE
from swarmpy.util.archive.file_tree import MAX_BYTES, MAX_ENTRIES
from swarmpy.worker.volume.data_search import SearchRoot, find_data

VOLUME_DIRECTORIES: Final = (Path("/var/lib/docker/volumes"), Path("/var/lib/containers/storage/volumes"))
"""Where Docker and Podman keep their volumes by default. These directories are read if no dockerd is running."""

_MAX_SEARCHED_ENTRIES: Final = 20_000
_MAX_LISTED_FILES: Final = 50_000
_MAX_DATABASES: Final = 20
_MAX_DEPTH: Final = 4
_ESCAPED: Final = re.compile(r"\\([0-7]{3})")
_CONTAINER_ID: Final = re.compile("[0-9a-f]{64}")
_LOG: Final = re.compile(r"\.log\b|/logs?/")
_PROCESS_GONE: Final = (FileNotFoundError, ProcessLookupError, PermissionError)
"""The errors of /proc for a process that has exited, or is hidden."""


class _Mount(NamedTuple):
    """A line of /proc/PID/mountinfo: the directory `root` of the file system on `device` is mounted at `point`."""

    device: str
    root: PurePosixPath
    point: PurePosixPath
    is_writable: bool


def has_files(directory: Path) -> bool:
    try:
        return next(directory.iterdir(), None) is not None
    except (FileNotFoundError, NotADirectoryError):
        return False


def find_databases(path: str) -> list[str]:
    """Return the relative paths of the first few databases near the top of a directory. `path` may be a file."""
    source = Path(os.path.realpath(path))
    root = SearchRoot(source, f"/{source.name}" if source.is_file() else "/", since_ns=0)
    files = find_data([root], _MAX_SEARCHED_ENTRIES)
    databases = (file.path for file in files if file.is_database and not file.path.endswith(f"/{THUMBNAIL_CACHE}"))
    shallow = (path[1:] for path in databases if path.count("/") <= _MAX_DEPTH)
    return list(dict.fromkeys(map(_text, itertools.islice(shallow, _MAX_DATABASES))))


def read_contents(path: str) -> PathContents | None:
    """Describe the source of a bind mount. Return None unless it is a directory or a regular file."""
    source = Path(os.path.realpath(path))
    if source.is_file():
        with source.open("rb") as file:
            return PathContents(True, tuple(find_databases(path)), {"": zlib.crc32(file.read(MAX_BYTES))})
    if not source.is_dir() or len(source.parts) < 2 or source.parts[1] in ("dev", "proc", "run", "sys"):
        return None
    return PathContents(False, tuple(find_databases(path)), _list_sizes(source))


def _list_sizes(directory: Path) -> dict[str, int] | None:
    sizes, count = {}, 0
    for entry in directory.iterdir():
        if entry.name == ".git" or entry.is_symlink():
            continue
        root = SearchRoot(entry, f"/{entry.name}", since_ns=-1, is_sent=True)
        files = list(itertools.islice(find_data([root]), MAX_ENTRIES + 1))
        count += len(files)
        if len(files) > MAX_ENTRIES:
            sizes[f"{_text(entry.name)}/"], files = -1, []
        for file in files:
            with contextlib.suppress(FileNotFoundError):
                sizes[_text(file.path[1:])] = (directory / file.path[1:]).lstat().st_size
        if len(sizes) > MAX_ENTRIES or count > _MAX_LISTED_FILES:
            return None
    return sizes


def _text(name: str) -> str:
    return os.fsencode(name).decode(errors="replace")


def is_near(mounted: PurePosixPath, path: PurePosixPath) -> bool:
    """Return whether a container's mount source `mounted` is `path` itself or an entry directly in it.

    A mount of a parent directory does not count: it usually belongs to a tool, such as a backup agent.
    """
    return path in (mounted, mounted.parent)


def find_writers(paths: Collection[str], is_data: Callable[[str], object] = find_databases) -> dict[str, list[str]]:
    """Return, by path, the ids of the containers of any engine that write to it.

    A container counts if it has a file under the path open for writing. It also counts if it mounts the path, or an
    entry directly in it, for writing, and `is_data` is true for that mount's source.
    """
    own = _read_mounts(os.getpid())
    locations = {path: _locate(Path(os.path.realpath(path)), own) for path in paths if Path(path).exists()}
    writers: defaultdict[str, list[str]] = defaultdict(list)
    for pids in _containers() if locations else ():
        mounts = [mount for mount in _read_mounts(pids[0]) if mount.is_writable]
        for path, (device, inner) in locations.items():
            for mount in (mount for mount in mounts if mount.device == device):
                if is_near(mount.root, inner):
                    writes = is_data(str(path / mount.root.relative_to(inner))) or _has_open_file(pids, mount.point)
                else:
                    is_below = inner.is_relative_to(mount.root)
                    writes = is_below and _has_open_file(pids, mount.point / inner.relative_to(mount.root))
                if writes:
                    writers[path].append(_container_id(pids[0]))
                    break
    return dict(writers)


def _read_mounts(pid: int) -> list[_Mount]:
    def path(text: str) -> PurePosixPath:
        return PurePosixPath(_ESCAPED.sub(lambda escape: chr(int(escape[1], 8)), text))

    rows = (os.fsdecode(line).split(" ") for line in proc.read(pid, "mountinfo").split(b"\n") if line)
    return [_Mount(row[2], path(row[3]), path(row[4]), row[5].startswith("rw")) for row in rows]


def _locate(path: Path, mounts: list[_Mount]) -> tuple[str, PurePosixPath]:
    """Return the device that a path is on, and the path within that file system. Later mounts hide earlier mounts."""
    covering = [mount for mount in reversed(mounts) if path.is_relative_to(mount.point)]
    top = max(covering, key=lambda mount: len(mount.point.parts))
    return top.device, top.root / path.relative_to(top.point)


def _containers() -> Iterator[list[int]]:
    """Yield the PIDs of each container, meaning a mount namespace whose root directory differs from the host's."""
    namespaces: defaultdict[int, list[int]] = defaultdict(list)
    for pid in proc.all_pids():
        with contextlib.suppress(*_PROCESS_GONE):
            if not Path(f"/proc/{pid}/root").samefile("/"):
                namespaces[Path(f"/proc/{pid}/ns/mnt").stat().st_ino].append(pid)
    yield from namespaces.values()


def _has_open_file(pids: list[int], below: PurePosixPath) -> bool:
    """Return whether a process has a non-log file open for writing under `below`, a path inside its container."""
    for pid in pids:
        with contextlib.suppress(*_PROCESS_GONE):
            # The fd links of a chrooted process include the path of its root.
            directory = Path(f"/proc/{pid}/root").readlink() / below.relative_to("/")
            for link in Path(f"/proc/{pid}/fd").iterdir():
                with contextlib.suppress(*_PROCESS_GONE):
                    file = link.readlink()
                    is_written = file.is_relative_to(directory) and link.lstat().st_mode & stat.S_IWUSR
                    if is_written and link.is_file() and not _LOG.search(f"/{file.relative_to(directory)}"):
                        return True
    return False


def _container_id(pid: int) -> str:
    """Return the id of a swarm's task, or the short id of another container, from the name of its cgroup."""
    for cgroup in os.fsdecode(proc.read(pid, "cgroup")).splitlines():
        if match := _CONTAINER_ID.search(cgroup):
            return match[0][:12]
        if "/swarmpy" in cgroup:
            return cgroup.rpartition("/")[2]
    return f"with process {pid}"
