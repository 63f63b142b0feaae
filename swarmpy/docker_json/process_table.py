"""Formatting of a container's processes in the columns of `ps -ef`."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from swarmpy.model.reports.usage import ContainerProcess

TITLES: Final = ("UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD")


def format_process_row(process: ContainerProcess) -> list[str]:
    """Return the table row for a process, in the order of `TITLES`."""
    started = datetime.fromtimestamp(process.started_at).strftime("%H:%M")
    minutes, seconds = divmod(int(process.cpu_s), 60)
    used = f"{minutes // 60:02d}:{minutes % 60:02d}:{seconds:02d}"
    return [
        process.user,
        str(process.pid),
        str(process.parent_pid),
        "0",
        started,
        process.terminal or "?",
        used,
        process.command,
    ]
