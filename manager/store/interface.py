"""The store's interfaces: what it needs from the Raft log, and what API handlers may use of it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol, TypeVar

from swarmpy.manager.store.overlay import PendingWritesView
from swarmpy.manager.store.snapshot import Snapshot
from swarmpy.manager.store.tables import Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch

R = TypeVar("R")


class Proposer(Protocol):
    """Appends bytes to the replicated log, which passes committed entries back through `Store.apply`."""

    async def propose(self, data: bytes) -> object:
        """Return once the entry is committed and has been passed to `Store.apply` on the store's event loop.

        Calls may overlap; entries enter the log in call order. The return value is ignored.

        Raises:
            SwarmError: NOT_LEADER or UNAVAILABLE. The entry may still be committed later. The store tolerates that,
                because each entry names the state that it is based on.
        """


class Transactor(Protocol):
    """The part of `ApiStore` that the store of a dry run has too."""

    def view(self) -> StoreView: ...

    async def update(self, change: Callable[[Transaction], R], *, request_id: str = "") -> R: ...


class ApiStore(Transactor, Protocol):
    """Implemented by `Store`, which documents the methods, and by the wrapper that applies the caller's permissions."""

    @property
    def revision(self) -> int: ...

    def overlay(self) -> PendingWritesView: ...

    def watch(self, *tables: Table[Any], since: int | None = None, service_id: str = "") -> Watch: ...

    def snapshot(self) -> Snapshot: ...
