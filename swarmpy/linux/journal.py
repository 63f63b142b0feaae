"""Log levels for systemd's journal, which reads a line's priority from a `<N>` prefix (sd-daemon(3))."""

from __future__ import annotations

import os

_PRIORITIES = {"critical": 2, "error": 3, "warning": 4, "info": 6, "debug": 7}


def is_stderr_journal() -> bool:
    """Return whether standard error is the journal's stream. `JOURNAL_STREAM` alone may have been inherited."""
    try:
        stream = os.fstat(2)
    except OSError:  # it is closed
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{stream.st_dev}:{stream.st_ino}"


def with_priority(text: str, level: str) -> str:
    """Prefix each line of `text` with the priority of a level, such as "warning"."""
    prefix = f"<{_PRIORITIES[level]}>"
    return prefix + text.replace("\n", f"\n{prefix}")
