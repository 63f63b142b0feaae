"""Detection of an upgrade. Tasks outlive one, and old code would then load the new release's templates and modules."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import structlog

from swarmpy.clock import Clock

log = structlog.get_logger()

CHECK_INTERVAL_S: Final = 10.0


async def until_reinstalled(clock: Clock, installed_file: Path = Path(__file__)) -> None:
    """Return once a file of the installation has been replaced or removed."""
    first = _modified_ns(installed_file)
    while _modified_ns(installed_file) == first:
        await clock.sleep(CHECK_INTERVAL_S)
    log.info("dashboard_exiting_after_upgrade")


def _modified_ns(path: Path) -> int | None:
    try:
        return path.stat().st_mtime_ns
    except FileNotFoundError:
        return None
