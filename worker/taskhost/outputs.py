"""Holds tasks' output FIFOs open, because a FIFO discards its buffered data when the last holder closes it.

A task, or a container's shim, closes its FIFOs on exit. While they are also open here, each keeps up to 64 KiB until a
worker has read and deleted it.
"""

# pathlib is avoided to save memory in this process.

from __future__ import annotations

import os
import stat

from swarmpy.linux.json_lines import log_line

FIFO_NAMES = ("stdout", "stderr")


class OutputFifos:
    """Holds the FIFOs `<task id>/stdout` and `<task id>/stderr` under some directories open for reading and writing."""

    def __init__(self, *directories: str) -> None:
        self._directories = directories
        self._held: dict[str, list[int]] = {}

    def refresh(self) -> None:
        """Resynchronize with the directories: open FIFOs that are new and close those that were deleted."""
        for task_id, fds in list(self._held.items()):
            if not all(os.fstat(fd).st_nlink for fd in fds):
                self.release(task_id)
        for directory in self._directories:
            try:
                present = os.listdir(directory)
            except OSError:
                continue  # no worker has created the directory yet
            for task_id in present:
                if task_id not in self._held:
                    self.hold(task_id)

    def hold(self, task_id: str) -> None:
        """Open a task's FIFOs, skipping missing ones."""
        paths = (os.path.join(directory, task_id, name) for directory in self._directories for name in FIFO_NAMES)
        opened = [fd for path in paths if (fd := _open_fifo(path)) is not None]
        self.release(task_id)  # close the old descriptors last, or a FIFO could lose its buffered data
        if opened:
            self._held[task_id] = opened

    def release(self, task_id: str) -> None:
        """Close a task's FIFOs, once their data has been read or is no longer needed."""
        for fd in self._held.pop(task_id, ()):
            os.close(fd)


def _open_fifo(path: str) -> int | None:
    try:
        if not stat.S_ISFIFO(os.lstat(path).st_mode):
            return None
        return os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC | os.O_NOFOLLOW)
    except FileNotFoundError:
        return None
    except OSError as error:
        log_line(
            f"task host: cannot hold {path} open: {error.strerror}; its output is lost if the task exits while no "
            "worker runs"
        )
        return None
