"""The stack file keys of the spec fields that have a codec in `swarmpy/model/spec/fields.py`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from swarmpy.compose import values
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import YamlNode
from swarmpy.model.base import S, replace_fields
from swarmpy.model.spec.fields import FIELDS, Codec

_PARSERS: Final[Mapping[Codec | None, Callable[[YamlNode], object]]] = {
    Codec.TEXT: values.text,
    Codec.BOOL: values.boolean,
    Codec.COUNT: values.integer(),
    Codec.RATIO: values.ratio,
    Codec.DURATION: values.duration_s,
    Codec.BYTES: values.memory_bytes,
    Codec.CPUS: values.nano_cpus,
}


def with_plain_keys(
    struct: S, keys: dict[str, YamlNode], path: str, diagnostics: StackDiagnostics, /, **parsed: Any
) -> S:
    """Return `struct` with the given keys of its plain fields applied.

    Args:
        keys, path: the struct's own mapping if its rows have keys such as `.delay`; otherwise the service's.
        parsed: the fields that the caller has parsed itself; None leaves a field unchanged.
    """
    for field in FIELDS[type(struct)]:
        is_choice = field.codec is Codec.CHOICE
        parse = values.choice(type(getattr(struct, field.name))) if is_choice else _PARSERS.get(field.codec)
        if parse is None or field.name in parsed:
            continue
        *parents, key = field.key.removeprefix(".").split(".")
        parent = keys
        for name in parents:
            parent = parent[name].mapping if name in parent else {}
        if key in parent:
            parsed[field.name] = diagnostics.read(parent, key, ".".join((path, *parents)), parse)
    return replace_fields(struct, **parsed)
