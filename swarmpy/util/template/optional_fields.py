"""Dict types for documents that omit empty fields from JSON but still expose them to `--format` templates."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final

_EMPTY: Final[Mapping[str, Any]] = MappingProxyType({})


class FreeFormMapping(dict[str, Any]):
    """A mapping with user-chosen keys, such as labels. In a template, a missing key is not an error."""


def sorted_by_key(pairs: Mapping[str, Any]) -> FreeFormMapping:
    """Return the pairs sorted by key, because maps arrive from RPCs in no particular order."""
    return FreeFormMapping(sorted(pairs.items()))


class TruthyEmptyObject(dict[str, Any]):
    """An empty object whose presence is the information, such as `Global: {}`. Templates treat it as true."""


class OmitEmptyDocument(dict[str, Any]):
    """A document that omits its empty optional fields and keeps them in `empty` for templates.

    `nulls` gives the zero values of fields that may be null or absent, as Docker's Go clients would decode them. These
    zero values are stored in `empty` too.
    """

    def __init__(
        self, always: Mapping[str, Any] = _EMPTY, nulls: Mapping[str, Any] = _EMPTY, /, **optional: Any
    ) -> None:
        super().__init__(always)
        self.update((name, value) for name, value in optional.items() if value)
        self.empty = {name: value for name, value in nulls.items() if self.get(name) is None}
        self.empty |= {name: value for name, value in optional.items() if not value}


def with_zero_values(document: Any) -> Any:
    """Return a document with its omitted boolean, integer and string fields restored as zero values.

    A Go client reads a missing field as its zero value anyway. Other clients, such as Ansible, need the field to be
    present, because they compare it with the value that the user wants.
    """
    if isinstance(document, list):
        return [with_zero_values(item) for item in document]
    if not isinstance(document, dict):
        return document
    empty = document.empty if isinstance(document, OmitEmptyDocument) else {}
    zeros = {name: value for name, value in empty.items() if isinstance(value, bool | int | str)}
    return {name: with_zero_values(value) for name, value in document.items()} | zeros
