"""Mapping of Docker's socket and data directory, as bind mount sources, to paths in the node's state directory."""

from __future__ import annotations

import posixpath
from typing import Final

SOCKET: Final = "/var/run/docker.sock"
OWN_SOCKET: Final = "run/docker.sock"
"""Path of the node's Docker API socket, relative to the state directory."""

_DIRECTORY: Final = "/var/lib/docker"


def engine_part(source: str) -> str | None:
    """Map `/var/run/docker.sock` or a path in `/var/lib/docker` to a path relative to the state
    directory, else None.
    """
    path = posixpath.normpath(source)
    path = path.removeprefix("/") if path.startswith("//") else path  # normpath keeps exactly two leading slashes
    if path == SOCKET:
        return OWN_SOCKET
    return posixpath.relpath(path, _DIRECTORY) if f"{path}/".startswith(f"{_DIRECTORY}/") else None
