"""Tables in Docker's layout: columns at least 10 wide and 3 apart, and rows in natural order."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import zip_longest
from typing import Any, Final

MIN_WIDTH: Final = 10
COLUMN_GAP: Final = 3

_ELLIPSIS: Final = "…"
_DIGITS: Final = re.compile(r"([0-9]+)")


def render(rows: Sequence[Sequence[str]]) -> str:
    """Format rows, including any header row, as a table without a trailing newline."""
    return render_columns(zip_longest(*rows, fillvalue=""))


def render_columns(columns: Iterable[Sequence[str]]) -> str:
    """Format equal-length columns as a table. For long tables this is twice as fast as passing rows."""
    return "\n".join("".join(line).rstrip() for line in zip(*map(_pad_column, columns), strict=True))


def _pad_column(column: Sequence[str]) -> list[str]:
    if _has_only_narrow_characters("".join(column)):
        width = max(MIN_WIDTH, max(map(len, column)) + COLUMN_GAP)
        return [cell.ljust(width) for cell in column]
    import wcwidth

    width = max(MIN_WIDTH, max(map(wcwidth.width, column)) + COLUMN_GAP)
    return [wcwidth.ljust(cell, width) for cell in column]


def shorten(text: str, width: int) -> str:
    """Truncate `text` to at most `width` columns on the screen, ending with an ellipsis if it was cut."""
    if _has_only_narrow_characters(text):
        return text if len(text) <= width else text[: width - 1] + _ELLIPSIS
    import wcwidth

    return text if wcwidth.width(text) <= width else wcwidth.clip(text, 0, width - 1, fillchar="") + _ELLIPSIS


def _has_only_narrow_characters(text: str) -> bool:
    """Return whether `len` is known to be the width of `text`. Most tables then need no wcwidth, which takes 16 ms."""
    return text.replace(_ELLIPSIS, "").isascii()


def natural_sort_key(name: str) -> tuple[Any, ...]:
    """Return a sort key that compares runs of digits numerically: `web2` before `web10`."""
    parts: list[Any] = _DIGITS.split(name)
    for at in range(1, len(parts), 2):
        parts[at] = (int(parts[at]), len(parts[at]))
    return tuple(parts)
