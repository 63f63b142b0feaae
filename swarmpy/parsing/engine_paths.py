"""Mapping of Docker's socket and data directory, as bind mount sources, to paths in the node's state directory."""

from __future__ import annotations

import posixpath
from typing import Final

DOCKER_SOCKET: Final = "/var/run/docker.sock"
NODE_DOCKER_SOCKET: Final = "run/docker.sock"
"""Path of the node's Docker API socket, relative to the state directory."""

_DOCKER_DATA_DIR: Final = "/var/lib/docker"


def map_engine_path(source: str) -> str | None:
    """Map `/var/run/docker.sock` or a path in `/var/lib/docker` to a path relative to the state
    directory, else None.
    """
    path = posixpath.normpath(source)
    path = path.removeprefix("/") if path.startswith("//") else path  # normpath keeps exactly two leading slashes
    if path == DOCKER_SOCKET:
        return NODE_DOCKER_SOCKET
    return posixpath.relpath(path, _DOCKER_DATA_DIR) if f"{path}/".startswith(f"{_DOCKER_DATA_DIR}/") else None


def is_literal_path(source: str) -> bool:
    """Return whether a mount's source is the same path on every node: no template, and none of Docker's own paths."""
    return "{{" not in source and map_engine_path(source) is None
