"""Storage driver selection. The driver is chosen once per state directory and never changes."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarmpy.daemon.containerd import driver_record_path
from swarmpy.errors import precondition
from swarmpy.util.files import write_atomic
from swarmpy.worker.containerd.client import ContainerdConnection

PREFERRED_DRIVERS: Final = ("overlayfs", "native")
"""In order of preference. The others are used only if requested, since a restart loses a container's files on them."""


async def choose_driver(client: ContainerdConnection, state_dir: Path, requested: str) -> str:
    """Return this node's storage driver, recording the choice on first use.

    Args:
        requested: the requested driver; empty to select one automatically.

    Raises:
        SwarmError: FAILED_PRECONDITION if the driver does not work here, or the state directory uses a different one.
    """
    record = Path(driver_record_path(str(state_dir)))
    recorded = read_recorded_driver(record)
    driver = pick_driver(requested, recorded, await client.introspection.snapshotters())
    if driver != recorded:
        record.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
        write_atomic(record, f"{driver}\n".encode())
    return driver


def read_recorded_driver(record: Path) -> str:
    """Return the driver named in the record file, or an empty string if the file is missing."""
    try:
        return record.read_text().strip()
    except FileNotFoundError:
        return ""


def pick_driver(requested: str, recorded: str, available: Mapping[str, str]) -> str:
    """Choose the storage driver.

    Args:
        requested: the requested driver; empty to select one automatically.
        recorded: the driver that the state directory already uses; empty if it is new.
        available: containerd's drivers, each mapped to its error message, which is empty if it works.

    Raises:
        SwarmError: FAILED_PRECONDITION if `requested` conflicts with `recorded`, or no suitable driver works.
    """
    if requested and recorded and requested != recorded:
        raise precondition(
            f"this node's images and containers use the storage driver {recorded} and would not be visible to "
            f"{requested}; "
            f"use {recorded}, or start with another state directory"
        )
    wanted = requested or recorded
    if not wanted:
        wanted = next((driver for driver in PREFERRED_DRIVERS if available.get(driver, "absent") == ""), "")
        if not wanted:
            reasons = "; ".join(f"{driver}: {reason}" for driver, reason in sorted(available.items()))
            raise precondition(f"containerd has no working storage driver on this node ({reasons})")
    elif wanted not in available:
        raise precondition(f"containerd has no storage driver {wanted}; available: {', '.join(sorted(available))}")
    elif available[wanted]:
        raise precondition(f"the storage driver {wanted} does not work on this node: {available[wanted]}")
    return wanted
