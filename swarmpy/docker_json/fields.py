"""Typed access to Docker's JSON, as lenient as Docker Engine: keys are case-insensitive, and null means unset."""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping
from typing import Any, Final, TypeVar

from swarmpy.errors import invalid
from swarmpy.model.states import enum_name

E = TypeVar("E", bound=enum.IntEnum)
_NANO: Final = 1_000_000_000
_INTEGER: Final = re.compile(r"-?[0-9]{1,20}")
_MAX_NUMBER: Final = 2**64


class JsonObject:
    """A JSON object with typed getters. A value of the wrong type raises INVALID_ARGUMENT with its field path."""

    def __init__(self, document: object, path: str = "") -> None:
        """Wrap a JSON object; `path` is its location for error messages.

        Raises:
            SwarmError: INVALID_ARGUMENT, `document` is neither an object nor null.
        """
        if not isinstance(document, Mapping | None):
            raise invalid(f"{path or 'the body'} is not a JSON object")
        self._document: Mapping[str, Any] = document or {}
        self._path = path
        self._folded = {key.casefold(): key for key in self._document}

    def __bool__(self) -> bool:
        return bool(self._document)

    @property
    def document(self) -> Mapping[str, Any]:
        """The underlying JSON object."""
        return self._document

    def has(self, name: str) -> bool:
        """Return whether the field is present and not null."""
        return self.raw(name) is not None

    def raw(self, name: str) -> Any:
        """Return a field's value without checking its type, or None if it is missing."""
        if name in self._document:
            return self._document[name]
        return self._document.get(self._folded.get(name.casefold(), ""))

    def get_str(self, name: str, default: str = "") -> str:
        value = self.raw(name)
        if value is None:
            return default
        if not isinstance(value, str):
            raise self._type_error(name, "a string")
        return value

    def get_int(self, name: str, default: int = 0) -> int:
        value = self.raw(name)
        if value is None:
            return default
        if isinstance(value, str) and _INTEGER.fullmatch(value):
            value = int(value)
        if not _is_number(value) or value != int(value):
            raise self._type_error(name, "an integer of at most 64 bits")
        return int(value)

    def get_float(self, name: str, default: float = 0.0) -> float:
        value = self.raw(name)
        if value is None:
            return default
        if not _is_number(value):
            raise self._type_error(name, "a number")
        return float(value)

    def get_seconds(self, name: str, default: float = 0.0) -> float:
        """Return a duration field in seconds; Docker sends nanoseconds."""
        return self.get_int(name) / _NANO if self.has(name) else default

    def get_bool(self, name: str, *, default: bool = False) -> bool:
        value = self.raw(name)
        if value is None:
            return default
        if not isinstance(value, bool):
            raise self._type_error(name, "true or false")
        return value

    def get_choice(self, name: str, default: E) -> E:
        """Return a member of the enum of `default`, ignoring case."""
        text = self.get_str(name).casefold().replace("_", "-")
        known = {enum_name(member): member for member in type(default)}
        if text and text not in known:
            raise invalid(f"{name}: {text!r} is not one of {', '.join(known)}")
        return known[text] if text else default

    def get_strings(self, name: str) -> tuple[str, ...]:
        """Return a list of strings. A single string counts as a list of one."""
        value = self.raw(name)
        if value is None:
            return ()
        if isinstance(value, str):
            return (value,)
        if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
            raise self._type_error(name, "a list of strings")
        return tuple(value)

    def get_string_map(self, name: str) -> dict[str, str]:
        """Return an object with string values. Null counts as empty."""
        value = self.raw(name)
        if value is None:
            return {}
        if not isinstance(value, Mapping) or not all(isinstance(item, str | None) for item in value.values()):
            raise self._type_error(name, "an object of strings")
        return {key: item or "" for key, item in value.items()}

    def get_object(self, name: str) -> JsonObject:
        return JsonObject(self.raw(name), self._field_path(name))

    def get_list(self, name: str) -> list[Any]:
        """Return a list without checking its items. Null counts as empty."""
        value = self.raw(name)
        if value is None:
            return []
        if not isinstance(value, list):
            raise self._type_error(name, "a list")
        return value

    def get_objects(self, name: str) -> tuple[JsonObject, ...]:
        return tuple(
            JsonObject(item, f"{self._field_path(name)}[{index}]") for index, item in enumerate(self.get_list(name))
        )

    def get_object_map(self, name: str) -> dict[str, JsonObject]:
        """Return an object whose values are objects, each wrapped in `JsonObject`."""
        value = self.raw(name)
        if value is None:
            return {}
        if not isinstance(value, Mapping):
            raise self._type_error(name, "an object")
        return {key: JsonObject(item, f"{self._field_path(name)}.{key}") for key, item in value.items()}

    def _field_path(self, name: str) -> str:
        return f"{self._path}.{name}" if self._path else name

    def _type_error(self, name: str, kind: str) -> Exception:
        return invalid(f"{self._field_path(name)} is not {kind}")


def _is_number(value: object) -> bool:
    """Return whether `value` is a number that fits in 64 bits; Python's JSON also parses NaN and Infinity."""
    return isinstance(value, int | float) and not isinstance(value, bool) and abs(value) <= _MAX_NUMBER
