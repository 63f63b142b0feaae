"""The three-way merge of a sent directory: the project's old version, its new version, and what tasks wrote. Pure.

    the project   a task                     result
    -             changed or deleted a file  the task's change stays
    changed it    -                          the project's file
    changed it    changed it                 the project's file; the task's is rescued
    changed it    changed a database         the task's database stays

Removing a file is a change like any other. Paths are relative to the tree, and use `/`.
"""

from __future__ import annotations

import functools
import posixpath
import stat
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final, NamedTuple, Protocol

import msgspec

from swarmpy.model.storage.engines import JOURNAL_SUFFIXES, SERVER_MARKERS

SIDECAR_SUFFIXES: Final = (*JOURNAL_SUFFIXES, "-shm")
"""The suffixes of the files that belong to one database file, and that would damage any other."""


class Content(NamedTuple):
    """A file's type, as in `st_mode`, and the digest of its data or of its link's target."""

    kind: int
    digest: bytes = b""


DIRECTORY: Final = Content(stat.S_IFDIR)
EMPTY_FILE: Final = Content(stat.S_IFREG, sha256().digest())


class ProjectFile(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file, directory or symbolic link as the project has it."""

    mode: int
    digest: bytes = b""
    modified_at: int = 0

    @property
    def content(self) -> Content:
        return Content(stat.S_IFMT(self.mode), self.digest)


Version = Mapping[str, ProjectFile]


class CurrentFiles(Protocol):
    """The directory as tasks have left it."""

    def content(self, path: str) -> Content | None: ...
    def files_below(self, path: str) -> Iterable[str]: ...
    def is_database(self, path: str) -> bool: ...


@dataclass
class MergePlan:
    """The steps of a merge, in order: rescue, remove, write.

    Attributes:
        rescued: the tasks' files that the other steps destroy.
        removed: files, and directories that go only if they are empty by then; children come first.
        written: the project's entries; parents come first. Each replaces whatever is at its path.
    """

    rescued: list[str] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    written: list[str] = field(default_factory=list)


def changed_paths(old: Version, new: Version) -> set[str]:
    """Return the paths at which two versions of the project differ, apart from their modification times."""
    changed = old.keys() ^ new.keys()
    for path, file in new.items():
        if (before := old.get(path)) is not None and (before.mode, before.digest) != (file.mode, file.digest):
            changed.add(path)
    return changed


def plan_merge(old: Version, new: Version, current: CurrentFiles) -> MergePlan:
    """Return the steps that take a directory from the project's version `old` to `new`."""
    if not any(current.content(path) for path in new if "/" not in path):
        return MergePlan(written=sorted(new))
    changes = TaskChanges(old, current)
    rescued, removed, written = set[str](), set[str](), set[str]()
    for path in changed_paths(old, new):
        wanted, found = _content(new, path), changes.content(path)
        is_permission_change = wanted == _content(old, path) and changes.is_changed(path)
        if is_permission_change or (found == wanted and found in (None, DIRECTORY)):
            continue
        if wanted is None and DIRECTORY in (found, _content(old, path)):
            removed.update([path] if found == DIRECTORY == _content(old, path) else [])
            continue
        parents = [parent for parent in _parents(path) if changes.content(parent) != DIRECTORY] if wanted else []
        destroyed = [*parents, *(current.files_below(path) if found == DIRECTORY else [path])]
        if any(map(changes.is_in_changed_database, (path, *destroyed))):
            continue
        rescued.update(
            other
            for other in destroyed
            if changes.is_changed(other) and changes.content(other) not in (None, EMPTY_FILE, _content(new, other))
        )
        (written if wanted else removed).update((*parents, path))
        if found is not None and current.is_database(path):
            removed.update(side for side in _sidecars(path) if side not in new and changes.content(side))
    return MergePlan(sorted(rescued), sorted(removed - written, reverse=True), sorted(written))


class TaskChanges:
    """Compares the current files with the version of the project from which they came. It reads each file once."""

    def __init__(self, version: Version, current: CurrentFiles) -> None:
        self._version, self._current = version, current
        self.content = functools.cache(current.content)
        self._is_changed_server = functools.cache(self._find_server_changes)

    def is_changed(self, path: str) -> bool:
        return self.content(path) != _content(self._version, path)

    def is_in_changed_database(self, path: str) -> bool:
        """Return whether a path is a part of a database that a task has changed: its file, journal or directory."""
        database = _database_of(path)
        if self.content(database) not in (None, DIRECTORY) and self._current.is_database(database):
            journals = (database + suffix for suffix in JOURNAL_SUFFIXES)
            written = (journal for journal in journals if self.content(journal) not in (None, EMPTY_FILE))
            if any(map(self.is_changed, (database, *written))):
                return True
        return any(map(self._is_changed_server, _parents(path)))

    def _find_server_changes(self, directory: str) -> bool:
        is_server = any(self.content(f"{directory}/{marker}") for marker in SERVER_MARKERS)
        return is_server and any(map(self.is_changed, self._current.files_below(directory)))


def _sidecars(database: str) -> list[str]:
    return [database + suffix for suffix in SIDECAR_SUFFIXES]


def _database_of(path: str) -> str:
    """Return the database file to which a journal belongs; any other path is returned unchanged."""
    return next((path.removesuffix(suffix) for suffix in SIDECAR_SUFFIXES if path.endswith(suffix)), path)


def _content(version: Version, path: str) -> Content | None:
    return version[path].content if path in version else None


def _parents(path: str) -> Iterator[str]:
    while path := posixpath.dirname(path):
        yield path
