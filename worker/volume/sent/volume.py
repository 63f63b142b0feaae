"""The volume of one sent directory on one node. All methods block, and raise OSError.

    _data/files/site/             the project's files, and what tasks have written among them; all tasks mount this
    _data/.swarmpy/N/manifest     the project's files as they were last merged
    _data/.swarmpy/N/staged/      the new files of a merge, and its journal
    _data/.swarmpy/versions/      earlier versions of a file that is mounted alone, while tasks still mount them
    replaced/TAG/                 the tasks' files that a merge has replaced, until they are in a rescued volume

The volume for a data directory such as `./data` has its files directly in `_data`.

A merge first stages the changed files, and then writes its journal. A failure before that leaves the directory as it
was. After that, it only renames files, and the next task that starts finishes a merge that was interrupted.

All state is inside `_data`, so that moves and backups carry it along. Users can replace `_data`, so none of it is
trusted, and none is kept in memory.
"""

from __future__ import annotations

import json
import re
import stat
import time
from collections.abc import Collection, Mapping
from contextlib import ExitStack
from functools import cached_property, partial
from hashlib import sha256
from pathlib import Path
from typing import Final, Self, TypeVar

import msgspec
import structlog

from swarmpy.model.storage.sent_directories import CURRENT_TREE
from swarmpy.worker.volume.sent.manifest import Access, Archive, Manifest
from swarmpy.worker.volume.sent.merge import EMPTY_FILE, ProjectFile, changed_paths, plan_merge
from swarmpy.worker.volume.sent.project_files import clear_process_files, find_change, grant_access, owner_of
from swarmpy.worker.volume.sent.tree import STATE_DIR, Tree
from swarmpy.worker.volume.user_files import RemovalReason

REPLACED_DIR: Final = "replaced"
_VERSIONS: Final = f"{STATE_DIR}/versions"
_SCRATCH: Final = f"{STATE_DIR}/scratch"
_SCRATCH_FILES: Final = RemovalReason("they are copies that no task mounts", lambda: True)
_MAX_RECORD_BYTES: Final = 32 * 1024 * 1024
_T = TypeVar("_T")
_log: Final = structlog.get_logger()


class _Journal(msgspec.Struct, frozen=True):
    """A merge whose files are all staged. `tag` names the directory for the files that it replaces."""

    merged: Manifest = Manifest()
    access: Access = Access(0, 0)
    tag: str = ""


class _TreeUser(msgspec.Struct, frozen=True):
    task_id: str


