"""Go `time.Time` methods on timestamp strings, for Docker templates such as `{{.StartedAt.Unix}}`."""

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
"""Maps the elements of Go's reference time layout (January 2, 2006) to strftime codes."""
_PART: Final = re.compile("|".join(map(re.escape, _LAYOUT)))


def number_of(text: str, method: str) -> int | None:
    """Evaluate `Unix` or `UnixMilli` on a timestamp. Return None for another method or an invalid timestamp."""
    moment = _moment(text)
    return None if moment is None or method not in _PARTS else (moment - _EPOCH) // _PARTS[method]


def formatted(text: str, layout: str) -> str | None:
    """Format a timestamp with a Go time layout. Return None if `text` is not a timestamp."""
    moment = _moment(text)
    if moment is None:
        return None
    return _PART.sub(lambda part: moment.strftime(_LAYOUT[part[0]]), layout)


def _moment(text: str) -> datetime | None:
    try:
        return datetime.fromisoformat(text) if _MOMENT.fullmatch(text) else None
    except ValueError:  # such as month 13
        return None
