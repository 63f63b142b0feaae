"""The result of looking for the sources of bind mounts on the nodes."""

from collections.abc import Set
from typing import Final

from swarmpy.model.base import Model

MAX_PATHS: Final = 1000
"""The maximum number of paths in one request."""


class FoundPaths(Model, frozen=True):
    """One node's part of `PathLocations`."""

    found: frozenset[str] = frozenset()
    local: frozenset[str] = frozenset()
    empty: frozenset[str] = frozenset()
    large: frozenset[str] = frozenset()


class PathLocations(Model, frozen=True):
    """Which nodes have the requested paths. Nodes that are down, or too old to support the check, are omitted.

    Attributes:
        found: the paths that exist, by the id of each node that has responded.
        failed: the error of each node that should have responded, by its id.
        forbidden: the paths that the caller may not bind-mount, which no node was asked about.
        local: the paths that are directories or files for data on the node's own disks, by node id.
        empty: the paths that are directories without files, by node id. Releases before 0.8.0 report neither this nor
            `local`.
        large: the measured directories that exceed `MAX_UNNAMED_BYTES`, by node id.
    """

    found: dict[str, frozenset[str]] = {}
    failed: dict[str, str] = {}
    forbidden: frozenset[str] = frozenset()
    local: dict[str, frozenset[str]] = {}
    empty: dict[str, frozenset[str]] = {}
    large: dict[str, frozenset[str]] = {}

    def nodes_with_files(self, path: str) -> set[str]:
        """Return the ids of the nodes that have a path, and have not found it empty."""
        having = (node_id for node_id, found in self.found.items() if path in found)
        return {node_id for node_id in having if path not in self.empty.get(node_id, ())}

    def is_local(self, path: str) -> bool:
        """Return whether a path is on the own disk of every node that has it. A file server may itself be a node."""
        holders = [node_id for node_id, found in self.found.items() if path in found]
        return bool(holders) and all(path in self.local.get(node_id, ()) for node_id in holders)

    def without_files(self, paths: Set[str]) -> frozenset[str]:
        """Return those of the requested paths in which no node has files; none if no node has responded."""
        examined = paths - self.forbidden if self.found else ()
        return frozenset(path for path in examined if not self.nodes_with_files(path))
