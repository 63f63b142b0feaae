"""Per-task directories, `tasks/<id>/`, which hold a task's working directory and logs."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.logs.fifos import run_directory
from swarmpy.worker.volume.user_files import OWNER_REMOVED, remove_user_files

_REMOVED_PREFIX: Final = ".removed-"


class TaskDirectories:
    """Manages the directories under `tasks/`. Calls block, so run `remove` in a thread for large directories."""

    def __init__(self, root: Path) -> None:
        """
        Args:
            root: created if missing. Other users can traverse it, since tasks may run as them.
        """
        self.root = root
        root.mkdir(parents=True, exist_ok=True, mode=0o711)

    def task_dir(self, task_id: str) -> Path:
        return self.root / task_id

    def work_dir(self, task_id: str) -> Path:
        return self.root / task_id / "work"

    def create(self, task_id: str, owner: tuple[int, int] | None) -> Path:
        """Create a task's directory and its working directory, and return the latter.

        Args:
            owner: uid and gid for the working directory; None keeps the worker's.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is full or not writable.
        """
        work = self.work_dir(task_id)
        try:
            self.task_dir(task_id).mkdir(mode=0o711, exist_ok=True)
            work.mkdir(mode=0o750, exist_ok=True)
            if owner is not None:
                os.chown(work, *owner)
        except OSError as error:
            raise disk_error(work, error) from error
        return work

    def remove(self, task_id: str) -> None:
        """Delete a task's directory and FIFOs. Entries that cannot be deleted are logged and left."""
        self._remove_fifos(task_id)
        remove_user_files(OWNER_REMOVED, [self.task_dir(task_id)])

    def rename_for_removal(self, task_id: str) -> str:
        """Rename a task's directory for later removal, and return the new name.

        The rename is instant, so a new task with this ID cannot start using the directory while it is being deleted.
        """
        self._remove_fifos(task_id)
        new_name = f"{_REMOVED_PREFIX}{task_id}" if not task_id.startswith(_REMOVED_PREFIX) else task_id
        with contextlib.suppress(OSError):  # already gone, or a directory with the new name is still being deleted
            self.task_dir(task_id).rename(self.task_dir(new_name))
        return new_name

    def _remove_fifos(self, task_id: str) -> None:
        """Call this while the task's directory exists, since a sweep finds leftovers only through that."""
        remove_user_files(OWNER_REMOVED, [run_directory(self.task_dir(task_id))])

    def list_names(self) -> list[str]:
        """Return the IDs of all tasks that have a directory, and the names of directories awaiting removal."""
        return [p.name for p in self.root.iterdir()]


def disk_error(path: Path, error: OSError) -> SwarmError:
    """Return the error for a file or directory that cannot be written."""
    return SwarmError(
        Code.RESOURCE_EXHAUSTED, f"cannot write {path}: {error.strerror or error}; free space or repair the disk"
    )
