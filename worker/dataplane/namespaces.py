"""Helpers to identify tasks' network namespaces and open sockets in them."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from swarmpy.worker.machine import namespace

T = TypeVar("T")


class PinnedNamespaces:
    """Access to the network namespaces that the worker has pinned (bind-mounted) to files."""

    def identity(self, path: Path) -> int | None:
        """Return the inode of the namespace pinned at `path`; None if none is."""
        if not namespace.is_pinned(path):
            return None
        try:
            return path.stat().st_ino
        except FileNotFoundError:
            return None

    def open_in(self, path: Path, make: Callable[[], T]) -> T:
        """Call `make` inside the namespace pinned at `path` and return its result.

        Raises:
            SwarmError: NOT_FOUND if no namespace is pinned there; PERMISSION_DENIED if this process is not root.
        """
        return namespace.open_in(path, make)
