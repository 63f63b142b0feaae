"""Where containers look for the engine that runs them: its socket and its directory, as Docker has them."""

from __future__ import annotations

import posixpath
from typing import Final

SOCKET: Final = "/var/run/docker.sock"
OWN_SOCKET: Final = "run/docker.sock"
"""Below the state directory, as all that `engine_part` returns."""

_DIRECTORY: Final = "/var/lib/docker"


def engine_part(source: str) -> str | None:
    """Return which part of its engine's state the source of a bind mount is; None of anything else."""
    path = posixpath.normpath(source)
    path = path.removeprefix("/") if path.startswith("//") else path  # normpath keeps exactly two leading slashes
    if path == SOCKET:
        return OWN_SOCKET
    return posixpath.relpath(path, _DIRECTORY) if f"{path}/".startswith(f"{_DIRECTORY}/") else None
