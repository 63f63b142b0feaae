"""The part of a task's output that is quoted when it has failed. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

LAST_LINES: Final = 20
SEARCHED_LINES: Final = 400
_CONTEXT_LINES: Final = 3
_EXCEPTION: Final = re.compile(r"[\w.]*(Error|Exception)(: |$)|panic: ")


def excerpt(lines: Sequence[str]) -> tuple[str, ...]:
    """Return the last lines of the output, preceded by the first exception if it is not among them.

    The cause often scrolls away. For example, after the application's traceback, gunicorn prints a traceback for each
    worker and then its own.
    """
    start = max(0, len(lines) - LAST_LINES)
    found = next((number for number in range(start) if _EXCEPTION.match(lines[number])), None)
    if found is None or lines[found] in lines[start:]:
        return tuple(lines[start:])
    gap = [f"[{start - found - 1} more lines]"] if start > found + 1 else []
    return (*lines[max(0, found - _CONTEXT_LINES) : found + 1], *gap, *lines[start:])
