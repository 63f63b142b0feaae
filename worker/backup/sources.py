"""The volumes and directories that this node backs up, and the containers that can write to them.

restic always saves a directory named `_data`, so that all backups have the same layout. A volume has that directory
already. A directory of the node is mounted on an empty `_data` below the state directory, for restic alone.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import stat
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmpy.backup.restic.repository import WORK_DIRECTORY
from swarmpy.errors import precondition
from swarmpy.model.spec.container import Container
from swarmpy.model.storage.backup import BackupSource, Omission
from swarmpy.model.storage.backup_scope import matches, overlaps
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.model.storage.mount_records import describe_mount
from swarmpy.model.storage.mounts import is_system_path
from swarmpy.model.storage.volume import check_volume_name
from swarmpy.parsing.engine_paths import map_engine_path
from swarmpy.util.trees import remove_tree, walk_status
from swarmpy.worker.backup.confine import confined_to, local_mounts_below
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.volume.api import VolumeApi
from swarmpy.worker.volume.directory_swap import FILE_HOLDER_MODE, OWN_ENTRIES
from swarmpy.worker.volume.file_copies import DATA, escape_pattern
from swarmpy.worker.volume.host_paths import PathKind, examine_directories
from swarmpy.worker.volume.mount_syscalls import mounts_below
from swarmpy.worker.volume.store import VolumeStore

_HOMES: Final = "directories"
_MAX_IDLE_S: Final = 40 * 86400.0
"""How long the mirror of a directory is kept without a backup."""


@dataclass(frozen=True, slots=True)
class LocalSource:
    """A source of a backup on this node.

    Attributes:
        name: the volume's name, or the path that containers mount.
        data: where the files are.
        home: the directory that has `_data` and the mirror.
    """

    name: str
    data: Path
    home: Path
    exclude: tuple[str, ...] = ()

    @property
    def is_directory(self) -> bool:
        return self.name.startswith("/")

    def confined(self, *, writable: bool = False) -> tuple[str, ...]:
        """Return the command line that runs its remaining arguments in `home`."""
        return confined_to(self.home, writable=writable, data=self.data if self.is_directory else None)

    def exclude_options(self) -> list[str]:
        root = escape_pattern(f"{os.path.realpath(self.home)}/{DATA}")
        return [f"--exclude={root}/{pattern}" for pattern in self.exclude]


async def data_directory(volumes: VolumeApi, name: str) -> Path:
    """Return the directory of a volume. Raises unless the volume exists, and is in the node's state directory."""
    volume = await volumes.get(name)
    path = Path(volume.mountpoint)
    if bool(volume.options or volume.driver) or await asyncio.to_thread(path.is_mount):
        raise precondition(
            f"volume {name} has a driver, options or a mount of its own, so its data may be on a file server: back it "
            "up there, or use a plain local volume"
        )
    return path


async def open_directory(store: VolumeStore, source: BackupSource, access: RepositoryAccess) -> LocalSource | Omission:
    """Return a directory or a file of the node as the source for a repository, or why it is left out."""
    if map_engine_path(source.path) is not None:
        return Omission.SYSTEM_PATH
    check_volume_name(access.volume)
    kind = (await examine_directories([source.path], store.directory_mounts))[source.path]
    if kind is None:
        return Omission.MISSING
    try:
        return await run_tree_operation(_open_directory, store.state_dir.resolve(), source, kind, access)
    except OSError as error:
        raise precondition(f"cannot prepare the backup of {source.path}: {error}") from error


def _open_directory(
    state_dir: Path, source: BackupSource, kind: PathKind, access: RepositoryAccess
) -> LocalSource | Omission:
    data = Path(source.path).resolve()
    # Neither the node's keys nor the backups themselves belong in a service's backup.
    own = (state_dir, *([Path(access.url).resolve()] if access.url.startswith("/") else ()))
    if is_system_path(str(data)) or any(map(data.is_relative_to, own)):
        return Omission.SYSTEM_PATH
    if kind is PathKind.OTHER:
        return Omission.FILE_SERVER if data.is_dir() or data.is_file() else Omission.SYSTEM_PATH
    exclude = (*source.exclude, OWN_ENTRIES, *(str(path.relative_to(data)) for path in own if data in path.parents))
    if source.max_bytes and _is_larger(data, source.max_bytes, exclude):
        return Omission.TOO_LARGE
    home = state_dir / WORK_DIRECTORY / _HOMES / access.volume
    home.parent.parent.mkdir(mode=0o700, exist_ok=True)
    (home / DATA).mkdir(parents=True, exist_ok=True)
    if kind is PathKind.LOCAL_FILE:
        (home / DATA).chmod(FILE_HOLDER_MODE)
        (home / DATA / data.name).touch(0o600)
    os.utime(home)
    for other in home.parent.iterdir():
        with contextlib.suppress(FileNotFoundError):  # another backup is removing it
            if other.stat().st_mtime < time.time() - _MAX_IDLE_S:
                remove_tree(other)
    return LocalSource(source.path, data, home, exclude)


def _is_larger(top: Path, max_bytes: int, exclude: Sequence[str]) -> bool:
    """Return whether the files add up to more than a size. The search ends there, since they may be terabytes."""
    if top.is_file():
        return top.stat().st_size > max_bytes
    patterns = [pattern.split("/") for pattern in exclude]
    mounted = map(Path, mounts_below(top, Path("/proc/self/mountinfo").read_text(errors="surrogateescape")))
    unsaved = {str(point.relative_to(top)) for point in set(mounted).difference(local_mounts_below(top))}

    def is_saved(path: str) -> bool:
        return path not in unsaved and not any(matches(pattern, path.split("/")) for pattern in patterns)

    sizes = (info.st_size for _, info in walk_status(top, includes=is_saved) if not stat.S_ISDIR(info.st_mode))
    return any(size_bytes > max_bytes for size_bytes in itertools.accumulate(sizes))


async def find_writers(api: ContainerApi, volumes: VolumeApi, sources: Collection[LocalSource]) -> dict[str, int]:
    """Return the pid of each running container that can write to one of the sources, by the container's id."""
    names = {source.name for source in sources if not source.is_directory}
    paths = {path for source in sources if source.is_directory for path in (source.name, str(source.data))}
    users = {user for name in names for user in (await volumes.get(name)).used_by}
    known = {*api.manager.records, *api.runner.assignments}
    return {
        container.id: container.state.pid
        for container in map(api.get, sorted(known if paths else known & users))
        if container.state.pid
        and ((container.id in users and not _only_reads(container, names)) or _writes_to(container, paths))
    }


def _only_reads(container: Container, names: Collection[str]) -> bool:
    """Return whether a container mounts any of these volumes, and only read-only.

    A mount whose source has a template placeholder counts too, because it may expand to any of the volumes.
    """
    mounts = [mount for mount in container.mounts if mount.source in names or "{{" in mount.source]
    return bool(mounts) and all(mount.read_only for mount in mounts)


def _writes_to(container: Container, paths: Collection[str]) -> bool:
    """Return whether a container can write to any of the directories. A placeholder may expand to any of them."""
    written = filter(None, (describe_mount(mount).path for mount in container.mounts if not mount.read_only))
    return any(
        path.startswith(mounted.partition("{{")[0]) if "{{" in mounted else overlaps(mounted, path)
        for mounted in written
        for path in paths
    )
