"""The record of the project's files in one tree of a sent directory's volume. Pure."""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256

import msgspec
from msgspec.structs import replace

from swarmpy.util.archive.file_tree import TreeEntry
from swarmpy.worker.volume.sent.merge import EMPTY_FILE, CurrentFiles, ProjectFile, changed_paths


class Access(msgspec.Struct, frozen=True, array_like=True):
    """A task's user, and the mode of the directories that it needs. That mode is 0 for a read-only mount."""

    uid: int
    gid: int
    directory_mode: int = 0


@dataclass(frozen=True)
class Archive:
    """The files that one mount of a task brings to a tree.

    Attributes:
        name: the same in all versions of the mount.
        location: the mount's path in the tree.
        read: returns the entries. It is slow, and is called only if the tree has another version.
    """

    name: str
    version: str
    service: str
    location: str
    modified_at: int
    access: Access
    read: Callable[[], Sequence[TreeEntry]]

    @cached_property
    def entries(self) -> dict[str, TreeEntry]:
        """The entries by their paths in the tree."""
        return {f"{self.location}/{os.fsdecode(entry.path)}".rstrip("/"): entry for entry in self.read()}


class Layer(msgspec.Struct, frozen=True):
    """An archive that a tree has. Its `version` is empty once another archive has changed some of its paths."""

    version: str
    location: str
    is_read_only: bool
    modified_at: int
    paths: list[str]
    services: frozenset[str]
    prepared_for: frozenset[Access]


class Manifest(msgspec.Struct, frozen=True):
    """The project's files in a tree: the union of the archives that the stack's services mount there.

    Attributes:
        replaced: what the latest merge has replaced, until its files are known to be on disk.
        merged_in: the id of the boot in which that merge finished; empty while it runs.
    """

    files: dict[str, ProjectFile] = {}
    layers: dict[str, Layer] = {}
    replaced: dict[str, ProjectFile | None] = {}
    merged_in: str = ""

    def has(self, archive: Archive) -> bool:
        return archive.name in self.layers and self.layers[archive.name].version == archive.version

    def is_ready_for(self, archive: Archive) -> bool:
        layer = self.layers.get(archive.name)
        is_prepared = layer is not None and archive.access in layer.prepared_for and archive.service in layer.services
        return is_prepared and self.has(archive) and self.layers[archive.name].modified_at == archive.modified_at

    def with_archive(self, archive: Archive) -> Manifest:
        """Return the manifest with this version of an archive in place of the earlier one."""
        is_read_only, known = not archive.access.directory_mode, self.layers.get(archive.name)
        layers, files = dict(self.layers), dict(self.files)
        for name, layer in self.layers.items():
            # An archive gets a new name when a mount is added inside it.
            is_renamed = (layer.location, layer.is_read_only) == (archive.location, is_read_only)
            if name == archive.name or (known is None and is_renamed and layer.services == {archive.service}):
                for path in layers.pop(name).paths:
                    files.pop(path, None)
        # A reader such as a web server sets the times, which are then the same on nodes that run no writer.
        served = {path for layer in layers.values() if layer.is_read_only and not is_read_only for path in layer.paths}
        for path, entry in archive.entries.items():
            digest = b"" if stat.S_ISDIR(entry.mode) else sha256(entry.data).digest()
            before = self.files.get(path) if path in served else None
            modified_at = before.modified_at if before is not None and before.digest == digest else archive.modified_at
            files[path] = ProjectFile(entry.mode, digest, modified_at)
        _complete(files, archive.location, (path for layer in layers.values() for path in layer.paths))
        changed = changed_paths(self.files, files)
        layers = {
            key: old if changed.isdisjoint(old.paths) else replace(old, version="") for key, old in layers.items()
        }
        layers[archive.name] = Layer(
            archive.version,
            archive.location,
            is_read_only,
            archive.modified_at,
            list(archive.entries),
            (known.services if known else frozenset()) | {archive.service},
            (known.prepared_for if known and not changed else frozenset()) | {archive.access},
        )
        return Manifest(files, layers, self.replaced | {path: self.files.get(path) for path in changed})

    def recovered(self, current: CurrentFiles) -> Manifest:
        """Return the manifest that fits a tree whose merge was interrupted, or may not have reached the disk."""
        files = dict(self.files)
        for path, before in self.replaced.items():
            found, wanted = current.content(path), files.get(path)
            if found == (wanted and wanted.content):
                continue
            if found is None:
                del files[path]
            elif found == EMPTY_FILE:
                files[path] = ProjectFile(stat.S_IFREG, found.digest)
            elif before is not None and (found == before.content or not self.merged_in):
                files[path] = before
            elif not self.merged_in:
                files.pop(path, None)
        owned = {path for layer in self.layers.values() for path in layer.paths}
        orphans = [path for path in self.replaced if path in files and path not in owned]
        layers = {name: replace(old, version="", paths=old.paths + orphans) for name, old in self.layers.items()}
        return Manifest(files, layers)


def _complete(files: dict[str, ProjectFile], location: str, other_paths: Iterable[str]) -> None:
    """Make `files` a tree again: add the directories above an archive, and drop other archives' detached files."""
    while location := posixpath.dirname(location):
        if location not in files or not stat.S_ISDIR(files[location].mode):
            files[location] = ProjectFile(stat.S_IFDIR | 0o755)
    for path in sorted(path for path in other_paths if "/" in path):
        parent = files.get(posixpath.dirname(path))
        if parent is None or not stat.S_ISDIR(parent.mode):
            files.pop(path, None)
