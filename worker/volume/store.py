"""The node's local volumes: directories `volumes/<name>/_data` that outlive containers.

Owns `volumes/` in the state directory. `volume.json` next to the data is the volume's record. A volume with driver
options has its data elsewhere and is mounted by `swarmpy.worker.volume.mounts`. `swarmpy.worker.volume.catalog` decides
when a volume is created, changed or removed.

A new volume is populated in stages: the content is copied to `_copy`, which is renamed to `_whole` when complete, and
its entries are then moved into `_data`. An interrupted copy thus never requires deleting from `_data`, which may hold
user data. The `_data` directory itself is never replaced, because containers may have it mounted. Only a transfer
renames whole volumes, on which no container is running.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import os
import re
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError, not_found, precondition
from swarmpy.model.base import Model
from swarmpy.model.storage.removed_volume import kept_until, removed_name
from swarmpy.model.storage.volume import ANONYMOUS, LOCAL, check_volume_name, is_volume_name
from swarmpy.model.storage.volume_copy import VolumeCopy
from swarmpy.model.storage.volume_transfer import TRANSFER_LABEL
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.util.files import sync_directory, sync_file_system, write_atomic
from swarmpy.util.trees import is_empty_directory, iter_names, remove_tree
from swarmpy.worker.machine.transient_errors import is_shortage, read_record
from swarmpy.worker.volume.callbacks import VolumeChangeCallback, ignore_change
from swarmpy.worker.volume.directory_mounts import DirectoryMountLog
from swarmpy.worker.volume.directory_writers import DirectoryWriterLog
from swarmpy.worker.volume.removals import RemovalLog
from swarmpy.worker.volume.user_files import OWNER_REMOVED, RemovalReason, remove_user_files

_GENERATED_NAME: Final = re.compile("[0-9a-f]{64}")
_DATA_DIR: Final = "_data"
_STAGING_DIR: Final = "_copy"
_STAGED_DIR: Final = "_whole"
_RECORD_FILE: Final = "volume.json"
_REMOVED_PREFIX: Final = ".removed-"
_MAX_DIRECTORIES: Final = 8
_HASH_DIGITS: Final = 16
_PRIVATE_MODE: Final = 0o700  # containers may leave setuid-root programs in volumes
_log = structlog.get_logger()


class DataDirectory(Model, frozen=True):
    """Identifies a directory by those of its properties that stay the same across reboots.

    Attributes:
        is_mounted: it is on another file system than the volume's record.
        file_system_id: set only if `is_mounted`. It is 0 if the ID is just the disk's device number, as with XFS.
    """

    inode: int
    is_mounted: bool = False
    file_system_id: int = 0


class FirstStart(Model, frozen=True):
    """A task's unfinished or failed attempt to initialize a new volume. See `swarmpy.worker.volume.first_start`.

    Attributes:
        task_id: empty between two attempts.
        files, size_bytes: what the volume had before the task started.
        is_repeat: the volume is not new, but an earlier task has left it empty.
    """

    task_id: str = ""
    service: str = ""
    files: int = 0
    size_bytes: int = 0
    is_repeat: bool = False
    was_ready: bool = False
    has_failed: bool = False


class Volume(Model, frozen=True):
    """The record of a volume.

    Attributes:
        task_id: the task or container that an anonymous volume was created for.
        filled: the image's files have been copied into the volume, or never will be. Not tracked for volumes with
            driver options.
        shared: the volume outlives the task `task_id`. Always set for the volumes of standalone containers.
        driver: the plugin that owns it; empty for a local volume.
        named: a user chose the name. Older records lack this field, so the name's format decides.
        first_options: its options before they were first changed.
        used_at, used_by: when the volume was last given to a replica for writing, and to which replica.
        written: see `VolumeCopy`.
        directories: the identities of the directories in which replicas have used the data, latest first.
        data_since: when the data began, which is before `created_at` if it came from elsewhere; 0 if that is unknown.
        recovers: for an empty staging volume, the volume that takes its place in the swap.
    """

    name: str
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    created_at: float = 0.0
    task_id: str = ""
    filled: bool = False
    options: dict[str, str] = msgspec.field(default_factory=dict)
    shared: bool = False
    driver: str = ""
    named: bool = False
    first_options: dict[str, str] = msgspec.field(default_factory=dict)
    used_at: float = 0.0
    used_by: str = ""
    directories: tuple[DataDirectory, ...] = ()
    first_start: FirstStart | None = None
    written: tuple[str, ...] = ()
    data_since: float = 0.0
    recovers: str = ""

    def has_left(self, directory: DataDirectory) -> bool:
        """Return whether the volume's data has left `directory`, as with the mount point of an unmounted disk."""
        was_mounted = bool(self.directories) and self.directories[0].is_mounted
        return directory in self.directories[1:] or (was_mounted and not directory.is_mounted)

    @property
    def is_anonymous(self) -> bool:
        looks_generated = not self.driver and not self.named and _GENERATED_NAME.fullmatch(self.name) is not None
        return bool(self.task_id) or ANONYMOUS in self.labels or looks_generated

    @property
    def mount_name(self) -> str:
        """The name of the volume's mount point.

        It differs by options, so that old and new tasks can run side by side.
        """
        if self.options == (self.first_options or self.options):
            return self.name
        key = msgspec.json.encode([self.name, sorted(self.options.items())])
        return f"@{hashlib.sha256(key).hexdigest()[:32]}"

    def with_options(self, options: Mapping[str, str]) -> Volume:
        return msgspec.structs.replace(self, options=dict(options), first_options=self.first_options or self.options)


