"""The record of the project's files in a sent directory's volume. Pure."""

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
from swarmpy.worker.volume.sent.merge import ProjectFile, changed_paths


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
        is_outdated: the directory is meant to have another version.
        read: returns the entries. It is slow, and is called only if the tree has another version.
    """

    name: str
    version: str
    service: str
    location: str
    modified_at: int
    access: Access
    read: Callable[[], Sequence[TreeEntry]]
    is_outdated: bool = False

    @cached_property
    def entries(self) -> dict[str, TreeEntry]:
        """The entries by their paths in the tree."""
        return {f"{self.location}/{os.fsdecode(entry.path)}".rstrip("/"): entry for entry in self.read()}


class Layer(msgspec.Struct, frozen=True):
    """An archive that has been merged. Its `version` is empty if it must be merged again."""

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
        replaced: only in records of 0.9.0, the files from before its latest merge.
        merged_in: likewise; empty if that merge was interrupted.
    """

    files: dict[str, ProjectFile] = {}
    layers: dict[str, Layer] = {}
    replaced: dict[str, ProjectFile | None] = {}
    merged_in: str = ""

    def has(self, archive: Archive) -> bool:
        return archive.name in self.layers and self.layers[archive.name].version == archive.version

    def paths_below(self, location: str) -> list[str]:
        return sorted(path for path in self.files if f"{path}/".startswith(f"{location}/"))

    def without(self, archive: Archive) -> Manifest:
        """Return the manifest as it would be if nothing had ever been merged at an archive's location."""
        gone = set(self.paths_below(archive.location))
        layers = {name: layer for name, layer in self.layers.items() if layer.location not in gone}
        return Manifest({path: file for path, file in self.files.items() if path not in gone}, layers)

    def prepared_for(self, archive: Archive) -> Manifest:
        """Return the manifest with the record that an archive's service and user have access to its files."""
        if (layer := self.layers.get(archive.name)) is None:
            return self
        services, prepared_for = layer.services | {archive.service}, layer.prepared_for | {archive.access}
        layer = replace(layer, services=services, prepared_for=prepared_for)
        return replace(self, layers=self.layers | {archive.name: layer})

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
        for path, entry in archive.entries.items():
            digest = b"" if stat.S_ISDIR(entry.mode) else sha256(entry.data).digest()
            before = self.files.get(path)
            is_same = before is not None and (before.mode, before.digest) == (entry.mode, digest)
            files[path] = before if before and is_same else ProjectFile(entry.mode, digest, archive.modified_at)
        _complete(files, archive.location, (path for layer in layers.values() for path in layer.paths))
        is_changed = bool(changed_paths(self.files, files))
        if is_changed:  # the new files belong to this archive's user
            layers = {name: replace(layer, prepared_for=frozenset()) for name, layer in layers.items()}
        layers[archive.name] = Layer(
            archive.version,
            archive.location,
            is_read_only,
            archive.modified_at,
            list(archive.entries),
            (known.services if known else frozenset()) | {archive.service},
            known.prepared_for & {archive.access} if known else frozenset(),
        )
        return Manifest(files, layers)

    def recovered(self) -> Manifest:
        """Return the manifest from before a merge that 0.9.0 has left incomplete, so that it is repeated."""
        if not self.replaced or self.merged_in:
            return self
        files = {path: file for path, file in (self.files | self.replaced).items() if file is not None}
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
