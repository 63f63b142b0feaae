"""Size limits of specs. They are checked first, because they bound the cost of all other checks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from swarmpy.errors import Problem

MAX_SPEC_BYTES: Final = 400_000
"""The size limit of a spec. An update writes three copies of it in one transaction, which holds 1.5 MB at most."""

MAX_ENTRIES: Final = 10_000
"""The maximum number of entries in any list or map of a spec, unless the field has a lower limit of its own."""

MAX_BINDINGS: Final = 65_535
"""The limit on a standalone container's published ports; services have a lower one."""

MAX_ENTRIES_BY_FIELD: Final = {
    "aliases": 1000,
    "configs": 1000,
    "constraints": 250,
    "mounts": 1000,
    "networks": 250,
    "platforms": 250,
    "ports": MAX_BINDINGS,
    "preferences": 32,
    "secrets": 1000,
}
MAX_CHARACTERS_BY_FIELD: Final = {"constraints": 8192, "cron": 1000, "options": 65_536}
"""Length limits for text that managers parse repeatedly. For a list or map, the limit applies to the total."""


def check_sizes(spec: msgspec.Struct, max_bytes: int = MAX_SPEC_BYTES) -> list[Problem]:
    """Return the problems of a spec that is too large as a whole, or has too long a list or text."""
    try:
        size_bytes = len(msgspec.msgpack.encode(spec))
    except OverflowError:
        return [Problem("", "a number in the spec exceeds 64 bits: make it smaller")]
    except UnicodeEncodeError:
        return [Problem("", "a string in the spec is not valid UTF-8: correct its encoding")]
    if size_bytes > max_bytes:
        return [Problem("", f"the spec is {size_bytes} bytes, but the maximum is {max_bytes}: make it smaller")]
    return list(_check_field_sizes("", spec))


def _count_characters(value: str | tuple[str, ...] | Mapping[str, str]) -> int:
    return (
        len(value) if isinstance(value, str) else sum(map(len, value.values() if isinstance(value, Mapping) else value))
    )


def _check_field_sizes(prefix: str, struct: msgspec.Struct) -> Iterator[Problem]:
    for field in struct.__struct_fields__:
        value = getattr(struct, field)
        if field in MAX_CHARACTERS_BY_FIELD:
            length, limit = _count_characters(value), MAX_CHARACTERS_BY_FIELD[field]
            if length > limit:
                yield Problem(prefix + field, f"has {length} characters in total: the maximum is {limit}")
        if isinstance(value, msgspec.Struct):
            yield from _check_field_sizes(f"{prefix}{field}.", value)
        elif value and isinstance(value, tuple | Mapping):
            limit = MAX_ENTRIES_BY_FIELD.get(field, MAX_ENTRIES)
            if len(value) > limit:
                yield Problem(prefix + field, f"has {len(value)} entries: the maximum is {limit}")
                continue
            for number, item in enumerate(value):
                if isinstance(item, msgspec.Struct):
                    yield from _check_field_sizes(f"{prefix}{field}[{number}].", item)
