"""One object for equal values: a million decoded tasks have most of their strings, stamps and ports in common."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import force_setattr

from swarmpy.manager.store.tables import Table

_POOL_SIZE: Final = 65_536


class Sharing:
    """Replaces the fields that one table declares as `shared` in rows that were just decoded.

    Strings are interned by the interpreter, which forgets them with their last user; everything else has a pool
    for each field (values of different types may be equal, as 1 and 1.0, and must not be mixed up).
    """

    __slots__ = ("_texts", "_values")

    def __init__(self, table: Table[Any]) -> None:
        self._texts = [(field, attrgetter(field)) for field in table.shared_texts]
        self._values: list[tuple[str, attrgetter[Any], dict[Any, Any]]] = [
            (field, attrgetter(field), {}) for field in table.shared_values
        ]

    def share(self, rows: Sequence[Any]) -> None:
        """Share the values of rows that nobody else holds yet. Each stays equal to itself."""
        # Field by field over many rows takes a third of the time of row by row.
        for field, get in self._texts:
            for row in filter(get, rows):
                force_setattr(row, field, sys.intern(get(row)))
        for field, get, pool in self._values:
            for row in filter(get, rows):
                value = get(row)
                force_setattr(row, field, pool.setdefault(value, value))
            if len(pool) > _POOL_SIZE:
                pool.clear()
