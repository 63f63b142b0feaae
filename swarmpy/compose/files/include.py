"""The `include` key, which imports the services and resources of other Compose files. No I/O."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from swarmpy.compose.files.tree import SourceLocation, YamlNode, describe_type
from swarmpy.errors import SwarmError, invalid

_SECTIONS: Final = ("services", "networks", "volumes", "configs", "secrets", "jobs")


@dataclass(frozen=True)
class IncludeEntry:
    """An `include` entry: the files to merge, their base directory and their env files.

    Without env files, variables come from `.env` in that directory.
    """

    location: SourceLocation
    files: tuple[Path, ...]
    directory: Path
    env_files: tuple[Path, ...] = ()


def without_include(document: YamlNode) -> YamlNode:
    """Return the document without its `include` key."""
    if not isinstance(document.value, dict):
        return document
    return replace(document, value={name: node for name, node in document.value.items() if name != "include"})


def parse_includes(document: YamlNode, directory: Path) -> Iterator[IncludeEntry]:
    """Yield the document's `include` entries.

    Args:
        directory: the base directory for relative paths.
    """
    node = document.value.get("include") if isinstance(document.value, dict) else None
    if node is None or node.value is None:
        return
    if not isinstance(node.value, list):
        raise invalid(f"{node.location}: include: must be a list, not {describe_type(node.value)}")
    for item in node.value:
        try:
            yield _parse_entry(item, directory)
        except SwarmError as error:
            raise invalid(f"{item.location}: include: {error.message}") from error


def _parse_entry(item: YamlNode, directory: Path) -> IncludeEntry:
    keys = item.mapping if isinstance(item.value, dict) else {"path": item}
    if unknown := sorted(keys.keys() - {"path", "project_directory", "env_file"}):
        raise invalid(f"{unknown[0]} is not a key of include: use path, project_directory or env_file")
    files = _paths(keys.get("path"), directory)
    if not files:
        raise invalid("a file path is required")
    own = _paths(keys.get("project_directory"), directory)
    return IncludeEntry(
        item.location, files, own[0] if own else files[0].parent, _paths(keys.get("env_file"), directory)
    )


def _paths(node: YamlNode | None, directory: Path) -> tuple[Path, ...]:
    if node is None or node.value is None:
        return ()
    items = node.value if isinstance(node.value, list) else [node]
    return tuple(Path(posixpath.normpath(directory / str(item.value))) for item in items)


def with_included(document: YamlNode, other: YamlNode) -> YamlNode:
    """Return the document with the services and resources of an included document added.

    Raises:
        SwarmError: INVALID_ARGUMENT if both define the same name differently.
    """
    keys = dict(document.mapping)
    for name in _SECTIONS:
        if name not in other.mapping:
            continue
        theirs, ours = other.mapping[name].mapping, keys[name].mapping if name in keys else {}
        for short in theirs.keys() & ours.keys():
            if theirs[short].to_python() != ours[short].to_python():
                raise invalid(
                    f"{ours[short].location}: {name}.{short} is also defined in the included file "
                    f"{theirs[short].location.file}: rename one, or override it in another file (-c)"
                )
        keys[name] = replace(keys.get(name, other.mapping[name]), value={**theirs, **ours})
    return replace(document, value=keys)
