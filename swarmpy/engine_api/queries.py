"""What stands behind the question mark of a request, as Docker's engine reads it. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final

from swarmpy import foreign_json, units
from swarmpy.engine_api.errors import ApiError
from swarmpy.errors import SwarmError
from swarmpy.model.pattern import parse_pattern

_FALSE: Final = frozenset({"", "0", "no", "false", "none"})
_TRUTHS: Final = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
MAX_FILTERS_CHARACTERS: Final = 512 * 1024
MAX_FILTER_VALUES: Final = 10_000
"""Docker's CLI lists every service of a swarm in one filter."""
Filters = Mapping[str, tuple[str, ...]]


def switch(text: str) -> bool:
    """Return whether a switch is on: docker-py writes `True`, the command line `1`."""
    return text.strip().casefold() not in _FALSE


def truth(name: str, values: Sequence[str]) -> bool | None:
    """Return what a filter says that is true or false; None where it was not given.

    Raises:
        ApiError: 400, it is neither.
    """
    if not values:
        return None
    if values[0].casefold() not in _TRUTHS:
        raise ApiError(400, f"invalid filter '{name}=[{values[0]}]': it is true or false")
    return _TRUTHS[values[0].casefold()]


def filters(text: str, known: Iterable[str], *, others: bool = False) -> dict[str, tuple[str, ...]]:
    """Return the values of each known filter, () where it was not given.

    Args:
        text: JSON, `{"label": ["a=b"]}` or the older `{"label": {"a=b": true}}`.
        others: whether filters that are not known are passed over.

    Raises:
        ApiError: 400, it is neither, or a filter is not known.
    """
    found: dict[str, tuple[str, ...]] = dict.fromkeys(known, ())
    if len(text) > MAX_FILTERS_CHARACTERS:
        raise ApiError(400, f"invalid filter: it has {len(text)} characters; the limit is {MAX_FILTERS_CHARACTERS}")
    try:
        given = (foreign_json.parse(text) if text else None) or {}
        rows = {
            key: [each for each in values if not isinstance(values, dict) or values[each]]
            for key, values in given.items()
        }
    except (ValueError, TypeError, AttributeError) as error:
        raise ApiError(400, f"invalid filter: {text[:200]!r} is not a JSON object of lists") from error
    for key, values in rows.items():
        if key not in found:
            if others:
                continue
            raise ApiError(400, f"invalid filter '{key}'")
        if len(values) > MAX_FILTER_VALUES:
            raise ApiError(
                400, f"invalid filter '{key}': it has {len(values)} values; the limit is {MAX_FILTER_VALUES}"
            )
        found[key] = tuple(map(str, values))
    return found


def only(name: str, values: Iterable[str], known: Iterable[str]) -> None:
    """Refuse a filter that has another value than those there are.

    Raises:
        ApiError: 400.
    """
    words = list(known)
    for value in values:
        if value not in words:
            raise ApiError(400, f"invalid filter '{name}={value}': it is {' or '.join(words)}")


def named(refs: Iterable[str], names: Mapping[str, str], noun: str) -> set[str]:
    """Return the ids of objects that a filter has by their ids, names or beginnings of ids.

    Args:
        names: those of all there are, by their ids.

    Raises:
        ApiError: 404, there is none; 400, several ids begin so.
    """
    found = set()
    for ref in refs:
        here = [one for one in names if one == ref] or [one for one, name in names.items() if name == ref]
        here = here or [one for one in names if ref and one.startswith(ref)]
        if not here:
            raise ApiError(404, f"{noun} {ref} not found")
        if len(here) > 1:
            raise ApiError(400, f"{noun} {ref} is ambiguous ({len(here)} matches found)")
        found.add(here[0])
    return found


def has_labels(labels: Mapping[str, str], wanted: Iterable[str]) -> bool:
    """Tell whether all of `key` and `key=value` fit."""
    for text in wanted:
        key, equals, value = text.partition("=")
        if key not in labels or (equals and labels[key] != value):
            return False
    return True


def fits(name: str, patterns: Sequence[str], *texts: str) -> bool:
    """Tell whether any of a filter's regular expressions is found in any of the texts; none is no condition.

    Raises:
        ApiError: 400, one is none.
    """
    for pattern in patterns:
        try:
            if any(map(parse_pattern(pattern).is_in, texts)):
                return True
        except ValueError as error:
            raise ApiError(400, f"invalid filter '{name}={pattern}': {error}") from error
    return not patterns


def begins(text: str, wanted: Sequence[str]) -> bool:
    """Tell whether a text begins with one of those that are wanted; none is no condition."""
    return not wanted or text.startswith(tuple(wanted))


def moment(text: str, now: float) -> float:
    """Return wall seconds for `seconds[.nanos]`, a date, or a duration back from now; 0 for none.

    Raises:
        ApiError: 400, it is none of these.
    """
    if text in ("", "0"):
        return 0.0
    try:
        if math.isfinite(seconds := float(text)):
            return seconds
    except ValueError:
        pass
    try:
        return now - units.parse_duration_s(text)
    except (SwarmError, ValueError):
        pass
    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        raise ApiError(400, f"invalid time {text!r}: use seconds, a date, or a duration") from None


def beginning(text: str, now: float) -> float:
    """Return since when events are wanted, in wall seconds: `0` is since all that are known, nothing since now."""
    return moment(text, now) or float(bool(text))
