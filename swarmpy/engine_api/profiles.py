"""Access profiles of Engine API sockets: full, read-only, read plus service updates, or limited to one project.

A full-access socket in a container is equivalent to root on the node, even if it is mounted read-only. A node can
therefore have several sockets, each with only the access that its user needs.
"""

from __future__ import annotations

import enum
from typing import Final

from swarmpy.engine_api.projects import PROJECT_ROUTES
from swarmpy.engine_api.redaction import EMPTY_VIEW, SHARED_VIEWS, VIEWS, View


class RouteAccessLevel(enum.Enum):
    """The access level of a route.

    INSPECT routes read metadata. READ routes also read files, logs and secrets. CHANGE routes modify state.
    """

    INSPECT = enum.auto()
    READ = enum.auto()
    CHANGE = enum.auto()


class SocketAccessProfile(enum.StrEnum):
    """A socket's access profile, as named in `node.toml`."""

    FULL = "full"
    READ = "read"
    SERVICES = "services"
    PROJECT = "project"


UPDATE_SERVICE: Final = "/services/{id}/update"


def allows(profile: SocketAccessProfile, access: RouteAccessLevel, path: str) -> bool:
    """Return whether the profile allows a route."""
    if profile is SocketAccessProfile.PROJECT:
        return path.startswith(PROJECT_ROUTES)
    if profile is SocketAccessProfile.FULL or access is RouteAccessLevel.INSPECT:
        return True
    return profile is SocketAccessProfile.SERVICES and path == UPDATE_SERVICE


def view_for_route(profile: SocketAccessProfile, path: str) -> View | None:
    """Return the function that redacts a route's JSON responses under this profile; None if they are shown in full."""
    if profile is SocketAccessProfile.FULL:
        return None
    return SHARED_VIEWS.get(path) if profile is SocketAccessProfile.PROJECT else VIEWS.get(path, EMPTY_VIEW)
