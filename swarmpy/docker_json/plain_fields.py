"""The JSON of the spec fields that have a codec in `swarmpy/model/spec/fields.py`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import reduce
from typing import Final

from swarmpy.docker_json.fields import JsonObject
from swarmpy.model.base import S, replace_fields
from swarmpy.model.spec.fields import FIELDS, Codec

_PARSERS: Final[Mapping[Codec, Callable[[JsonObject, str], object]]] = {
    Codec.TEXT: JsonObject.get_str,
    Codec.BOOL: JsonObject.get_bool,
    Codec.COUNT: JsonObject.get_int,
    Codec.RATIO: JsonObject.get_float,
    Codec.DURATION: JsonObject.get_seconds,
    Codec.BYTES: JsonObject.get_int,
    Codec.CPUS: JsonObject.get_int,
    Codec.LIST: JsonObject.get_strings,
    Codec.MAP: JsonObject.get_string_map,
}


def with_plain_json(struct: S, document: JsonObject) -> S:
    """Return `struct` with the plain fields that `document` sets. A missing or null field keeps its value."""
    parsed = {}
    for field in FIELDS[type(struct)]:
        if field.codec is None:
            continue
        *parents, name = field.json.split(".")
        parent = reduce(JsonObject.get_object, parents, document)
        if field.codec is Codec.CHOICE:
            parsed[field.name] = parent.get_choice(name, getattr(struct, field.name))
        elif parent.has(name):
            parsed[field.name] = _PARSERS[field.codec](parent, name)
    return replace_fields(struct, **parsed)
