"""Detection of shared IPC (`/dev/shm`) in a Docker `HostConfig`."""

from __future__ import annotations

from typing import Final

from swarmpy.docker_json.fields import JsonObject
from swarmpy.model.networking.network import CONTAINER

SHAREABLE: Final = "shareable"
SHM: Final = "/dev/shm"


def shares_memory(host: JsonObject) -> bool:
    """Return whether `IpcMode` is `shareable` or `container:NAME`."""
    mode = host.get_str("IpcMode")
    return mode == SHAREABLE or mode.startswith(CONTAINER)
