"""Records of the plugin volumes that this node has created or used, one file each in `plugin-volumes/`.

They hold what the plugin protocol does not return (labels, options, the owner of an anonymous volume). They also keep a
name bound to its driver while the plugin is down, so that the name does not turn into a new local volume.
"""

from __future__ import annotations

import hashlib
from pathlib import Path

import msgspec
import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.util.files import write_atomic
from swarmpy.worker.machine.transient_errors import read_record
from swarmpy.worker.volume.store import Volume

_log = structlog.get_logger()


class PluginVolumeRecordStore:
    """Stores the records of plugin volumes. Calls block, but all files are small."""

    def __init__(self, state_dir: Path) -> None:
        self._root = state_dir / "plugin-volumes"

    def get(self, name: str) -> Volume | None:
        """Return the record of a volume, or None if there is none."""
        return _read(self._path(name))

    def list(self) -> list[Volume]:
        return [volume for path in self._root.glob("*.json") if (volume := _read(path)) is not None]

    def save(self, volume: Volume) -> None:
        """Write a plugin volume's record.

        Raises:
            SwarmError: the disk is full or cannot be written.
        """
        try:
            self._root.mkdir(exist_ok=True, mode=0o700)  # options may hold passwords
        except OSError as error:
            raise _write_error(self._root, error) from error
        write_atomic(self._path(volume.name), msgspec.json.encode(volume))

    def remove(self, name: str) -> None:
        self._path(name).unlink(missing_ok=True)

    def _path(self, name: str) -> Path:
        """Return a record's path. The name is hashed because plugins may allow any name, even one with slashes."""
        return self._root / f"{hashlib.sha256(name.encode()).hexdigest()}.json"


def _read(path: Path) -> Volume | None:
    try:
        return msgspec.json.decode(read_record(path), type=Volume)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        _log.error("plugin_volume_record_unreadable", path=str(path), error=str(error))
        return None


def _write_error(path: Path, error: OSError) -> SwarmError:
    return precondition(f"cannot create {path}: {error.strerror}; free space or repair the disk")
