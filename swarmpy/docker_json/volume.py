"""Docker's JSON documents for volumes."""

from __future__ import annotations

from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.storage.volume import LOCAL, LocalVolume
from swarmpy.util.template.optional_fields import sorted_by_key


def volume_document(volume: LocalVolume) -> Document:
    """Return a volume with exactly the fields of `docker volume inspect`."""
    return {
        "CreatedAt": format_timestamp(volume.created_at),
        "Driver": volume.driver or LOCAL,
        "Labels": sorted_by_key(volume.labels),
        "Mountpoint": volume.mountpoint,
        "Name": volume.name,
        "Options": sorted_by_key(volume.options),
        "Scope": "global" if volume.is_global else LOCAL,
    }


def volume_with_users(volume: LocalVolume) -> Document:
    """Return a volume as `swarmpy volume inspect` shows it, with the extra field `UsedBy`."""
    return {**volume_document(volume), "UsedBy": list(volume.used_by)}
