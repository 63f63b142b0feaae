"""The volume of one sent directory on one node. All methods block, and raise OSError.

    _data/files/site/             the *current tree*: the project's files, and what tasks have written among them
    _data/.swarmpy/N/manifest     the project's files in tree N; `users` beside it has the tasks that mount the tree
    _data/.swarmpy/N/files/       tree N, unless it is the current one
    _data/.swarmpy/N/ancestor/    see `sync.py`
    replaced/TAG/                 the tasks' files that a merge has replaced, until they are in a rescued volume

A tree is a plain directory that all tasks of a version mount, so they see each other's writes. A new version is merged
into it in place (`merge.py`), unless that would change files under a running task. The tree is then *forked* with hard
links, and both are synchronized until one has no tasks left and is *retired*:

    event                     trees
    version 1 starts          1: index.html (v1)
    it saves an upload        1: index.html (v1), a.jpg
    a canary starts           1: index.html (v1), a.jpg           2: index.html (v2), a.jpg
    version 1 saves another   1: index.html (v1), a.jpg, b.jpg    2: index.html (v2), a.jpg, b.jpg
    version 1 stops                                               2: index.html (v2), a.jpg, b.jpg

Overlay mounts cannot do this, since two of them may not share an upper directory. All state is inside `_data`, so that
moves and backups carry it along. Users can replace `_data`, so none of it is trusted.
"""

from __future__ import annotations

import errno
import json
import os
import stat
import time
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import BinaryIO, Final, TypeVar

import msgspec
import structlog
from msgspec.structs import replace

from swarmpy.model.storage.sent_directories import CURRENT_TREE
from swarmpy.model.storage.unsaved_files import with_path
from swarmpy.model.storage.written_files import FileKind, StartPeriod, classify
from swarmpy.worker.volume.sent.manifest import Archive, Manifest
from swarmpy.worker.volume.sent.merge import (
    changed_paths,
    plan_merge,
    sidecars,
)
from swarmpy.worker.volume.sent.project_files import grant_access, set_time, write_file
from swarmpy.worker.volume.sent.sync import hold_write_ahead_log, link_plain_files, plan_retirement, synchronize
from swarmpy.worker.volume.sent.tree import Tree
from swarmpy.worker.volume.sent.written import WrittenFiles, clear_process_files, is_unchanged, search

REPLACED_DIR: Final = "replaced"
_STATE: Final = ".swarmpy"
_SCRATCH: Final = f"{_STATE}/scratch"
_MAX_RECORD_BYTES: Final = 32 * 1024 * 1024
_MAX_TREES: Final = 64
_MAX_HELD_LOGS: Final = 256
_T = TypeVar("_T")
_log: Final = structlog.get_logger()


class User(msgspec.Struct, frozen=True):
    """A task's mount of a tree."""

    task_id: str
    service: str
    archive: str
    location: str
    is_writer: bool


