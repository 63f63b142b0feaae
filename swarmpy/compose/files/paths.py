"""Conversion of a Compose file's relative paths to absolute ones, so that they stay valid after merging."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from swarmpy.compose.files.tree import YamlNode
from swarmpy.parsing.mounts import WINDOWS_PATH

PathTransform = Callable[[str], str]

COMMAND_KEY: Final = "x-command"
COMMAND_DIRECTORY_KEY: Final = "x-command-directory"

_SECCOMP: Final = ("seccomp=", "seccomp:")
_NO_PROFILES: Final = ("unconfined", "builtin")
_REMOTE_CONTEXT: Final = re.compile(r"[a-z][a-z0-9+-]*://|service:|git@|github\.com/")


def is_remote_context(location: str) -> bool:
    """Return whether a build context is a URL, an image or a service, and not a directory."""
    return _REMOTE_CONTEXT.match(location) is not None


def with_absolute_paths(document: YamlNode, directory: Path, home: Path) -> YamlNode:
    """Return the document with its host paths made absolute.

    Args:
        directory: the base directory for relative paths.
        home: the expansion of `~`.
    """

    def absolute(path: str) -> str:
        if path.startswith("$") or WINDOWS_PATH.match(f"{path}:/"):  # an uninterpolated variable or a Windows path
            return path
        if path == "~" or path.startswith("~/"):
            return f"{home}{path[1:]}"
        return posixpath.normpath(directory / path)

    files = {"file": lambda node: _map_string(node, absolute)}
    kinds: Mapping[str, Mapping[str, Callable[[YamlNode], YamlNode]]] = {
        "services": {
            "build": lambda node: _absolute_build(node, absolute),
            "extends": lambda node: _map_keys(node, files),
            "env_file": lambda node: _map_items(node, lambda item: _map_string_or_key(item, "path", absolute)),
            "label_file": lambda node: _map_items(node, lambda item: _map_string(item, absolute)),
            "security_opt": lambda node: _map_items(
                node, lambda item: _map_string(item, lambda text: _absolute_profile(text, absolute))
            ),
            "volumes": lambda node: _map_items(node, lambda item: _absolute_volume(item, absolute)),
        },
        "secrets": {**files, COMMAND_DIRECTORY_KEY: files["file"]},
        "configs": files,
    }
    document = _map_keys(document, {"secrets": _with_command_directories})
    return _map_keys(document, {kind: partial(_map_members, keys) for kind, keys in kinds.items()})


def _with_command_directories(secrets: YamlNode) -> YamlNode:
    """Set `.` as the default working directory of each secret's command.

    The caller then makes that path absolute, so that a command in an included file runs in that file's base directory.
    """

    def with_directory(secret: YamlNode) -> YamlNode:
        if not isinstance(secret.value, dict) or COMMAND_KEY not in secret.value:
            return secret
        return replace(secret, value={COMMAND_DIRECTORY_KEY: YamlNode(".", secret.location), **secret.value})

    return _map_keys(secrets, dict.fromkeys(secrets.value if isinstance(secrets.value, dict) else (), with_directory))


def with_default_contexts(document: YamlNode, directory: Path) -> YamlNode:
    """Return an included document with `directory` as the context of the builds that name none."""

    def with_context(build: YamlNode) -> YamlNode:
        if not isinstance(build.value, dict):
            return build
        return replace(build, value={"context": YamlNode(str(directory), build.location), **build.value})

    return _map_keys(document, {"services": partial(_map_members, {"build": with_context})})


def _map_keys(node: YamlNode, transforms: Mapping[str, Callable[[YamlNode], YamlNode]]) -> YamlNode:
    """Apply a function to the value of each listed key of a mapping. Other node types are returned unchanged."""
    if not isinstance(node.value, dict):
        return node
    return replace(
        node, value={k: transforms[k](child) if k in transforms else child for k, child in node.value.items()}
    )


def _map_members(transforms: Mapping[str, Callable[[YamlNode], YamlNode]], node: YamlNode) -> YamlNode:
    if not isinstance(node.value, dict):
        return node
    return replace(node, value={name: _map_keys(child, transforms) for name, child in node.value.items()})


def _map_items(node: YamlNode, transform: Callable[[YamlNode], YamlNode]) -> YamlNode:
    """Apply `transform` to each item of a list, or to the node itself if it is not a list."""
    return (
        replace(node, value=[transform(item) for item in node.value])
        if isinstance(node.value, list)
        else transform(node)
    )


def _map_string(node: YamlNode, transform: PathTransform) -> YamlNode:
    return replace(node, value=transform(node.value)) if isinstance(node.value, str) and node.value else node


def _map_string_or_key(node: YamlNode, key: str, transform: PathTransform) -> YamlNode:
    return (
        _map_keys(node, {key: lambda item: _map_string(item, transform)})
        if isinstance(node.value, dict)
        else _map_string(node, transform)
    )


def _absolute_build(node: YamlNode, absolute: PathTransform) -> YamlNode:
    def location(text: str) -> str:
        return text if is_remote_context(text) else absolute(text)

    def in_pair(text: str) -> str:
        name, equals, value = text.partition("=")
        return f"{name}{equals}{value and location(value)}"

    def in_values(pairs: YamlNode) -> YamlNode:
        if isinstance(pairs.value, dict):
            return _map_keys(pairs, dict.fromkeys(pairs.value, lambda item: _map_string(item, location)))
        return _map_items(pairs, lambda item: _map_string(item, in_pair))

    return _map_keys(
        _map_string_or_key(node, "context", location), {"additional_contexts": in_values, "ssh": in_values}
    )


def _absolute_volume(node: YamlNode, absolute: PathTransform) -> YamlNode:
    if isinstance(node.value, dict):
        is_bind = "type" in node.value and node.value["type"].value == "bind"
        return _map_keys(node, {"source": lambda item: _map_bind_source(item, absolute)}) if is_bind else node
    return _map_bind_source(node, lambda text: _absolute_source(text, absolute))


def _map_bind_source(node: YamlNode, transform: PathTransform) -> YamlNode:
    """Apply `transform` to a bind mount's `SOURCE` or `SOURCE:TARGET` string.

    If this changes a relative source, keep the original source in the node's `relative_path`.
    """
    changed, source = _map_string(node, transform), str(node.value).partition(":")[0]
    return changed if changed == node or source.startswith(("/", "~")) else replace(changed, relative_path=source)


def _absolute_source(text: str, absolute: PathTransform) -> str:
    """Make a relative source absolute in a short volume spec such as `./here:/there:ro`. Other specs are unchanged."""
    source, colon, rest = text.partition(":")
    is_relative = source == "~" or source.startswith((".", "~/"))
    return f"{absolute(source)}:{rest}" if colon and is_relative else text


def _absolute_profile(text: str, absolute: PathTransform) -> str:
    name, path = text[:8], text[8:]
    return f"{name}{absolute(path)}" if name in _SECCOMP and path not in _NO_PROFILES else text
