"""The base class of all model structs: frozen, keyword-only and not tracked by the garbage collector.

Modules with structs that every process decodes omit `from __future__ import annotations`, because msgspec would
otherwise compile every annotation string in each process.
"""

from __future__ import annotations

from typing import Any, TypeVar

import msgspec

S = TypeVar("S", bound=msgspec.Struct)


class Model(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A frozen value. `gc=False` is right because immutable values cannot form a cycle.

    On disk and on the wire a struct is a MessagePack map with its defaults left out, so fields may be
    added (with a default) but never renamed, retyped or given another default.
    """


def replace_fields(struct: S, /, **changes: Any) -> S:
    """Return a copy of `struct` with the given fields replaced, ignoring None values."""
    return msgspec.structs.replace(struct, **{name: value for name, value in changes.items() if value is not None})
