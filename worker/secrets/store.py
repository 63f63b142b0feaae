"""Storage for secret and config data on this node, with one file per version shared by all tasks.

    payloads/data/<payload>/<uid>.<gid>.<mode>     one copy for each owner and mode in use
    payloads/tasks/<task>/<path in the task>       a hard link to that file, in the task's private directory
    payloads/used/<task>/<payload>                 a hard link for a template or a variable; the task gets a copy
    payloads/trees/<task>/<number>                 the task's copy of a read-only archive; its parts are in `used`

A file with a link count of 1 is unused. The file system thus does the reference counting, which survives worker
restarts.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.spec.service_spec import FileReference
from swarmpy.util.archive.file_tree import MAX_BYTES, MAX_ENTRIES, TreeEntry, content_bytes, unpack_tree
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.worker.secrets.trees import write_tree
from swarmpy.worker.volume.mount_syscalls import mount, split_options, unmount

_SCRATCH_NAME: Final = "new"
_MOUNT_OPTIONS: Final = ("nosuid", "nodev")
_NO_SWAP: Final = "noswap"  # from Linux 6.4 on
_log = structlog.get_logger()


class SecretAndConfigDataStore:
    """Stores secret and config data on a node.

    Calls block, but most are fast: the files are in memory and at most 1 MB each.
    """

    def __init__(self, root: Path, *, in_memory: bool) -> None:
        """
        Args:
            root: created on first use and removed when empty.
            in_memory: mount a tmpfs on `root`. If mounting is not permitted, the files are kept on disk.
        """
        self._root = root
        self._data, self._tasks, self._used = root / "data", root / "tasks", root / "used"
        self._trees = root / "trees"
        self._in_memory = in_memory
        self._writer = BackgroundWriter()

    async def create_mount_point(self) -> None:
        """Create the directory that a store in memory needs on the disk. Raise RESOURCE_EXHAUSTED if that fails."""
        if self._in_memory and not self._root.is_mount():
            with _translate_os_errors(self._root):
                await self._writer.run("create", lambda: self._root.mkdir(mode=0o711, exist_ok=True))

    def contains(self, payload: str) -> bool:
        return bool(_entries(self._data / payload))  # an empty directory is left from an interrupted delete

    def put(self, payload: str, data: bytes) -> None:
        """Store the data of a secret or config. Call `link` or `retain` next, or the next cleanup deletes it.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if there is no space.
        """
        with _translate_os_errors(self._root):
            self._write_temporary(payload, data).rename(self._data / payload)

    def directory(self, task_id: str) -> Path:
        """Return the directory that holds a task's files, laid out by their target paths."""
        return self._tasks / task_id

    def create_task_directory(self, task_id: str, owner: tuple[int, int] | None) -> None:
        """Create a task's private directory.

        Args:
            owner: uid and gid of a process task; None keeps the worker as the owner.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if there is no space.
        """
        with _translate_os_errors(self._root):
            self._open()
            self.directory(task_id).mkdir(mode=0o700, exist_ok=True)
            if owner is not None:
                os.chown(self.directory(task_id), *owner)

    def link(self, task_id: str, target: str, reference: FileReference) -> Path:
        """Hard-link stored secret or config data at `target` in a task's directory, and return the link's path.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if there is no space.
        """
        location = self.directory(task_id) / target.lstrip("/")
        with _translate_os_errors(self._root):
            location.parent.mkdir(parents=True, exist_ok=True)
            location.unlink(missing_ok=True)
            location.hardlink_to(self._copy_with_ownership(reference))
        return location

    def read(self, payload: str) -> bytes:
        """Return the stored data of a secret or config.

        Raises:
            SwarmError: FAILED_PRECONDITION if it is gone, as after a reboot.
        """
        if not self.contains(payload):
            raise precondition(
                f"the data of a secret or config is no longer in {self._root}, for example after a reboot: replace "
                "the task with `swarmpy service update --force SERVICE`"
            )
        return next((self._data / payload).iterdir()).read_bytes()

    def retain(self, task_id: str, payload: str) -> None:
        """Protect a stored secret or config from cleanup while a task uses it as a template, variable or archive.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if there is no space.
        """
        with _translate_os_errors(self._root):
            used = self._used / task_id
            used.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not (used / payload).exists():
                (used / payload).hardlink_to(next((self._data / payload).iterdir()))

    def write(self, task_id: str, target: str, reference: FileReference, data: bytes) -> Path:
        """Write `data` to an unshared file at `target` in a task's directory, and return its path.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if there is no space.
        """
        location = self.directory(task_id) / target.lstrip("/")
        with _translate_os_errors(self._root):
            location.parent.mkdir(parents=True, exist_ok=True)
            location.unlink(missing_ok=True)
            _write(location, data)
            _set_ownership(location, reference)
        return location

    def read_archives(self, task_id: str, archives: Mapping[str, Sequence[str]]) -> dict[str, list[TreeEntry]]:
        """Return the entries of a task's retained archives, by target. Slow: use a thread.

        Args:
            archives: for each archive's path in the task, the IDs of the stored payloads that hold the archive's parts.

        Raises:
            SwarmError: INVALID_ARGUMENT if an archive is invalid, or all together exceed a limit.
        """
        found, max_bytes, max_entries = {}, MAX_BYTES, MAX_ENTRIES
        with _translate_os_errors(self._root):
            for target, payloads in archives.items():
                parts = ((self._used / task_id / payload).read_bytes() for payload in payloads)
                entries = found[target] = list(unpack_tree(parts, max_bytes, max_entries))
                max_bytes, max_entries = max_bytes - content_bytes(entries), max_entries - len(entries)
        return found

    def write_trees(
        self,
        task_id: str,
        archives: Mapping[str, Sequence[TreeEntry]],
        owner: tuple[int, int],
        times: Mapping[str, int],
    ) -> dict[str, Path]:
        """Unpack a task's read-only archives, unless they are already unpacked. Slow: use a thread.

        Return each directory by its mount target.

        Args:
            owner: the uid and gid of the task's user.
            times: the modification time of each archive's files, in Unix seconds.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if there is no space.
        """
        trees, temporary = self._trees / task_id, self._trees / f".{task_id}"
        if not trees.exists():
            with _translate_os_errors(self._root):
                self._trees.mkdir(mode=0o700, exist_ok=True)
                shutil.rmtree(temporary, ignore_errors=True)
                temporary.mkdir()
                for number, (target, entries) in enumerate(archives.items()):
                    write_tree(entries, temporary / str(number), owner, modified_at=times[target])
                temporary.rename(trees)
        return {target: trees / str(number) for number, target in enumerate(archives)}

    def has_trees(self, task_id: str) -> bool:
        return (self._trees / task_id).exists()

    def delete_trees(self, task_id: str) -> None:
        """Delete a task's unpacked archives, including partly unpacked ones. Slow: use a thread."""
        for name in (task_id, f".{task_id}"):
            shutil.rmtree(self._trees / name, ignore_errors=True)

    def release(self, task_id: str) -> None:
        """Delete a task's files and any payloads that are now unused. Do nothing for an unknown task."""
        task = self.directory(task_id)
        if task.is_dir():
            self._delete_task_files(task_id)
            self._remove_unused()

    def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Delete the files of tasks for which `is_known` is false, and any unused payloads."""
        stale = [path.name for path in _entries(self._tasks) if not is_known(path.name)]
        for task_id in stale:
            self._delete_task_files(task_id)
        self._remove_unused()

    def _write_temporary(self, payload: str, data: bytes) -> Path:
        """Write a payload to a temporary directory, so that a partial file is never visible. Return the directory."""
        temporary = self._data / f".{payload}"
        shutil.rmtree(temporary, ignore_errors=True)
        temporary.mkdir(mode=0o700)
        _write(temporary / _SCRATCH_NAME, data)
        return temporary

    def _copy_with_ownership(self, reference: FileReference) -> Path:
        """Return a copy of a secret's or config's file with the owner and mode that the service spec requests."""
        payload = self._data / reference.payload
        wanted = payload / f"{reference.uid}.{reference.gid}.{reference.mode:o}"
        if not wanted.exists():
            scratch = payload / _SCRATCH_NAME
            if not scratch.exists():
                (self._write_temporary(reference.payload, self.read(reference.payload)) / _SCRATCH_NAME).rename(scratch)
            _set_ownership(scratch, reference)
            scratch.rename(wanted)
        return wanted

    def _delete_task_files(self, task_id: str) -> None:
        self.delete_trees(task_id)
        shutil.rmtree(self._used / task_id, ignore_errors=True)
        shutil.rmtree(self.directory(task_id))

    def _remove_unused(self) -> None:
        for payload in _entries(self._data):
            if all(file.stat().st_nlink == 1 for file in payload.iterdir()):
                shutil.rmtree(payload)
        if self._root.is_dir() and not _entries(self._data) and not _entries(self._tasks):
            self._close()

    def _open(self) -> None:
        if not self._root.is_dir():
            self._root.mkdir(mode=0o711)
        if self._in_memory and not self._root.is_mount() and not _entries(self._root):
            try:
                _mount_tmpfs(self._root)
            except PermissionError as error:  # for example, root in a restricted container
                _log.warning("secrets_stored_on_disk", place=str(self._root), reason=str(error))
                self._in_memory = False
        self._data.mkdir(mode=0o700, exist_ok=True)
        self._tasks.mkdir(mode=0o711, exist_ok=True)

    def _close(self) -> None:
        if self._root.is_mount() and (problem := unmount(str(self._root))):
            _log.warning("payload_tmpfs_unmount_failed", reason=problem)
        elif self._in_memory and not _entries(self._root):
            self._writer.write("remove", self._remove_mount_point)
        else:
            shutil.rmtree(self._root, ignore_errors=True)

    def _remove_mount_point(self) -> None:
        with contextlib.suppress(OSError):  # it is in use again, or the disk is read-only
            self._root.rmdir()


def _mount_tmpfs(location: Path) -> None:
    flags, _ = split_options(_MOUNT_OPTIONS)
    try:
        mount("tmpfs", str(location), "tmpfs", flags, f"mode=711,{_NO_SWAP}")
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        mount("tmpfs", str(location), "tmpfs", flags, "mode=711")


def _set_ownership(path: Path, reference: FileReference) -> None:
    """Give a secret's or config's file the owner and mode that the service spec requests."""
    permissions = reference.mode & 0o777
    if os.geteuid() == 0:
        os.chown(path, int(reference.uid), int(reference.gid))
        path.chmod(permissions)
    else:
        path.chmod(permissions | 0o400)  # tasks run as our own user, so the owner must be able to read


def _write(path: Path, data: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(data)


def _entries(directory: Path) -> list[Path]:
    return list(directory.iterdir()) if directory.is_dir() else []


@contextlib.contextmanager
def _translate_os_errors(location: Path) -> Iterator[None]:
    """Convert an `OSError` to `SwarmError` RESOURCE_EXHAUSTED."""
    try:
        yield
    except OSError as error:
        raise SwarmError(
            Code.RESOURCE_EXHAUSTED,
            f"cannot store secrets and configs in {location}: {(error.strerror or str(error)).lower()}; free "
            "some memory on this node",
        ) from error
