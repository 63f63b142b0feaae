"""Conversion of a Compose file's relative paths to absolute ones, so that they stay valid after merging."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from swarmpy.notation.mounts import OF_WINDOWS
from swarmpy.stack.files.tree import Node

Change = Callable[[str], str]

_SECCOMP: Final = ("seccomp=", "seccomp:")
_NO_PROFILES: Final = ("unconfined", "builtin")


def with_absolute_paths(document: Node, directory: Path, home: Path) -> Node:
    """Return the document with its host paths made absolute.

    Args:
        directory: the base directory for relative paths.
        home: the expansion of `~`.
    """

    def absolute(path: str) -> str:
        if path.startswith("$") or OF_WINDOWS.match(f"{path}:/"):  # an uninterpolated variable or a Windows path
            return path
        if path == "~" or path.startswith("~/"):
            return f"{home}{path[1:]}"
        return posixpath.normpath(directory / path)

    files = {"file": lambda node: _text(node, absolute)}
    kinds: Mapping[str, Mapping[str, Callable[[Node], Node]]] = {
        "services": {
            "extends": lambda node: _below(node, files),
            "env_file": lambda node: _each(node, lambda one: _text_or_key(one, "path", absolute)),
            "label_file": lambda node: _each(node, lambda one: _text(one, absolute)),
            "security_opt": lambda node: _each(node, lambda one: _text(one, lambda text: _profile(text, absolute))),
            "volumes": lambda node: _each(node, lambda one: _volume(one, absolute)),
        },
        "secrets": files,
        "configs": files,
    }
    return _below(document, {kind: partial(_members, keys) for kind, keys in kinds.items()})


def _below(node: Node, changes: Mapping[str, Callable[[Node], Node]]) -> Node:
    """Apply a function to the value of each listed key of a mapping. Other node types are returned unchanged."""
    if not isinstance(node.value, dict):
        return node
    return replace(node, value={k: changes[k](child) if k in changes else child for k, child in node.value.items()})


def _members(changes: Mapping[str, Callable[[Node], Node]], node: Node) -> Node:
    if not isinstance(node.value, dict):
        return node
    return replace(node, value={name: _below(child, changes) for name, child in node.value.items()})


def _each(node: Node, change: Callable[[Node], Node]) -> Node:
    """Apply `change` to each item of a list, or to the node itself if it is not a list."""
    return replace(node, value=[change(item) for item in node.value]) if isinstance(node.value, list) else change(node)


def _text(node: Node, change: Change) -> Node:
    return replace(node, value=change(node.value)) if isinstance(node.value, str) and node.value else node


def _text_or_key(node: Node, key: str, change: Change) -> Node:
    return _below(node, {key: lambda one: _text(one, change)}) if isinstance(node.value, dict) else _text(node, change)


def _volume(node: Node, absolute: Change) -> Node:
    if isinstance(node.value, dict):
        is_bind = "type" in node.value and node.value["type"].value == "bind"
        return _text_or_key(node, "source", absolute) if is_bind else node
    return _text(node, lambda text: _source(text, absolute))


def _source(text: str, absolute: Change) -> str:
    """Make a relative source absolute in a short volume spec such as `./here:/there:ro`. Other specs are unchanged."""
    source, colon, rest = text.partition(":")
    is_relative = source == "~" or source.startswith((".", "~/"))
    return f"{absolute(source)}:{rest}" if colon and is_relative else text


def _profile(text: str, absolute: Change) -> str:
    name, path = text[:8], text[8:]
    return f"{name}{absolute(path)}" if name in _SECCOMP and path not in _NO_PROFILES else text
