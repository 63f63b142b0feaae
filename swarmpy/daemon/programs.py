"""The lookup of the host's programs. swarmpyd and the worker must find the same files."""

# This module avoids importing pathlib, to save memory in a process that has no other use for it.

from __future__ import annotations

import os

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Mapping

_SBIN = ("/usr/local/sbin", "/usr/sbin", "/sbin")  # not always in root's PATH


def search_path(environ: Mapping[str, str]) -> str:
    """Return PATH, followed by the directories of system programs."""
    return os.pathsep.join(dict.fromkeys([*environ.get("PATH", os.defpath).split(os.pathsep), *_SBIN]))


def which(name: str, environ: Mapping[str, str]) -> str:
    """Return the path of an executable, or an empty string if it is not installed. `name` may be an absolute path."""
    directories = search_path(environ).split(os.pathsep)
    candidates = (name,) if os.path.isabs(name) else (f"{(path or '.').rstrip('/')}/{name}" for path in directories)
    return next((path for path in candidates if os.access(path, os.X_OK) and os.path.isfile(path)), "")