class SentVolume:
    """The trees of one volume. The caller runs one method at a time.

    Args:
        directory: the volume's directory, which has `_data`.
        start_period: returns the start of a task; None if the node no longer has the task.

    The argument `live` of the methods has the ids of the tasks that may be running.
    """

    def __init__(self, directory: Path, boot_id: str, start_period: Callable[[str], StartPeriod | None]) -> None:
        self._directory, self._boot_id, self._start_period = directory, boot_id, start_period
        self._manifests: dict[int, Manifest] = {}
        self._users: dict[int, list[User]] = {}
        self._current = self._data_inode = 0
        self._held_logs: dict[str, BinaryIO] = {}
        self._set_aside_last: set[tuple[str, int, int]] = set()
        self.written = WrittenFiles()

    @property
    def task_ids(self) -> set[str]:
        return {user.task_id for users in self._users.values() for user in users}

    @property
    def is_forked(self) -> bool:
        return len(self._manifests) > 1

    def close(self) -> None:
        while self._held_logs:
            self._held_logs.popitem()[1].close()

    def load(self) -> None:
        """Read the volume's state, and finish what was interrupted. A transfer may have replaced the whole volume."""
        self._data_inode = 0
        with self._data() as data:
            data.make_directory(_STATE)
            data.remove(_SCRATCH, recursive=True)
            names = (name for name, inode in data.entries(_STATE).items() if inode is None and len(name) < 10)
            numbers = sorted(int(name) for name in names if name.isascii() and name.isdecimal() and name[0] != "0")
            numbers = numbers[-_MAX_TREES:]
            self._manifests = {n: _decode(data, f"{_STATE}/{n}/manifest", Manifest) for n in numbers}
            self._users = {n: _decode(data, f"{_STATE}/{n}/users", list[User]) for n in numbers}
            self.written = _decode(data, f"{_STATE}/written", WrittenFiles)
            self._current = next((n for n in reversed(numbers) if not data.status(f"{_STATE}/{n}/files")), 0)
            self._ensure_current(data)
        for number, manifest in self._manifests.items():
            if manifest.replaced and manifest.merged_in != self._boot_id:
                with self._tree(number) as tree:
                    self._save_manifest(number, manifest.recovered(tree))

    def _ensure_current(self, data: Tree) -> None:
        if not self._current and self._manifests and not data.status(CURRENT_TREE):
            self._current = max(self._manifests)
            data.rename(f"{_STATE}/{self._current}/files", CURRENT_TREE)
        elif not self._current:
            self._current = max(self._manifests, default=0) + 1
            data.make_directory(f"{_STATE}/{self._current}")
            self._manifests[self._current], self._users[self._current] = Manifest(), []
        data.make_directory(CURRENT_TREE)

    def attach(self, task_id: str, archive: Archive, live: Collection[str]) -> str:
        """Give a task a tree with its version of an archive. Return the path to mount, relative to `_data`."""
        self._import_plain_files(archive.location)
        having = [number for number, manifest in self._manifests.items() if manifest.has(archive)]
        match = max(having, key=lambda n: (self._is_used(n, [task_id]), n == self._current, n), default=0)
        if self.is_forked:
            self.retire_unused(live, keep=match)
        number = match or self._current
        if not self._manifests[number].is_ready_for(archive):
            merged = self._manifests[number].with_archive(archive)
            if self._would_disturb(number, merged, archive, live):
                number = self._fork()
            self._merge(number, merged, archive, live)
        user = User(task_id, archive.service, archive.name, archive.location, bool(archive.access.directory_mode))
        others = [other for other in self._users[number] if other != user]
        if user.is_writer:
            running = {other.service for other in others if other.task_id in live}
            with self._tree(number) as tree:
                project, is_shared = self._manifests[number].files, bool(running - {user.service})
                clear_process_files(tree, user.location, project, keeps_live_sockets=is_shared, is_in_use=bool(running))
        self._save_users(number, [*others, user])
        return f"{self._path(number)}/{archive.location}"

    def adopt(self, task_id: str, archive: Archive, move: Callable[[Tree, str], None]) -> str:
        """Make a tree of a task's private copy, which `move` puts at a path. Return that path, relative to `_data`.

        COMPAT(0.10.0): tasks that started before the upgrade was finalized have such a copy.
        """
        number = max(self._manifests) + 1
        user = User(task_id, archive.service, archive.name, archive.location, is_writer=True)
        with self._data() as data:
            for path in ("", "/files", "/ancestor"):
                data.make_directory(f"{_SCRATCH}{path}")
            data.rename(_SCRATCH, f"{_STATE}/{number}")
            self._save_manifest(number, replace(Manifest().with_archive(archive), replaced={}))
            self._save_users(number, [user])
            with self._tree(number) as tree:
                for parent in reversed(Path(archive.location).parents[:-1]):
                    tree.make_directory(str(parent), 0o755)
                move(tree, archive.location)
        if not self._manifests[empty := self._current].layers:
            self._promote(number)
            self._retire(empty, ())
        return f"{self._path(number)}/{archive.location}"

    def detach(self, task_id: str, live: Collection[str], *, will_return: bool) -> None:
        """Record that a task has stopped. If `will_return`, as after a crash, its version's tree stays for now."""
        self.refresh()
        for number, users in self._users.items():
            if self._is_used(number, [task_id]):
                self._save_users(number, [user for user in users if user.task_id != task_id])
        if not will_return and any(self._is_used(number, live) for number in self._users):
            self.retire_unused(live)

    def refresh(self) -> None:
        """Search the trees for data, and pass on each tree's changes to the others."""
        found, starts = WrittenFiles(), {number: self._starts([number]) for number in self._manifests}
        all_starts = [start for own in starts.values() for start in own]
        for number, manifest in self._manifests.items():
            with self._tree(number) as tree:
                own = search(tree, manifest.files, starts[number], all_starts, self.written)
            for path in own.data:
                found.data = tuple(with_path(found.data, path))
            found.databases = sorted({*found.databases, *own.databases})
            found.settled |= own.settled
        found.data = tuple(sorted(found.data))
        if found != self.written:
            self.written = found
            with self._data() as data:
                data.save(f"{_STATE}/written", _encode(found))
        self._synchronize_all()

    def synchronize(self) -> None:
        """Pass on each tree's changes. During a start, search first, while it is clear which tree has a new file."""
        if not self.written.data and any(start.ended_ns is None for start in self._starts(self._manifests)):
            self.refresh()
        else:
            self._synchronize_all()

    def _starts(self, numbers: Iterable[int]) -> list[StartPeriod]:
        writers = (user.task_id for number in numbers for user in self._users[number] if user.is_writer)
        return list(filter(None, map(self._start_period, writers)))

    def _synchronize_all(self) -> None:
        others = [number for number in self._manifests if number != self._current]
        if others:
            self._hold_logs()
        for number in (*others, *others[:-1]):  # changes travel through the current tree
            private = changed_paths(self._manifests[self._current].files, self._manifests[number].files)
            self._synchronize(f"{_STATE}/{number}", private)

    def unflushed(self) -> list[Manifest]:
        """Return the manifests whose latest merge may not be on disk. A start does not wait for the disk."""
        return [manifest for manifest in self._manifests.values() if manifest.replaced]

    def mark_flushed(self, flushed: Collection[Manifest]) -> None:
        """Record that the file system was synced after `unflushed` returned these manifests."""
        for number, manifest in self._manifests.items():
            if any(manifest is other for other in flushed):
                self._save_manifest(number, replace(manifest, replaced={}, merged_in=""))

    def has_only_project_files(self) -> bool:
        """Load the volume, and return whether its removal would lose nothing."""
        self.load()
        with self._data() as data, self._tree(self._current) as tree:
            has_more = data.entries("").keys() - {_STATE, CURRENT_TREE} or any(
                self._directory.glob(f"{REPLACED_DIR}/*")
            )
            return not has_more and not self.is_forked and is_unchanged(tree, self._manifests[self._current].files)

    def retire_unused(self, live: Collection[str], keep: int = 0) -> None:
        """Merge the trees that have no running task into the current one, or into another that is in use."""
        used = [number for number in self._manifests if number == keep or self._is_used(number, live)]
        if len(used) == len(self._manifests) or not self.is_forked:
            return
        self.refresh()
        if used and self._current not in used:
            self._promote(max(used))
        for number in [number for number in self._manifests if number != self._current and number not in used]:
            self._retire(number, live)

    def _is_used(self, number: int, task_ids: Collection[str]) -> bool:
        return any(user.task_id in task_ids for user in self._users[number])

    def _would_disturb(self, number: int, merged: Manifest, archive: Archive, live: Collection[str]) -> bool:
        """Return whether a merge in place would change the project's files under a running task."""
        manifest = self._manifests[number]
        names = {user.archive for user in self._users[number] if user.task_id in live} & manifest.layers.keys()
        if not names or not (changed := changed_paths(manifest.files, merged.files)):
            return False
        return archive.name in names or any(not changed.isdisjoint(manifest.layers[name].paths) for name in names)

    def _fork(self) -> int:
        """Make a copy of the current tree the new current tree, and return its number."""
        number = max(self._manifests) + 1
        self.refresh()
        self._hold_logs()
        with self._data() as data:
            for path in ("", "/files", "/ancestor"):
                data.make_directory(f"{_SCRATCH}{path}")
            with (
                data.subtree(CURRENT_TREE) as current,
                data.subtree(f"{_SCRATCH}/files") as copy,
                data.subtree(f"{_SCRATCH}/ancestor") as ancestor,
            ):
                link_plain_files(current, copy, ancestor)
                synchronize(current, copy, ancestor, (), self._hold_log)
            data.save(f"{_SCRATCH}/manifest", _encode(self._manifests[self._current]), is_durable=True)
            data.rename(_SCRATCH, f"{_STATE}/{number}")
        self._manifests[number], self._users[number] = self._manifests[self._current], []
        self._promote(number)
        return number

    def _promote(self, number: int) -> None:
        """Make a tree the current one. Containers keep their mounts, which follow a directory that is renamed."""
        old, new = f"{_STATE}/{self._current}", f"{_STATE}/{number}"
        with self._data() as data:
            data.remove(f"{old}/ancestor", recursive=True)
            data.make_directory(f"{new}/ancestor")
            data.rename(f"{new}/ancestor", f"{old}/ancestor")
            data.rename(CURRENT_TREE, f"{old}/files")
            data.rename(f"{new}/files", CURRENT_TREE)
        self._current = number

    def _merge(self, number: int, merged: Manifest, archive: Archive, live: Collection[str]) -> None:
        old, access = self._manifests[number], archive.access
        with self._tree(number) as tree:
            plan = plan_merge(old.files, merged.files, tree)
            self._set_aside(tree, plan.rescued)
            self._save_manifest(number, merged)
            for path in plan.removed:
                tree.remove(path)
            for path in plan.written:
                write_file(tree, path, merged.files[path], archive)
            is_shared = any(user.task_id in live for users in self._users.values() for user in users)
            is_new_user = archive.name not in old.layers or access not in old.layers[archive.name].prepared_for
            written = set(plan.written)
            for path in (path for path in archive.entries if path not in written):  # in order, for `Tree`'s cache
                set_time(tree, path, old.files.get(path), merged.files[path])
                if is_new_user:
                    grant_access(tree, path, access, is_shared=is_shared)
        self._save_manifest(number, replace(merged, merged_in=self._boot_id))

    def _retire(self, number: int, live: Collection[str]) -> None:
        """Delete a tree, after its tasks' changes have reached the current tree or have been set aside."""
        project, kept_project = self._manifests[number].files, self._manifests[self._current].files
        for _ in range(2):  # a file that has replaced a directory takes two passes
            self._synchronize(f"{_STATE}/{number}", changed_paths(project, kept_project))
        mounted = {user.location for user in self._users[self._current] if user.task_id in live}
        with self._tree(number) as tree, self._tree(self._current) as kept:
            moved, lost = plan_retirement(tree, project, kept, kept_project, mounted)
            self._set_aside(tree, lost)
            # A running task may still have the project's database open, and write to it.
            self._set_aside(kept, [path for path in moved if mounted and kept.status(path) and kept.is_database(path)])
            for path in moved:
                for sidecar in sidecars(path) if tree.is_database(path) else ():
                    kept.remove(sidecar)
                kept.link(tree, path)
            for path, file in kept_project.items():
                set_time(kept, path, project.get(path), file)
        with self._data() as data:
            data.rename(f"{_STATE}/{number}", _SCRATCH)
            del self._manifests[number], self._users[number]
            data.remove(_SCRATCH, recursive=True)
        if not self.is_forked:
            self.close()

    def _set_aside(self, tree: Tree, paths: Iterable[str]) -> None:
        """Link files into a new directory below `replaced/`, apart from logs, caches and those of the last call."""
        statuses = ((path, tree.status(path)) for path in paths)
        found = {(path, at.st_ino, at.st_mtime_ns) for path, at in statuses if at and _is_worth_rescuing(path, at)}
        if new := sorted(found - self._set_aside_last):
            (directory := self._directory / REPLACED_DIR / f"{time.time_ns():x}").mkdir(parents=True, mode=0o700)
            with Tree(directory) as replaced:
                for path, _, _ in new:
                    replaced.link_or_copy(tree, path)
            self._set_aside_last = found

    def _synchronize(self, directory: str, private: Collection[str]) -> None:
        with self._data() as data:
            data.make_directory(f"{directory}/ancestor")
            with (
                data.subtree(CURRENT_TREE) as current,
                data.subtree(f"{directory}/files") as other,
                data.subtree(f"{directory}/ancestor") as ancestor,
            ):
                synchronize(current, other, ancestor, private, self._hold_log)

    def _hold_logs(self) -> None:
        for number in self._manifests:
            with self._tree(number) as tree:
                for path in self.written.databases:
                    self._hold_log(tree, path)

    def _hold_log(self, tree: Tree, path: str) -> bool:
        is_new = path not in self._held_logs and len(self._held_logs) < _MAX_HELD_LOGS
        if file := hold_write_ahead_log(tree, path) if is_new else None:
            self._held_logs[path] = file
        return file is not None

    def _import_plain_files(self, location: str) -> None:
        """Move the files that a user has imported at the top of the volume to where tasks see them."""
        with self._data() as data:
            names = data.entries("").keys() - {_STATE, CURRENT_TREE, "lost+found"}
            top = f"{CURRENT_TREE}/{location.partition('/')[0]}"
            if names and not data.status(top):
                if names != {location} or data.entries("")[location] is None:
                    data.make_directory(top, 0o755)
                for name in names:
                    data.rename(name, f"{top}/{name}" if data.status(top) else top)

    def _path(self, number: int) -> str:
        return CURRENT_TREE if number == self._current else f"{_STATE}/{number}/files"

    def _data(self) -> Tree:
        """Open `_data`, unless a transfer has replaced it since `load`: the loaded state is not that copy's."""
        data = Tree((self._directory / "_data").resolve())
        self._data_inode = self._data_inode or data.inode
        if data.inode != self._data_inode:
            with data:
                raise OSError(errno.ESTALE, "the volume has been replaced")
        return data

    def _tree(self, number: int) -> Tree:
        with self._data() as data:
            return data.subtree(self._path(number))

    def _save_manifest(self, number: int, manifest: Manifest) -> None:
        with self._data() as data:
            data.save(f"{_STATE}/{number}/manifest", _encode(manifest), is_durable=True)
        self._manifests[number] = manifest

    def _save_users(self, number: int, users: list[User]) -> None:
        self._users[number] = [user for user in users if self._start_period(user.task_id) is not None]
        with self._data() as data:
            data.save(f"{_STATE}/{number}/users", _encode(self._users[number]))


def _is_worth_rescuing(path: str, status: os.stat_result) -> bool:
    kind = classify(f"/project/{path}", status.st_mode, status.st_size)
    is_file = stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)
    return is_file and kind in (FileKind.DATABASE, FileKind.OTHER)


def _encode(record: object) -> bytes:
    """Encode a record as JSON, whose escapes can hold the file names that are not UTF-8."""
    try:
        return msgspec.json.encode(record)
    except UnicodeEncodeError:
        return json.dumps(msgspec.to_builtins(record)).encode()


def _decode(data: Tree, path: str, kind: type[_T]) -> _T:
    """Return a record, or an empty one if it is missing or damaged. A merge then rescues more than it needs to."""
    if not (encoded := data.read(path, _MAX_RECORD_BYTES)):
        return kind()
    try:
        return msgspec.convert(json.loads(encoded), kind)
    except (ValueError, RecursionError, msgspec.ValidationError) as error:
        _log.warning("sent_directory_record_unreadable", path=path, error=str(error))
        return kind()
