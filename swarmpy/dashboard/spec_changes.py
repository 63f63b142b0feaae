"""The differences between two service specs, for the rollback dialog and the history. Pure."""

from __future__ import annotations

import enum
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from swarmpy.dashboard.formatting import number, size
from swarmpy.model.spec.secret_variables import variable_name
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import enum_name
from swarmpy.util.units import format_duration, format_percentage

_LABELS: Final = {"env": "environment", "nano_cpus": "CPU", "memory_bytes": "memory", "force_update": "restarts"}
_ADDED: Final = ("not set", "set")


class SpecChange(NamedTuple):
    """A changed field of a spec, or a changed entry of a field, such as an environment variable.

    The values are given only for numbers, choices and images, because other text may hold passwords.
    """

    field: str
    old: str
    new: str


def spec_changes(old: ServiceSpec, new: ServiceSpec) -> list[SpecChange]:
    return list(_compare((), old, new))


def _compare(path: tuple[str, ...], old: object, new: object) -> Iterator[SpecChange]:
    if old == new:
        return
    if isinstance(old, msgspec.Struct) and type(new) is type(old):
        for name in old.__struct_fields__:
            yield from _compare((*path, name), getattr(old, name), getattr(new, name))
        return
    name = path[-1]
    words = (_LABELS.get(part, part) for part in path if part not in ("task", "container", "mode"))
    field = " ".join(words).removesuffix("_s").replace("_", " ")
    before, after = _by_name(name, old), _by_name(name, new)
    if before == after:
        yield SpecChange(field, _format(name, old), _format(name, new))
    for key in sorted(before.keys() | after.keys()):
        if before.get(key) != after.get(key):
            states = ("", "") if key in before and key in after else _ADDED if key in after else _ADDED[::-1]
            yield SpecChange(f"{field} {key}", *states)


def _by_name(name: str, value: Any) -> Mapping[str, object]:
    """Return the entries of a field that has named ones, such as environment variables, labels or secrets."""
    if name == "env":
        return {entry.partition("=")[0]: entry for entry in value}
    if name in ("secrets", "configs"):
        return {variable_name(reference) or reference.source: reference for reference in value}
    return value if isinstance(value, dict) else {}


def _format(name: str, value: object) -> str:
    if isinstance(value, enum.IntEnum):
        return enum_name(value)
    if not isinstance(value, int | float):
        return str(value) if name == "image" else ""
    if name == "nano_cpus":
        return number(value / 1e9)
    if name.endswith(("_ratio", "_weight")):
        return format_percentage(value)
    if name.endswith("_bytes"):
        return size(value)
    return format_duration(value) if name.endswith("_s") else str(value)
