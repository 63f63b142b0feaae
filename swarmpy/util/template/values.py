"""Go-style value formatting, the built-in template functions, and `time.Time` methods such as `{{.StartedAt.Unix}}`."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from swarmpy.util.template.optional_fields import FreeFormMapping, TruthyEmptyObject

Value = Any
Function = Callable[..., Value]

_VERB: Final = re.compile(r"%(%|[-+ 0#]*+\d*(?:\.\d+)?)([a-zA-Z])?")
_NUMBER: Final = re.compile(r"\d+")

MAX_WIDTH: Final = 10_000
"""Maximum padding width for `printf` and `pad`, so that a template cannot tie up the manager that renders it."""

MAX_RESULT_CHARACTERS: Final = 16 * 1024 * 1024
"""The limit for functions whose result can be much longer than their arguments."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TIMESTAMP: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z")
_UNIX_UNITS: Final = {"Unix": timedelta(seconds=1), "UnixMilli": timedelta(milliseconds=1)}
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
_LAYOUT_ELEMENT: Final = re.compile("|".join(map(re.escape, _LAYOUT)))


class NullIndexResult(dict[str, Any]):
    """The result of indexing null, such as an unpublished port's bindings. All of its fields are empty."""


class MissingMapValue(NullIndexResult):
    """The result of looking up a missing key in a map such as labels. It prints as `<no value>`."""


class Base64Bytes(str):
    """Base64-encoded bytes in a document. JSON output keeps the encoding; `printf "%s"` decodes it."""

    __slots__ = ()


class LabelPairs(dict[str, Any]):
    """The labels in a row of a listing such as `docker ps`. Docker prints them as `a=b,c=d`."""


def format_value(value: Value) -> str:
    """Format `value` as Go does: `[a b]`, `map[tier:front]`. Struct-like objects are printed as JSON instead."""
    match value:
        case MissingMapValue():
            return "<no value>"
        case NullIndexResult():
            return ""
        case LabelPairs():
            return ",".join(f"{key}={format_value(item)}" for key, item in value.items())
        case str():
            return value
        case bool():
            return "true" if value else "false"
        case None:
            return "<nil>"
        case float() if value.is_integer():
            return str(int(value))
        case list() | tuple():
            return f"[{' '.join(map(format_value, value))}]"
        case FreeFormMapping():
            return f"map[{' '.join(f'{name}:{format_value(item)}' for name, item in sorted(value.items()))}]"
        case dict():
            return as_json(value)
    return str(value)


def is_true(value: Value) -> bool:
    """Return whether a value counts as true in a template condition."""
    return bool(value) or isinstance(value, TruthyEmptyObject)


def as_json(value: Value) -> str:
    """Return `value` as compact JSON, like Docker, because scripts search for text such as `"State":"running"`."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def _printf(pattern: str, *values: Value) -> str:
    """Implement Go's `printf`, including `%v` for any value and `%q` for a quoted string."""
    if sum(int(number) for verb in _VERB.finditer(pattern) for number in _NUMBER.findall(verb[1])) > MAX_WIDTH:
        raise ValueError(f"its widths add up to more than {MAX_WIDTH}")
    rest = list(reversed(values))

    def format_verb(match: re.Match[str]) -> str:
        flags, verb = match.groups()
        if flags == "%" or verb is None:
            return match[0].replace("%%", "%")
        if not rest:
            raise TypeError(f"printf has no value for %{flags}{verb}")
        value = rest.pop()
        if verb == "c" and isinstance(value, int) and not _is_character(value):
            value = 0xFFFD
        if verb == "q":
            return json.dumps(format_value(value), ensure_ascii=False)
        if verb == "s" and isinstance(value, Base64Bytes):
            value = base64.b64decode(value).decode(errors="backslashreplace")
        if verb in "vst":
            value, verb = format_value(value), "s"
        return str(f"%{flags}{verb}" % value)

    return _VERB.sub(format_verb, pattern)


def _is_character(number: int) -> bool:
    return 0 <= number < 0xD800 or 0xE000 <= number <= 0x10FFFF


def _index(value: Value, *keys: Value) -> Value:
    """Implement Go's `index`: look up each key in turn. A missing map key yields an empty string."""
    for key in keys:
        if value is None:
            return NullIndexResult()
        value = value.get(key, "") if isinstance(value, Mapping) else value[key]
    return value


def _slice(value: Value, first: int = 0, end: int | None = None) -> Value:
    return value[first:end]


def _and(first: Value, *others: Value) -> Value:
    return next((value for value in (first, *others) if not is_true(value)), (first, *others)[-1])


def _or(first: Value, *others: Value) -> Value:
    return next((value for value in (first, *others) if is_true(value)), (first, *others)[-1])


def _truncate(text: str, length: int) -> str:
    return text[:length]


def join(values: Iterable[Value], separator: str) -> str:
    texts = list(map(format_value, values))
    if len(texts) * len(separator) > MAX_RESULT_CHARACTERS:
        raise ValueError(f"the result has more than {MAX_RESULT_CHARACTERS} characters")
    return separator.join(texts)


def _pad(text: str, before: int, after: int) -> str:
    if max(before, after) > MAX_WIDTH:
        raise ValueError(f"the padding is wider than {MAX_WIDTH}")
    return " " * before + text + " " * after


def to_unix_time(text: str, method: str) -> int | None:
    """Evaluate `Unix` or `UnixMilli` on a timestamp. Return None for another method or an invalid timestamp."""
    parsed = _parse_timestamp(text)
    return None if parsed is None or method not in _UNIX_UNITS else (parsed - _EPOCH) // _UNIX_UNITS[method]


def format_time(text: str, layout: str) -> str | None:
    """Format a timestamp with a Go time layout. Return None if `text` is not a timestamp."""
    parsed = _parse_timestamp(text)
    if parsed is None:
        return None
    return _LAYOUT_ELEMENT.sub(lambda part: parsed.strftime(_LAYOUT[part[0]]), layout)


def _parse_timestamp(text: str) -> datetime | None:
    try:
        return datetime.fromisoformat(text) if _TIMESTAMP.fullmatch(text) else None
    except ValueError:  # such as month 13
        return None


FUNCTIONS: Final[Mapping[str, Function]] = {
    "json": as_json,
    "len": len,
    "index": _index,
    "slice": _slice,
    "join": join,
    "split": lambda text, by: text.split(by),
    "upper": lambda value: format_value(value).upper(),
    "lower": lambda value: format_value(value).lower(),
    "title": lambda value: format_value(value).title(),
    "truncate": _truncate,
    "pad": _pad,
    "print": lambda *values: "".join(map(format_value, values)),
    "println": lambda *values: " ".join(map(format_value, values)) + "\n",
    "printf": _printf,
    "not": lambda value: not is_true(value),
    "and": _and,
    "or": _or,
    "eq": lambda value, *others: any(value == other for other in others),
    "ne": lambda value, other: value != other,
    "lt": lambda value, other: value < other,
    "le": lambda value, other: value <= other,
    "gt": lambda value, other: value > other,
    "ge": lambda value, other: value >= other,
}
