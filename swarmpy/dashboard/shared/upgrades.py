"""Restarting the shared dashboard after an upgrade of swarmpy, which would otherwise leave its task running.

After an upgrade with pip, the old process would load the new release's templates and modules. After an upgrade with a
release archive, it would keep running without the new release's fixes.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import structlog

from swarmpy.daemon.installation import Installation, find_installation
from swarmpy.util.clock import Clock

log = structlog.get_logger()

CHECK_INTERVAL_S: Final = 10.0


def own_program(executable: str) -> list[str]:
    """Return a command that runs swarmpy, and that still works after an upgrade has removed `executable`."""
    installation = find_installation(executable)
    return [f"{installation.top}/current/bin/swarmpy"] if installation else [executable, "-m", "swarmpy"]


async def until_reinstalled(
    clock: Clock, installed_file: Path = Path(__file__), installation: Installation | None = None
) -> None:
    """Return once a file of the package has been replaced or removed, or `installation` has switched releases."""

    def installed() -> tuple[int | None, str]:
        return _modified_ns(installed_file), installation.current if installation else ""

    first = installed()
    while installed() == first:
        await clock.sleep(CHECK_INTERVAL_S)
    log.info("dashboard_exiting_after_upgrade")


def _modified_ns(path: Path) -> int | None:
    try:
        return path.stat().st_mtime_ns
    except FileNotFoundError:
        return None