class SentVolume:
    """An open volume. The caller opens it for one operation at a time.

    Args:
        directory: the volume's directory, which has `_data`.
        is_flat: it is the volume for a data directory.
    """

    def __init__(self, directory: Path, *, is_flat: bool = False) -> None:
        self._directory, self._is_flat, self._opened = directory, is_flat, ExitStack()

    def __enter__(self) -> Self:
        self._data = self._opened.enter_context(Tree((self._directory / "_data").resolve()))
        numbers = (name for name in self._data.entries(STATE_DIR) if re.fullmatch("[1-9][0-9]{0,8}", name))
        trees = [f"{STATE_DIR}/{number}" for number in sorted(numbers, key=int)]
        self._forks = [tree for tree in trees if self._data.status(f"{tree}/{CURRENT_TREE}")]
        self._state = next((tree for tree in reversed(trees) if tree not in self._forks), "")
        if not self._state and self._forks and not self._data.status(CURRENT_TREE):  # interrupted between two renames
            self._state = self._forks.pop()
            self._data.rename(f"{self._state}/{CURRENT_TREE}", CURRENT_TREE)
        self._state = self._state or f"{STATE_DIR}/{int(trees[-1].partition('/')[2]) + 1 if trees else 1}"
        self._staged = f"{self._state}/staged"
        self._manifest = self._read(f"{self._state}/manifest", Manifest).recovered()
        return self

    def __exit__(self, *_: object) -> None:
        self._opened.close()

    @cached_property
    def _files(self) -> Tree:
        if self._is_flat:
            return self._opened.enter_context(Tree((self._directory / "_data").resolve(), has_top_alias=True))
        self._data.make_directory(CURRENT_TREE)
        return self._opened.enter_context(self._data.subtree(CURRENT_TREE))

    def attach(self, archive: Archive, *, is_shared: bool) -> None:
        """Make the directory ready for a task that is about to start.

        Args:
            is_shared: another task may be running on it.
        """
        for directory in (STATE_DIR, self._state):
            self._data.make_directory(directory)
        self._import_plain_files(archive.location)
        self._finish_merge()
        if self._manifest.files and self._files.status(archive.location) is None:  # a mount needs its source
            self._save(self._manifest.without(archive))
        if self._takes(archive):
            self._stage_merge(archive)
            self._finish_merge()
        if self._is_flat:  # its owners and modes are the tasks' business, as in any volume
            return
        if (prepared := self._manifest.prepared_for(archive)) != self._manifest:
            for path in prepared.paths_below(archive.location):
                grant_access(self._files, path, archive.access, is_shared=is_shared)
            self._save(prepared)
        if archive.access.directory_mode:
            clear_process_files(self._files, archive.location, self._manifest.files, is_shared=is_shared)

    def _takes(self, archive: Archive) -> bool:
        """Return whether to merge an archive. An outdated one only fills a new volume, or an unchanged file."""
        if self._manifest.has(archive):
            return False
        top = self._manifest.files.get(archive.location)
        if not archive.is_outdated or top is None:
            return True
        return stat.S_ISREG(top.mode) and self._files.content(archive.location) == top.content

    def _stage_merge(self, archive: Archive) -> None:
        merged = self._manifest.with_archive(archive)
        changed = changed_paths(self._manifest.files, merged.files) & archive.entries.keys()
        self._data.make_directory(self._staged)
        try:
            names = []
            for path in (path for path in changed if not stat.S_ISDIR(merged.files[path].mode)):
                file, owner = merged.files[path], owner_of(merged.files[path], archive.access)
                names.append(self._staged_path(path))
                self._data.create(names[-1], file.mode, archive.entries[path].data, owner, file.modified_at)
            self._data.flush(names)
            self._data.save(f"{self._staged}/journal", _encode(_Journal(merged, archive.access, _new_tag())))
        except OSError:
            self._data.remove_directory(self._staged, _SCRATCH_FILES)  # a full disk gets its space back
            raise

    def _finish_merge(self) -> None:
        """Move the staged files into place, if they are complete. Every step can be repeated."""
        journal = self._read(f"{self._staged}/journal", _Journal)
        if journal.tag.isalnum():
            old, new = self._manifest.files, journal.merged.files
            plan = plan_merge(old, new, self._files)
            alone = [path for path in plan.written if "/" not in path and _is_file(old, path) and _is_file(new, path)]
            self._set_aside(self._files, [path for path in plan.rescued if path not in alone], journal.tag)
            for path in plan.removed:
                self._files.remove(path)
            for path in plan.written:
                if stat.S_ISDIR(new[path].mode):
                    mode = journal.access.directory_mode or 0o755
                    self._files.replace_with_directory(path, mode, owner_of(new[path], journal.access))
                elif self._data.status(staged := self._staged_path(path)):
                    if path in alone:
                        self._switch_version(path, old[path], new[path])
                    is_safe = partial(self._has_only, path, {*old, *plan.rescued})
                    self._files.remove_directory(path, RemovalReason("they are set aside, or the project's", is_safe))
                    self._files.move_in(self._data, staged, path)
            self._save(journal.merged)
        self._data.remove_directory(self._staged, _SCRATCH_FILES)

    def _has_only(self, directory: str, paths: Collection[str]) -> bool:
        others = (path for path in self._files.files_below(directory) if path not in paths)
        return all(self._files.content(path, 0) == EMPTY_FILE for path in others)

    def _staged_path(self, path: str) -> str:
        return f"{self._staged}/{sha256(path.encode(errors='surrogateescape')).hexdigest()}"

    def _switch_version(self, path: str, old: ProjectFile, new: ProjectFile) -> None:
        """Keep a single file that is about to be replaced, and stage the new version's earlier file, if there is one.

        A task keeps the file that it has mounted, so each version has its own, and a task may still change the old one.
        """
        self._data.make_directory(_VERSIONS)
        if self._data.status(returning := f"{_VERSIONS}/{_version_name(new)}"):
            self._data.rename(returning, self._staged_path(path))
        if self._files.status(path):
            self._data.link(self._files, path, f"{_VERSIONS}/{_version_name(old)}")

    def _changed_versions(self) -> list[str]:
        found = ((name, self._data.content(f"{_VERSIONS}/{name}")) for name in self._data.entries(_VERSIONS))
        return [name for name, content in found if content and name.partition("-")[0] != content.digest.hex()]

    def sweep(self, location: str, mounted: Mapping[str, int]) -> None:
        """Remove the versions that no task uses any more, and set aside what tasks have written in them.

        Args:
            mounted: the inode that each running task mounts, by the task's id.
        """
        changed, tag = self._changed_versions(), _new_tag()
        for name, inode in self._data.entries(_VERSIONS).items():
            if inode not in mounted.values():
                if name in changed:
                    with self._replaced(tag) as replaced:
                        replaced.link(self._data, f"{_VERSIONS}/{name}", location)
                    tag = _new_tag()
                self._data.remove(f"{_VERSIONS}/{name}")
        for fork in self._forks:  # 0.9.0 kept a tree for each running version, and its backups have them too
            if mounted.keys().isdisjoint(user.task_id for user in self._read(f"{fork}/users", list[_TreeUser])):
                with self._data.subtree(f"{fork}/{CURRENT_TREE}") as tree:
                    self._set_aside(tree, list(tree.files_below("")), _new_tag())
                self._data.remove_directory(_SCRATCH, _SCRATCH_FILES)
                self._data.rename(fork, _SCRATCH)
                self._data.remove_directory(_SCRATCH, _SCRATCH_FILES)

    def is_mounted(self, location: str, inodes: Collection[int]) -> bool:
        return (status := self._files.status(location)) is not None and status.st_ino in inodes

    def find_written(self) -> str:
        """Return the path of a file that a task has written or deleted; empty if there is none."""
        if self._data.status(f"{self._staged}/journal") or not self._manifest.files:
            return ""
        top = min(self._manifest.files)
        return top if self._changed_versions() else find_change(self._files, top, self._manifest.files)

    def has_only_project_files(self) -> bool:
        """Return whether the volume's removal would lose nothing."""
        names = self._data.entries("").keys() - {STATE_DIR, CURRENT_TREE}
        names |= self._files.entries("").keys() - self._manifest.files.keys()
        is_busy = self._forks or self._data.status(self._staged) or any(self._directory.glob(f"{REPLACED_DIR}/*"))
        is_intact = all(self._files.content(path) == file.content for path, file in self._manifest.files.items())
        return is_intact and not (names or is_busy or self.find_written())

    def fill_covering_mounts(self, archive: Archive, sources: Mapping[str, Path], *, is_final: bool) -> None:
        """Give a new mount inside the directory the files that tasks have written at its path, which it would hide.

        Call it before `attach`. A mount is filled only once, so that no deleted file comes back.

        Args:
            sources: the host directory of each mount that covers a path of the tree, by that path.
            is_final: no task will write at those paths after this call.
        """
        known = self._read(f"{STATE_DIR}/covered", dict[str, bool])
        is_new = archive.name not in self._manifest.layers and archive.location in self._manifest.files
        pending = [path for path in sources if not known.get(path, not is_new)]
        for path in pending:
            written = [found for found in self._files.files_below(path) if found not in self._manifest.files]
            if written and sources[path].is_dir():
                with Tree(sources[path].resolve()) as mount, self._files.subtree(path) as covered:
                    for name in (found.removeprefix(f"{path}/") for found in written):
                        if covered.content(name, 0) != EMPTY_FILE and mount.status(name) is None:
                            mount.link(covered, name)
        if pending:
            self._data.save(f"{STATE_DIR}/covered", _encode(known | dict.fromkeys(pending, is_final)))

    def seed(self, archive: Archive, copy: Path) -> None:
        """Start a new volume with the files of a task's private copy, which has the files of `archive`."""
        if self._manifest.files or self._files.status(archive.location):
            return
        for directory in (STATE_DIR, self._state, self._staged):
            self._data.make_directory(directory)
        with Tree(copy.parent) as source, self._data.subtree(self._staged) as staged:
            staged.copy_directories(source, copy.name if copy.is_dir() else "")
            for path in source.files_below(copy.name) if copy.is_dir() else [copy.name]:
                staged.link(source, path)
            for parent in reversed(Path(archive.location).parents[:-1]):
                self._files.make_directory(str(parent), 0o755)
            self._files.move_in(staged, copy.name, archive.location)
        self._save(Manifest().with_archive(archive) if archive.entries else Manifest())

    def _replaced(self, tag: str) -> Tree:
        (directory := self._directory / REPLACED_DIR / tag).mkdir(parents=True, exist_ok=True, mode=0o700)
        return Tree(directory)

    def _set_aside(self, tree: Tree, paths: Collection[str], tag: str) -> None:
        if paths:
            with self._replaced(tag) as replaced:
                for path in (path for path in paths if not replaced.status(path)):
                    replaced.link(tree, path)

    def _import_plain_files(self, location: str) -> None:
        """Move the files that a user has imported at the top of the volume to where tasks see them."""
        names = self._data.entries("").keys() - {STATE_DIR, CURRENT_TREE, "lost+found"}
        top = location.partition("/")[0]
        if names and not self._is_flat and not self._files.status(top):
            if names != {location} or self._data.entries("")[location] is None:
                self._files.make_directory(top, 0o755)
            for name in names:
                self._files.move_in(self._data, name, f"{top}/{name}" if self._files.status(top) else top)

    def _save(self, manifest: Manifest) -> None:
        self._data.save(f"{self._state}/manifest", _encode(manifest))
        self._manifest = manifest

    def _read(self, path: str, kind: type[_T]) -> _T:
        """Return a record, or an empty one if it is missing or damaged. A merge then rescues more than it needs to."""
        if not (encoded := self._data.read(path, _MAX_RECORD_BYTES)):
            return kind()
        try:
            return msgspec.convert(json.loads(encoded), kind)
        except (ValueError, RecursionError, msgspec.ValidationError) as error:
            _log.warning("sent_directory_record_unreadable", path=path, error=str(error))
            return kind()


def _is_file(version: Mapping[str, ProjectFile], path: str) -> bool:
    return path in version and stat.S_ISREG(version[path].mode)


def _version_name(file: ProjectFile) -> str:
    return f"{file.digest.hex()}-{file.mode:o}"


def _new_tag() -> str:
    return f"{time.time_ns():x}"


def _encode(record: object) -> bytes:
    """Encode a record as JSON, whose escapes can hold the file names that are not UTF-8."""
    return json.dumps(msgspec.to_builtins(record)).encode()