def anonymous_name(task_id: str, target: str) -> str:
    """Return the name of a task's anonymous volume. It is deterministic, so that retries reuse the volume."""
    return f"{task_id}-{hashlib.sha256(target.encode()).hexdigest()[:_HASH_DIGITS]}"


class VolumeStore:
    """Thread-safe store of a node's local volumes. Calls block, but only `remove` of a large volume is slow."""

    def __init__(self, state_dir: Path, clock: Clock, on_change: VolumeChangeCallback = ignore_change) -> None:
        self.state_dir = state_dir
        self._root = state_dir / "volumes"
        self.mounts_dir = state_dir / "run" / "volumes" / "mounted"
        self._clock = clock
        self._write_lock = threading.Lock()
        self._on_event = on_change
        self._listeners: set[Callable[[str], None]] = set()
        # Maps (volume name, new `used_at`) to the previous `used_at`.
        self._unsettled: dict[tuple[str, float], float] = {}
        self.removals = RemovalLog(state_dir)
        self.directory_mounts = DirectoryMountLog(state_dir)
        self.directory_writers = DirectoryWriterLog(state_dir)
        with contextlib.suppress(FileNotFoundError):
            self._root.chmod(_PRIVATE_MODE)  # older versions let other users enter this directory

    @contextlib.contextmanager
    def watched(self, listener: Callable[[str], None]) -> Iterator[None]:
        """Call `listener`, from any thread, with the name of each volume whose data identity may have changed.

        It is also called with the absolute path of each bind mount source that a replica is about to write to.
        """
        self._listeners.add(listener)
        try:
            yield
        finally:
            self._listeners.discard(listener)

    def announce_paths(self, paths: Iterable[str]) -> None:
        """Notify the listeners that a replica is about to write to these bind mount sources."""
        for path in paths:
            self._notify(path)

    def _notify(self, name: str) -> None:
        for listener in tuple(self._listeners):
            listener(name)

    def _on_change(self, action: str, name: str, driver: str) -> None:
        self._notify(name)
        self._on_event(action, name, driver)

    def identify(self, volume: Volume) -> VolumeCopy:
        """Return the identity of a volume's data. The volume must be local, not on a file server."""
        return self._inspect(volume)[0]

    def _inspect(self, volume: Volume) -> tuple[VolumeCopy, DataDirectory | None]:
        path = volume.options.get("device", "") if volume.options else self.data_dir(volume.name)
        inode, file_system_id, is_empty, directory = 0, 0, True, None
        try:
            with os.scandir(path) as entries:
                info, file_system_id = Path(path).stat(), os.statvfs(path).f_fsid
                inode, is_mounted = info.st_ino, info.st_dev != (self._root / volume.name).stat().st_dev
                stable_id = file_system_id if is_mounted and file_system_id != info.st_dev else 0
                directory = DataDirectory(inode, is_mounted, stable_id)
                is_empty = all(entry.name == "lost+found" for entry in entries)
        except (FileNotFoundError, NotADirectoryError):
            pass  # its disk is not mounted, or it is a block device
        except OSError as error:
            if is_shortage(error):
                raise
            _log.error("volume_unreadable", volume=volume.name, error=error.strerror)
        transfer_id = volume.labels.get(TRANSFER_LABEL, "")
        used_at = self._unsettled.get((volume.name, volume.used_at), volume.used_at)
        if directory is not None and volume.has_left(directory):
            used_at = 0.0
        copy = VolumeCopy(volume.created_at, used_at, volume.used_by, inode, is_empty, transfer_id, file_system_id)
        return msgspec.structs.replace(copy, written=volume.written), directory

    def require_copy(self, name: str, required: VolumeCopy) -> None:
        """Raise FAILED_PRECONDITION, with the reason DATA_MISSING, unless the volume has the `required` data."""
        volume = self.find(name)
        if volume is None or not self.identify(volume).continues(required):
            self._notify(name)
            message = f"this node no longer has the data of volume {name}: see `swarmpy alert issues`"
            raise SwarmError(Code.FAILED_PRECONDITION, message, reason=Reason.DATA_MISSING)

    def record_use(self, name: str, replica: str) -> None:
        """Record that a replica is about to write to a local volume, so that older copies are seen as outdated."""
        if (volume := self.find(name)) is None:
            return
        _, directory = self._inspect(volume)
        directories = tuple(dict.fromkeys(filter(None, (directory, *volume.directories))))[:_MAX_DIRECTORIES]
        used_at = max(self._clock.now(), math.nextafter(volume.used_at, math.inf))
        self._write_use(volume, used_at, replica, directories)
        self._notify(name)

    def advance_uses(self, volumes: Iterable[Volume]) -> None:
        """Record that replicas are still writing to these local volumes.

        `identify` reports the new `used_at` only after the next call of this method. The time that the managers know is
        thus never later than the time on disk, even if a power cut loses the disk's latest synced writes.
        """
        self._unsettled = {}
        for volume in volumes:
            # Keep the recorded directories: a running container still uses the directory that it started with, even if
            # something else has since been mounted at that path.
            directories = volume.directories or tuple(filter(None, [self._inspect(volume)[1]]))
            used_at = math.nextafter(volume.used_at, math.inf)
            self._unsettled[volume.name, used_at] = volume.used_at
            self._write_use(volume, used_at, volume.used_by, directories)

    def _write_use(self, seen: Volume, used_at: float, replica: str, directories: tuple[DataDirectory, ...]) -> None:
        with self._write_lock:
            volume = self.find(seen.name)
            if volume is None or volume.created_at != seen.created_at or volume.used_at > used_at:
                return
            try:
                self._write(msgspec.structs.replace(volume, used_at=used_at, used_by=replica, directories=directories))
            except SwarmError as error:  # the task must run even on a full disk
                _log.warning("volume_use_not_recorded", volume=seen.name, error=error.message)

    def replace_first_start(self, name: str, old: FirstStart | None, new: FirstStart | None) -> None:
        """Set the `first_start` field of a volume's record to `new`, but only if the field still equals `old`."""
        with self._write_lock:
            if (volume := self.find(name)) is not None and volume.first_start == old != new:
                self._write(msgspec.structs.replace(volume, first_start=new))

    def directory(self) -> Path:
        """Return the root directory of all volumes, creating it if needed."""
        self._root.mkdir(parents=True, exist_ok=True, mode=_PRIVATE_MODE)
        return self._root

    def data_dir(self, name: str) -> Path:
        """Return the data directory of a volume without options."""
        return self._root / name / _DATA_DIR

    def host_path(self, volume: Volume) -> Path:
        """Return the host directory that is mounted into containers."""
        return self.mounts_dir / volume.mount_name if volume.options else self.data_dir(volume.name)

    def ensure(
        self,
        name: str,
        *,
        labels: Mapping[str, str] | None = None,
        options: Mapping[str, str] | None = None,
        task_id: str = "",
        shared: bool = False,
    ) -> Volume:
        """Return the volume, creating it if needed. An existing volume keeps its labels and options.

        Raises:
            SwarmError: INVALID_ARGUMENT if the name is invalid; RESOURCE_EXHAUSTED if the disk cannot be written.
        """
        check_volume_name(name)
        wanted = Volume(name=name, labels=dict(labels or {}), task_id=task_id, options=dict(options or {}))
        with self._write_lock:
            return self._ensure(msgspec.structs.replace(wanted, shared=shared, named=not task_id))

    def _ensure(self, wanted: Volume) -> Volume:
        name = wanted.name
        found = self._read(name)
        try:
            self.directory()
            self.data_dir(name).parent.mkdir(exist_ok=True, mode=0o711)
            if not (found or wanted).options:
                self.data_dir(name).mkdir(exist_ok=True, mode=0o755)
        except OSError as error:
            message = f"cannot create volume {name} in {self._root}: {error.strerror}; free space or repair the disk"
            raise SwarmError(Code.RESOURCE_EXHAUSTED, message) from error
        if found is not None:
            return found
        now = self._clock.now()
        is_new_data = not wanted.options and TRANSFER_LABEL not in wanted.labels and self.is_empty(name)
        created = self._write(msgspec.structs.replace(wanted, created_at=now, data_since=now if is_new_data else 0.0))
        self._on_change("create", name, LOCAL)
        return created

    def is_empty(self, name: str) -> bool:
        """Return whether a volume without options holds nothing, and has nothing mounted on it."""
        data = self.data_dir(name)
        return not data.is_mount() and is_empty_directory(data)

    def set_options(self, name: str, options: Mapping[str, str]) -> Volume:
        """Replace a volume's options. If the volume had no options, it must be empty."""
        with self._write_lock:
            changed = self._write(self.get(name).with_options(options))
        self._on_change("update", name, LOCAL)
        return changed

    def amend(self, name: str, **fields: object) -> Volume:
        """Change fields of a volume's record. Raises NOT_FOUND."""
        with self._write_lock:
            return self._write(msgspec.structs.replace(self.get(name), **fields))

    def record_written(self, name: str, paths: tuple[str, ...]) -> None:
        """Record a file that a task has written in the volume of a sent directory, and have it reported."""
        self.amend(name, written=paths)
        self._notify(name)

    def share(self, name: str) -> None:
        """Make an anonymous volume outlive its task, unless it is gone already."""
        with self._write_lock:
            if (found := self._read(name)) is not None:
                self._write(msgspec.structs.replace(found, shared=True))

    def give_name(self, anonymous: str, name: str, labels: Mapping[str, str], replaced: str) -> None:
        """Turn an anonymous volume into a named one. A container that has it mounted is not affected.

        Args:
            replaced: if another volume is already called `name`, that volume is renamed to `replaced`.
        """
        # Update the record before the rename, so that the volume is no longer deleted with its task.
        with self._write_lock:
            self._write(msgspec.structs.replace(self.get(anonymous), task_id="", named=True, labels=dict(labels)))
        self.swap(name, anonymous, replaced)

    def begin_populate(self, name: str, *, again: bool = False) -> Path | None:
        """Return an empty staging directory for a volume's initial content, or None if it should not be populated.

        A volume that has content, or has something mounted on it, is left alone.

        Args:
            again: populate it if it is empty, even if it has been used before.
        """
        with self._write_lock:
            volume, data = self.get(name), self.data_dir(name)
            copy = data.with_name(_STAGING_DIR)
            remove_tree(copy, _log_removal_error)
            if data.with_name(_STAGED_DIR).is_dir():
                self._move_staged_content(volume)
                return None
            if volume.filled and not (again and self.is_empty(name)):
                return None
            if not self.is_empty(name):
                self._write(msgspec.structs.replace(volume, filled=True))
                return None
            copy.mkdir()
            copy_metadata(copy, data)
            return copy

    def finish_populate(self, name: str) -> None:
        """Sync the staged initial content to disk and move it into the volume.

        Raises:
            OSError: if the disk is full or failing.
        """
        data = self.data_dir(name)
        if not is_empty_directory(data.with_name(_STAGING_DIR)):
            sync_file_system(data.with_name(_STAGING_DIR))
        with self._write_lock:
            data.with_name(_STAGING_DIR).rename(data.with_name(_STAGED_DIR))
            self._move_staged_content(self.get(name))

    def _move_staged_content(self, volume: Volume) -> None:
        data = self.data_dir(volume.name)
        staged = data.with_name(_STAGED_DIR)
        for name in iter_names(staged):
            if not os.path.lexists(data / name):  # a container may have written it meanwhile
                (staged / name).rename(data / name)
        copy_metadata(data, staged)
        self._write(msgspec.structs.replace(volume, filled=True))
        remove_tree(staged)

    def list(self, pattern: str = "*") -> list[Volume]:
        """Return the volumes whose names match a glob pattern, sorted by name."""
        names = sorted(path.name for path in self._root.glob(pattern) if not path.name.startswith(_REMOVED_PREFIX))
        found = map(self._read, names)
        return [volume for volume in found if volume is not None]

    def find(self, name: str) -> Volume | None:
        """Return one volume, or None if there is none."""
        return self._read(name) if is_volume_name(name) else None

    def get(self, name: str) -> Volume:
        """Return the volume with this name.

        Raises:
            SwarmError: NOT_FOUND.
        """
        found = self.find(name)
        if found is None:
            raise not_found(f"there is no volume {name!r} on this node")
        return found

    def rename(self, name: str, new_name: str) -> None:
        """Rename a volume. Raises FAILED_PRECONDITION if the disk fails, or the new name is taken."""
        self._rename_all({name: new_name})

    def swap(self, name: str, staged: str, replaced: str) -> None:
        """Rename the volume `name`, if there is one, to `replaced`, and `staged` to `name`. Raises like `rename`."""
        self._rename_all({name: replaced, staged: name} if (self._root / name).exists() else {staged: name})

    def _rename_all(self, new_names: Mapping[str, str], removal_key: str = "") -> None:
        """Rename volumes in order, and undo the renames if one fails. Listeners are notified only after all succeed."""
        try:
            with self._write_lock, contextlib.ExitStack() as undo:
                for old, new in new_names.items():
                    undo.callback((self._root / old).rename(self._root / new).rename, self._root / old)
                sync_directory(self._root)
                undo.pop_all()
                if removal_key:
                    self.removals.add(removal_key)
                    self.removals.save()
        except OSError as error:
            raise precondition(f"cannot rename a volume in {self._root}: {error.strerror}") from error
        for old, new in new_names.items():
            self._on_change("destroy", old, LOCAL)
            self._on_change("create", new, LOCAL)

    def remove(self, name: str, *, gives_up_data: bool = True, reason: RemovalReason = OWNER_REMOVED) -> None:
        """Delete a volume and its data. Files that cannot be deleted are logged and left behind.

        This is slow for a large volume, but the name can be reused for a new volume immediately.

        Args:
            gives_up_data: the user has removed this volume by name, so its services may start with an empty volume.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION if `reason` no longer holds.
        """

        def unlist() -> Iterator[Path]:
            with self._write_lock:
                volume = self.get(name)
                volume_dir = self._rename_for_removal(name)
                if gives_up_data and not volume.is_anonymous:
                    self.removals.add(VolumeCopy(volume.created_at).removal_key(name))
            # Delete the record last, so that a removal interrupted on a full disk can be retried.
            yield from (volume_dir / _DATA_DIR, volume_dir)

        if not remove_user_files(reason, unlist()):
            raise precondition(f"volume {name} is kept, because it is no longer true that {reason.description}")
        with self._write_lock:
            self.removals.save()  # saved last, because a full disk has space only after the deletion
        self._on_change("destroy", name, LOCAL)

    def set_aside(self, name: str, *, gives_up_data: bool = True) -> str:
        """Remove a volume as `remove` does, but keep its data for a while. Return the name under which it is kept."""
        volume = self.get(name)
        until = kept_until(volume.data_since, self._clock.now())
        while (self._root / (kept := removed_name(name, until))).exists():
            until += 1
        key = VolumeCopy(volume.created_at).removal_key(name) if gives_up_data else ""
        self._rename_all({name: kept}, removal_key=key)
        return kept

    def _rename_for_removal(self, name: str) -> Path:
        """Rename a volume's directory to a temporary name and return its path. On a full disk it stays in place."""
        volume_dir = self._root / name
        with contextlib.suppress(OSError):
            return volume_dir.rename(tempfile.mkdtemp(prefix=_REMOVED_PREFIX, dir=self._root))
        return volume_dir

    def sweep(self) -> None:
        """Delete the leftovers of removals that a worker crash interrupted."""
        remove_user_files(OWNER_REMOVED, self._root.glob(f"{_REMOVED_PREFIX}*"))

    def _read(self, name: str) -> Volume | None:
        """Return a volume's record, or None if there is none. A corrupt record is replaced by a default one.

        The directory's name overrides the record's, so that renaming a volume is atomic and needs no free space.
        """
        path = self._root / name / _RECORD_FILE
        try:
            return msgspec.structs.replace(msgspec.json.decode(read_record(path), type=Volume), name=name)
        except FileNotFoundError:
            return None
        except (msgspec.DecodeError, OSError) as error:
            _log.error("volume_record_corrupt", path=str(path), error=str(error))
            return Volume(name=name, filled=True)

    def _write(self, volume: Volume) -> Volume:
        write_atomic(self._root / volume.name / _RECORD_FILE, msgspec.json.encode(volume))
        return volume


def _log_removal_error(path: Path, error: OSError) -> None:
    _log.warning("volume_file_removal_failed", path=str(path), error=error.strerror)


def copy_metadata(directory: Path, like: Path) -> None:
    """Copy the owner, mode, extended attributes and timestamps of `like` to `directory`."""
    info = like.stat()
    os.chown(directory, info.st_uid, info.st_gid)
    shutil.copystat(like, directory)
