"""Detection of shared IPC (`/dev/shm`) in a Docker `HostConfig`."""

from __future__ import annotations

from typing import Final

from swarmpy.docker.fields import Fields
from swarmpy.model.network import CONTAINER

SHAREABLE: Final = "shareable"
SHM: Final = "/dev/shm"


def shares_memory(host: Fields) -> bool:
    """Return whether `IpcMode` is `shareable` or `container:NAME`."""
    mode = host.text("IpcMode")
    return mode == SHAREABLE or mode.startswith(CONTAINER)
