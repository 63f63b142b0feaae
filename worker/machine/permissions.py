"""The administrator's permissions for privileged containers and devices.

They are advertised as node capabilities, and checked again when a container is created.
"""

from __future__ import annotations

import json
from pathlib import Path

from swarmpy.daemon.container_permissions import RECORD
from swarmpy.daemon.node_file import NAME
from swarmpy.errors import precondition
from swarmpy.model.cluster.node import DEVICE_PREFIX, Capability
from swarmpy.model.placement.required_capabilities import needed_permissions, provides, required_permission
from swarmpy.model.spec.service_spec import Isolation


def read_permissions(state_dir: Path) -> tuple[str, ...]:
    """Return the permissions that swarmpyd recorded, or none if the record is missing or invalid."""
    try:
        record = json.loads((state_dir / "run" / RECORD).read_text())
        devices = tuple(f"{DEVICE_PREFIX}{path}" for path in record["devices"])
        return (Capability.PRIVILEGED, *devices) if record["privileged"] is True else devices
    except (OSError, ValueError, KeyError, TypeError):
        return ()


def check_permitted(isolation: Isolation, state_dir: Path) -> None:
    """Check a container's isolation settings against the node's current permissions.

    Raises:
        SwarmError: FAILED_PRECONDITION, naming the setting that would allow the container.
    """
    needed = needed_permissions(isolation)
    allowed = read_permissions(state_dir) if needed else ()
    for need in needed:
        required = required_permission(need)
        if required is not None and not provides(allowed, need):
            raise precondition(
                f"this node does not allow {required.thing}: to allow it, set {required.setting} under [containers] in "
                f"{state_dir / NAME} and restart swarmpyd"
            )
