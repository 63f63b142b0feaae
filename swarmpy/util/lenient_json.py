"""Lenient parsing of third-party JSON, as Go does it: null means unset, and invalid UTF-8 is replaced."""

from __future__ import annotations

import json
from typing import Any, Final, TypeVar

import msgspec

from swarmpy.util.encodings import decode_text

T = TypeVar("T")

MAX_DEPTH: Final = 64
MAX_VALUES: Final = 500_000


def parse(raw: bytes | str) -> Any:
    """Return a JSON document of any shape, within limits that keep it cheap and safe to process recursively.

    Raises:
        ValueError: it is not JSON, is nested too deeply, or has too many values.
    """
    too_deep = ValueError(f"it is nested more than {MAX_DEPTH} levels deep")
    commas = raw.count(b",") if isinstance(raw, bytes) else raw.count(",")
    if commas > 2 * MAX_VALUES:  # a loose pre-check, since strings contain commas too
        raise ValueError(f"it has more than {MAX_VALUES} values")
    try:
        document = json.loads(raw, parse_int=_parse_int)
    except RecursionError:
        raise too_deep from None
    level, count = [document], 0
    for _ in range(MAX_DEPTH + 1):
        nested = (
            container.values() if isinstance(container, dict) else container
            for container in level
            if isinstance(container, dict | list)
        )
        level = [item for items in nested for item in items]
        count += len(level)
        if count > MAX_VALUES:
            raise ValueError(f"it has more than {MAX_VALUES} values")
        if not level:
            return document
    raise too_deep


def _parse_int(digits: str) -> int:
    if len(digits) > 100:
        raise ValueError(f"it has a number of {len(digits)} digits")
    return int(digits)


def decode(raw: bytes, kind: type[T]) -> T:
    """Decode a JSON document as `kind`. Null fields get their defaults.

    Raises:
        msgspec.MsgspecError: the input is not JSON or does not match `kind`.
    """
    text = decode_text(raw, "replace")
    try:
        try:
            return msgspec.json.decode(text, type=kind)
        except msgspec.ValidationError:  # it may only be a null, where `kind` has no place for one
            return msgspec.convert(_without_nulls(msgspec.json.decode(text)), kind)
    except RecursionError:
        raise msgspec.DecodeError("JSON is nested too deeply") from None


def _without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_nulls(item) for key, item in value.items() if item is not None}
    return [_without_nulls(item) for item in value] if isinstance(value, list) else value
