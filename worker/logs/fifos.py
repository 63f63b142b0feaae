"""The location of a task's FIFOs for its output and for the commands that run in it.

Each write to a FIFO changes its modification time, which a disk's file system journals. The FIFOs are therefore in
`run/fifos/<task id>/`, on a tmpfs. A task for which that directory was not created has them in `tasks/<task id>/`.
"""

from __future__ import annotations

from pathlib import Path


def run_directory(task_directory: Path) -> Path:
    """Return a task's directory under `run/`, which may not exist."""
    return task_directory.parent.parent / "run" / "fifos" / task_directory.name


def fifo_directory(task_directory: Path) -> Path:
    """Return the directory that has a task's FIFOs."""
    in_memory = run_directory(task_directory)
    return in_memory if in_memory.is_dir() else task_directory
