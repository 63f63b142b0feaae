"""Parsing and matching of query parameters and filters, compatible with Docker Engine."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from swarmpy.engine_api.errors import ApiError
from swarmpy.errors import SwarmError
from swarmpy.parsing import times
from swarmpy.util import lenient_json

_FALSE: Final = frozenset({"", "0", "no", "false", "none"})
_BOOLEANS: Final = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
MAX_FILTERS_CHARACTERS: Final = 512 * 1024
MAX_FILTER_VALUES: Final = 10_000
"""The limit is high because Docker's CLI lists every service of a swarm in one filter."""
Filters = Mapping[str, tuple[str, ...]]


def parse_bool(text: str) -> bool:
    """Parse a boolean query parameter; docker-py sends `True`, the CLI `1`."""
    return text.strip().casefold() not in _FALSE


def parse_bool_filter(name: str, values: Sequence[str]) -> bool | None:
    """Parse a boolean filter; return None if it was not given.

    Raises:
        ApiError: 400, the value is not a boolean.
    """
    if not values:
        return None
    if values[0].casefold() not in _BOOLEANS:
        raise ApiError(400, f"invalid filter '{name}=[{values[0]}]': must be true or false")
    return _BOOLEANS[values[0].casefold()]


def parse_filters(text: str, known: Iterable[str], *, others: bool = False) -> dict[str, tuple[str, ...]]:
    """Parse the `filters` parameter into the values of each known filter; an absent filter gets ().

    Args:
        text: JSON, either `{"label": ["a=b"]}` or `{"label": {"a=b": true}}`.
        others: whether to ignore unknown filters.

    Raises:
        ApiError: 400, the JSON has neither form, or a filter is unknown.
    """
    found: dict[str, tuple[str, ...]] = dict.fromkeys(known, ())
    if len(text) > MAX_FILTERS_CHARACTERS:
        raise ApiError(400, f"invalid filter: it has {len(text)} characters; the limit is {MAX_FILTERS_CHARACTERS}")
    try:
        given = (lenient_json.parse(text) if text else None) or {}
        rows = {
            key: [value for value in values if not isinstance(values, dict) or values[value]]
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


def check_filter_values(name: str, values: Iterable[str], known: Iterable[str]) -> None:
    """Check that all values of a filter are among the `known` ones.

    Raises:
        ApiError: 400.
    """
    allowed = list(known)
    for value in values:
        if value not in allowed:
            raise ApiError(400, f"invalid filter '{name}={value}': must be {' or '.join(allowed)}")


def resolve_refs(refs: Iterable[str], names: Mapping[str, str], noun: str) -> set[str]:
    """Resolve IDs, names or ID prefixes to a set of IDs.

    Args:
        names: the names of all existing objects, by ID.

    Raises:
        ApiError: 404, a reference matches nothing; 400, it is ambiguous.
    """
    found = set()
    for ref in refs:
        matches = [name for name in names if name == ref] or [
            object_id for object_id, name in names.items() if name == ref
        ]
        matches = matches or [name for name in names if ref and name.startswith(ref)]
        if not matches:
            raise ApiError(404, f"{noun} {ref} not found")
        if len(matches) > 1:
            raise ApiError(400, f"{noun} {ref} is ambiguous ({len(matches)} matches found)")
        found.add(matches[0])
    return found


def matches_prefix(text: str, wanted: Sequence[str]) -> bool:
    """Return whether `text` starts with one of the prefixes; True if there are none."""
    return not wanted or text.startswith(tuple(wanted))


def parse_time(text: str, now: float) -> float:
    """Parse `seconds[.nanos]`, a date, or a duration before `now` into Unix time; empty text gives 0.

    Raises:
        ApiError: 400, it is none of these.
    """
    try:
        return times.parse_time(text, now) if text else 0.0
    except SwarmError as error:
        raise ApiError(400, error.message) from None


def parse_since(text: str, now: float) -> float:
    """Parse the `since` of an events request into Unix time.

    "0" gives 1, which selects all stored events. Empty text gives 0, which selects only future events.
    """
    return parse_time(text, now) or float(bool(text))
