"""Docker's JSON documents for volumes."""

from __future__ import annotations

from swarmpy.docker.optional_fields import in_order
from swarmpy.docker.parts import Document
from swarmpy.docker.text import timestamp
from swarmpy.model.volume import LOCAL, LocalVolume


def volume_document(one: LocalVolume) -> Document:
    """Return a volume with exactly the fields of `docker volume inspect`."""
    return {
        "CreatedAt": timestamp(one.created_at),
        "Driver": one.driver or LOCAL,
        "Labels": in_order(one.labels),
        "Mountpoint": one.mountpoint,
        "Name": one.name,
        "Options": in_order(one.options),
        "Scope": "global" if one.is_global else LOCAL,
    }


def volume_with_users(one: LocalVolume) -> Document:
    """Return a volume as `swarmpy volume inspect` shows it, with the extra field `UsedBy`."""
    return {**volume_document(one), "UsedBy": list(one.used_by)}
