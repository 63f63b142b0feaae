"""The user-facing description of a node's volumes, and validation of the `local` driver's mount options."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.base import Model
from swarmpy.model.spec.service_spec import STACK_LABEL

LOCAL: Final = "local"
"""The built-in volume driver; all others are plugins."""

ANONYMOUS: Final = "com.docker.volume.anonymous"
"""The label by which Docker clients recognize anonymous volumes."""

OWNER_LABEL: Final = "swarmpy.volume.owner"
"""The label that holds the stack's name on the mounts of a service from a user with the deployer role.

The node refuses such a mount if another stack has created the volume.
"""

PROJECT_PATH_LABEL: Final = "swarmpy.volume.path"
"""The label of a volume that stands for a directory of the project. It holds the path, such as `./data`."""

OPTIONS: Final = ("type", "device", "o")
"""The `local` driver's options, as in `mount -t type -o o device`. `type` and `device` must be given together."""

_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}", re.ASCII)


class LocalVolume(Model, frozen=True):
    """A volume: a directory that outlives containers.

    `task_id` is the task or container that owns an anonymous volume, which is removed with it. `used_by` are the ids of
    the containers that mount the volume, running or not. A volume with `options` is a file system that is mounted only
    while those containers run. `size_bytes` is None unless it was requested and the data is on the node's disk.

    For a plugin `driver`, the node knows only what the plugin reports: the name, the mount point and `is_global`.
    `is_global` means that all nodes with the driver see the same volumes.
    """

    name: str
    labels: dict[str, str] = {}
    created_at: float = 0.0
    mountpoint: str = ""
    task_id: str = ""
    used_by: tuple[str, ...] = ()
    options: dict[str, str] = {}
    driver: str = ""
    is_global: bool = False
    size_bytes: int | None = None


def owning_stack(labels: Mapping[str, str]) -> str:
    """Return the stack for which a volume with these labels was created; empty if none."""
    return labels.get(OWNER_LABEL) or labels.get(STACK_LABEL, "")


def is_volume_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def check_volume_name(name: str) -> None:
    """Raise INVALID_ARGUMENT unless a local volume can have this name."""
    if not is_volume_name(name):
        raise invalid(
            f"{name!r} is not a volume name: use letters, digits, '_', '.' and '-', starting with a letter or digit"
        )


def find_option_error(options: Mapping[str, str]) -> str:
    """Return an error message for invalid `local` driver options, or "" if they are valid."""
    for name in sorted(options):
        if name not in OPTIONS:
            return f"{name!r} is not an option of the {LOCAL} driver: use {', '.join(OPTIONS)}"
    kind, device = options.get("type", ""), options.get("device", "")
    if options and not (kind and device):
        return "type and device must be set together, such as type=nfs and device=:/export"
    mount_options = options.get("o", "").split(",")
    if kind == "none" and not {"bind", "rbind"} & set(mount_options):
        return "type=none mounts a directory of the node: add o=bind"
    if {"bind", "rbind"} & set(mount_options) and not device.startswith(("/", "{{")):
        return f"the device {device!r} is not an absolute path on the node: it must start with /"
    return ""
