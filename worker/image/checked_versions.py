"""The service versions whose image tag this node has checked at the registry.

They are kept in a file, so that a task that restarts after a reboot does not wait for a registry or get a newer image.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.files import write_atomic

STATE_FILE: Final = "worker/checked-versions"
MAX_VERSIONS: Final = 4096
_log: Final = structlog.get_logger()


class CheckedVersions:
    """The latest `MAX_VERSIONS` checked versions. A version that is forgotten or not saved is just checked again."""

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / STATE_FILE
        self._writer = BackgroundWriter()
        try:
            self._version_ids = self._path.read_text(errors="replace").split()
        except FileNotFoundError:
            self._version_ids = []

    def __contains__(self, version_id: str) -> bool:
        return version_id in self._version_ids

    async def add(self, version_id: str) -> None:
        self._version_ids = [*self._version_ids, version_id][-MAX_VERSIONS:]
        data = "\n".join(self._version_ids).encode()
        try:
            await self._writer.write_async(self._path, partial(write_atomic, self._path, data, durable=False))
        except SwarmError as error:
            _log.warning("checked_versions_write_failed", error=error.message)
