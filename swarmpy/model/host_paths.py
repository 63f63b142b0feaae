"""The result of looking for the sources of bind mounts on the nodes."""

from typing import Final

from swarmpy.model.base import Model

MAX_PATHS: Final = 1000
"""The maximum number of paths in one request."""


class PathLocations(Model, frozen=True):
    """Which nodes have the requested paths. Nodes that are down, or too old to support the check, are omitted.

    Attributes:
        found: the paths that exist, by the id of each node that has responded.
        failed: the error of each node that should have responded, by its id.
        forbidden: the paths that the caller may not bind-mount, which no node was asked about.
    """

    found: dict[str, frozenset[str]] = {}
    failed: dict[str, str] = {}
    forbidden: frozenset[str] = frozenset()
