"""The changes made by a transaction, as delivered to watches."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Generic

import msgspec

from swarmpy.manager.store.tables import T, Table


class RowChange(msgspec.Struct, Generic[T], frozen=True, gc=False):
    """One row that a transaction created (`before` None), replaced, or deleted (`after` None)."""

    table: Table[T]
    before: T | None
    after: T | None

    @property
    def id(self) -> str:
        row = self.after if self.after is not None else self.before
        assert row is not None, "a change has a row before or after"
        return row.id


class Commit(msgspec.Struct, frozen=True, gc=False):
    """One applied transaction: its net changes, with each row at most once. Revisions have no gaps.

    `replaced_bytes` is the size of the old rows that the transaction replaced or deleted. Those rows stay in memory
    only because this commit refers to them. `tables` is derived from the changes.
    """

    revision: int
    changes: tuple[RowChange[Any], ...]
    replaced_bytes: int = 0
    tables: frozenset[Table[Any]] = frozenset()

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "tables", frozenset({change.table for change in self.changes}))

    def changes_to(self, table: Table[T]) -> Sequence[RowChange[T]]:
        """Return the changes of one table."""
        if table not in self.tables:
            return ()
        return self.changes if len(self.tables) == 1 else [change for change in self.changes if change.table is table]
