"""What a socket allows: everything, looking only, updating services as well, or the objects of a project. Pure.

A socket in a container is as good as root on the node, also where it is mounted read-only. So there can be several,
each with as much as its user needs.
"""

from __future__ import annotations

import enum
from typing import Final

from swarmpy.engine_api.projects import ROUTES
from swarmpy.engine_api.visible import NOTHING, SHARED_VIEWS, VIEWS, View


class Access(enum.Enum):
    """What a call does: LOOK shows what there is, READ files, logs and secrets as well, CHANGE changes something."""

    LOOK = enum.auto()
    READ = enum.auto()
    CHANGE = enum.auto()


class Profile(enum.StrEnum):
    """The names by which `node.toml` chooses one."""

    FULL = "full"
    READ = "read"
    SERVICES = "services"
    PROJECT = "project"


UPDATE_SERVICE: Final = "/services/{id}/update"


def allows(profile: Profile, access: Access, path: str) -> bool:
    """Tell whether calls of a route are allowed."""
    if profile is Profile.PROJECT:
        return path.startswith(ROUTES)
    if profile is Profile.FULL or access is Access.LOOK:
        return True
    return profile is Profile.SERVICES and path == UPDATE_SERVICE


def view_of(profile: Profile, path: str) -> View | None:
    """Return the view that the JSON responses of a route pass through; None if they are shown in full."""
    if profile is Profile.FULL:
        return None
    return SHARED_VIEWS.get(path) if profile is Profile.PROJECT else VIEWS.get(path, NOTHING)
