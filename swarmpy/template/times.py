"""What Go's times can do: documents have them as text, and Docker's templates ask `{{.StartedAt.Unix}}`. Pure."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Final

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MOMENT: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z")
_PARTS: Final = {"Unix": timedelta(seconds=1), "UnixMilli": timedelta(milliseconds=1)}
_LAYOUT: Final = {
    "2006": "%Y",
    "January": "%B",
    "Jan": "%b",
    "Monday": "%A",
    "Mon": "%a",
    "MST": "%Z",
    "Z07:00": "Z",
    "-07:00": "+00:00",
    "-0700": "%z",
    "01": "%m",
    "02": "%d",
    "03": "%I",
    "04": "%M",
    "05": "%S",
    "06": "%y",
    "15": "%H",
    "PM": "%p",
}
"""How Go writes the parts of a moment in a layout, by that of an example: the second of January 2006."""
_PART: Final = re.compile("|".join(map(re.escape, _LAYOUT)))


def number_of(text: str, method: str) -> int | None:
    """Return what Go's `method` gives of a time; None if it is none, or the text is no time."""
    moment = _moment(text)
    return None if moment is None or method not in _PARTS else (moment - _EPOCH) // _PARTS[method]


def formatted(text: str, layout: str) -> str | None:
    """Return a time as Go's `Format` writes it; None if the text is no time."""
    moment = _moment(text)
    if moment is None:
        return None
    return _PART.sub(lambda part: moment.strftime(_LAYOUT[part[0]]), layout)


def _moment(text: str) -> datetime | None:
    try:
        return datetime.fromisoformat(text) if _MOMENT.fullmatch(text) else None
    except ValueError:  # such as month 13
        return None
