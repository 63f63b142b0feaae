"""The volumes that users have removed from this node, so that the managers can tell a removal from a loss."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.storage.volume_copy import MAX_REMOVALS
from swarmpy.util.files import write_atomic

_FILE: Final = "removed-volumes.json"
_log = structlog.get_logger()


class RemovalLog:
    """The volumes that users most recently removed, oldest first, in the format of `VolumeReport.removed`.

    The list is saved to a file, in case the worker restarts before the managers have the report. Without its entry, a
    removed volume counts as lost, and its replica waits for the data.
    """

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / _FILE
        self.keys = self._saved_keys = self._read()

    def add(self, key: str) -> None:
        self.keys = (*self.keys, key)[-MAX_REMOVALS:]

    def save(self) -> None:
        if self.keys == self._saved_keys:
            return
        try:
            write_atomic(self._path, msgspec.json.encode(self.keys))
        except SwarmError as error:
            _log.warning("volume_removals_not_saved", error=error.message)
        else:
            self._saved_keys = self.keys

    def _read(self) -> tuple[str, ...]:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=tuple[str, ...])
        except FileNotFoundError:
            return ()
        except (msgspec.DecodeError, OSError) as error:
            _log.error("volume_removals_corrupt", path=str(self._path), error=str(error))
            return ()
