"""Docker-compatible container IDs (64 hex digits) and layer file paths, by which Docker tools find a container.

cgroups are named after that ID, and cAdvisor ignores a container whose layer is not recorded where Docker records it.
"""

from __future__ import annotations

import re
from functools import lru_cache
from pathlib import Path
from typing import Final

from swarmpy.util.digest import hex_digest
from swarmpy.util.ids import ID_LENGTH, base36

HALF_ID_LENGTH: Final = 32
_SHORT_ID_LENGTH: Final = 12
_HEX_DIGITS: Final = re.compile(r"[0-9a-f]+")


@lru_cache(10_000)
def to_docker_id(swarmpy_id: str) -> str:
    """Convert a swarmpy ID to Docker's form: its 128 bits in hex, followed by 32 hex digits of their digest."""
    first = f"{int(swarmpy_id, 36):032x}"
    return first + hex_digest(first)[:HALF_ID_LENGTH]


def default_task_hostname(task_id: str) -> str:
    """Return the default hostname of a task's container, which is also one of its network aliases.

    It is the short Docker ID, so a program can look up its own container in the Docker API. There, a prefix of the
    swarmpy ID would refer to the task instead.
    """
    return to_docker_id(task_id)[:_SHORT_ID_LENGTH]


def from_docker_id(docker_id: str) -> str | None:
    """Convert a full Docker-style ID back to a swarmpy ID; return None if `to_docker_id` did not produce it."""
    if len(docker_id) != 2 * HALF_ID_LENGTH or not _HEX_DIGITS.fullmatch(docker_id):
        return None
    swarmpy_id = base36(int(docker_id[:HALF_ID_LENGTH], 16), ID_LENGTH)
    return swarmpy_id if to_docker_id(swarmpy_id) == docker_id else None


def storage_driver(snapshotter: str) -> str:
    """Return the storage driver name that a node reports.

    It differs from Docker's driver names, because tools that recognize those read the driver's files directly.
    """
    return f"swarmpy-{snapshotter or 'none'}"


def layer_file(state_dir: Path, snapshotter: str, swarmpy_id: str) -> Path:
    """Return the path of the file that holds the name of a container's layer."""
    return (
        state_dir / "image" / storage_driver(snapshotter) / "layerdb" / "mounts" / to_docker_id(swarmpy_id) / "mount-id"
    )
