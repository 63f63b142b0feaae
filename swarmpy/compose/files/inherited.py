"""Finds a variable that reaches a service's environment without appearing as `$NAME` in the Compose files."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from swarmpy.compose.files.interpolate import referenced_variables
from swarmpy.compose.files.tree import YamlNode
from swarmpy.errors import SwarmError
from swarmpy.parsing.pairs import read_text


def is_inherited(variable: str, document: YamlNode, directory: Path) -> bool:
    """Return whether a service lists a variable without a value, or has an `env_file` that refers to it.

    The document has not been validated yet, so anything malformed is skipped.
    """
    paths: set[str] = set()
    for service in _children(_child(document, "services")):
        environment, files = _child(service, "environment"), _child(service, "env_file")
        entry = _child(environment, variable)
        if (entry is not None and entry.value is None) or variable in _texts(environment):
            return True
        paths.update(_texts(files), *(_texts(_child(item, "path")) for item in _children(files)))
    return any(variable in _references(directory, path) for path in paths)


def _references(directory: Path, name: str) -> list[str]:
    try:
        path = directory / Path(name).expanduser()
        return referenced_variables(read_text(path)) if path.is_file() else []  # a pipe cannot be read twice
    except (OSError, RuntimeError, ValueError, SwarmError):  # the conversion reports an unreadable file
        return []


def _child(node: YamlNode | None, key: str) -> YamlNode | None:
    return node.value.get(key) if node is not None and isinstance(node.value, dict) else None


def _children(node: YamlNode | None) -> list[YamlNode]:
    value = None if node is None else node.value
    return list(value.values()) if isinstance(value, dict) else value if isinstance(value, list) else []


def _texts(node: YamlNode | None) -> Iterator[str]:
    """Yield a string, or the strings of a list."""
    if node is not None:
        items = node.value if isinstance(node.value, list) else [node]
        yield from (item.value for item in items if isinstance(item.value, str))
