"""The flags of the spec fields that have a codec in `swarmpy/model/spec/fields.py`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from swarmpy.cli.flags.values import FlagValues
from swarmpy.model.base import S, replace_fields
from swarmpy.model.spec.fields import FIELDS, Codec

_PARSERS: Final[Mapping[Codec | None, Callable[[FlagValues, str], object]]] = {
    Codec.TEXT: FlagValues.text,
    Codec.BOOL: FlagValues.optional_bool,
    Codec.COUNT: FlagValues.number,
    Codec.RATIO: FlagValues.ratio,
    Codec.DURATION: FlagValues.duration_s,
    Codec.BYTES: FlagValues.memory_bytes,
    Codec.CPUS: FlagValues.nano_cpus,
}


def with_plain_flags(struct: S, flags: FlagValues, prefix: str = "", /, **parsed: Any) -> S:
    """Return `struct` with the given flags of its plain fields applied.

    Args:
        prefix: replaces the `*` in the rows' flags, as `update` does in `--*-delay`.
        parsed: the fields that the caller has parsed itself; None leaves a field unchanged.
    """
    for field in FIELDS[type(struct)]:
        name = field.flag.removeprefix("--").replace("*", prefix)
        if field.name in parsed:
            continue
        if field.codec is Codec.CHOICE:
            parsed[field.name] = flags.choice(name, type(getattr(struct, field.name)))
        elif field.codec in _PARSERS:
            parsed[field.name] = _PARSERS[field.codec](flags, name)
    return replace_fields(struct, **parsed)
