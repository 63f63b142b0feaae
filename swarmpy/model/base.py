"""The base class of all model structs: frozen, keyword-only and not tracked by the garbage collector.

Modules with structs that every process decodes omit `from __future__ import annotations`, because msgspec would
otherwise compile every annotation string in each process.
"""

from __future__ import annotations

import msgspec


class Model(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A frozen value. `gc=False` is right because immutable values cannot form a cycle.

    On disk and on the wire a struct is a MessagePack map with its defaults left out, so fields may be
    added (with a default) but never renamed, retyped or given another default.
    """
