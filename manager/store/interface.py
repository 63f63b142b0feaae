"""The part of the store that API handlers use."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol, TypeVar

from swarmpy.manager.store.snapshot import Snapshot
from swarmpy.manager.store.tables import Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch

R = TypeVar("R")


class ApiStore(Protocol):
    """Implemented by `Store`, which documents the methods, and by the wrapper that applies the caller's permissions."""

    @property
    def revision(self) -> int: ...

    def view(self) -> StoreView: ...

    def watch(self, *tables: Table[Any], since: int | None = None) -> Watch: ...

    def snapshot(self) -> Snapshot: ...

    async def update(self, change: Callable[[Transaction], R], *, request_id: str = "") -> R: ...
