"""The location of a task's FIFOs for its output and for the commands that run in it.

Each write to a FIFO changes its modification time, which a disk's file system journals. The FIFOs are therefore in
`run/fifos/<task id>/`, on a tmpfs. A task for which that directory was not created has them in `tasks/<task id>/`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model import features
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.files import write_atomic

FINALIZED_MARKER: Final = "worker/finalized"
_log = structlog.get_logger()


def run_directory(task_directory: Path) -> Path:
    """Return a task's directory under `run/`, which may not exist."""
    return task_directory.parent.parent / "run" / "fifos" / task_directory.name


def fifo_directory(task_directory: Path) -> Path:
    """Return the directory that has a task's FIFOs."""
    in_memory = run_directory(task_directory)
    return in_memory if in_memory.is_dir() else task_directory


class FifoPlacement:
    """Decides whether a task that is about to start gets its FIFOs under `run/`.

    A worker of 0.8.0 would not read them there, and the task would block once they are full. So the swarm must be past
    a rollback. That is stored, because standalone containers start at boot before the node has reached a manager.

    An older task host would not hold them open, and output would be lost while the worker is down. The task host keeps
    its release until the machine reboots.
    """

    def __init__(self, state_dir: Path, *, is_held: Callable[[], bool], is_in_swarm: Callable[[], bool]) -> None:
        """
        Args:
            is_held: returns whether the task host holds FIFOs under `run/`.
        """
        self._is_held, self._is_in_swarm = is_held, is_in_swarm
        self._marker, self._writer = state_dir / FINALIZED_MARKER, BackgroundWriter()
        self._is_finalized = self._marker.exists()  # COMPAT(0.10.0)

    @property
    def uses_run_directory(self) -> bool:
        return self._is_held() and (self._is_finalized or not self._is_in_swarm())

    def set_feature_level(self, level: int) -> None:  # COMPAT(0.10.0)
        """Record the swarm's feature level. Managers of 0.8.0 send 0."""
        if (is_finalized := level > features.LAST_LEVEL) != self._is_finalized:
            self._is_finalized = is_finalized
            self._writer.write(self._marker, partial(_set_marker, self._marker, exists=is_finalized))


def _set_marker(marker: Path, *, exists: bool) -> None:
    try:
        if exists:
            write_atomic(marker, b"", durable=False)
        else:
            marker.unlink(missing_ok=True)
    except (OSError, SwarmError) as error:  # the next worker learns the level from its first assignments
        _log.warning("finalized_marker_write_failed", error=str(error))
