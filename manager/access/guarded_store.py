"""The store as API handlers get it: reads are filtered for the caller, and every transaction is checked.

A check of the request alone would have to foresee all that its handler does. A rollback request, for example, names
only a service, but stores a whole spec. So permissions are checked on the effect instead: the handler runs first, and
then hooks examine the rows that it changed, before and after, in the same transaction.

    a deployer of the stack `shop` rolls back `shop_web`, whose previous version an admin gave a bind mount
    1. the token is looked up again        it may have been revoked since the call was authenticated
    2. the handler restores the old spec   it contains no permission check of its own
    3. the role is checked for each row    the service belongs to `shop`, before and after: allowed
    4. the allow-list is applied           the new row gains a bind mount: denied
    5. the transaction is aborted          nothing was written

Had all checks passed, the audit record would have been written in the same transaction, so that no change exists
without one. A new RPC gets all this without code of its own, and nothing can change between a check and its write.

Reads work the other way round. `view` and `watch` hide rows before the handler sees them, so a service that the caller
may not see is simply not found. Only a transaction reads all rows, since ports must be unique across stacks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, TypeAlias, TypeVar

from swarmpy.manager.access.authentication import check_unchanged
from swarmpy.manager.access.caller import Principal, current_caller
from swarmpy.manager.access.stacks import stack_of
from swarmpy.manager.access.visibility import CommitFilter, FilteredView
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.overlay import PendingWritesView
from swarmpy.manager.store.snapshot import Snapshot
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES, TABLES, Scope, Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_level, get_cluster, require_feature_level
from swarmpy.manager.store.watch import Watch
from swarmpy.model.access.users import Role

R = TypeVar("R")

_LABELED_ROWS: Final = tuple(table.row for table in TABLES if table.scope is Scope.STACK)

WriteHook: TypeAlias = Callable[[Transaction, Principal, Sequence[RowChange[Any]]], None]
"""Runs at the end of a transaction, with the rows that the handler changed. It may write, or raise to abort."""


class GuardedStore:
    """A wrapper of the store that filters reads and checks writes according to the current caller's permissions.

    Args:
        checks: hooks that may reject a transaction. They run in order, for callers other than admins.
        recorders: hooks that run after the checks, for every caller. Most record the transaction, as in the audit log.
    """

    def __init__(self, store: Store, checks: Sequence[WriteHook], recorders: Sequence[WriteHook]) -> None:
        self._store, self._checks, self._recorders = store, checks, recorders

    @property
    def revision(self) -> int:
        return self._store.revision

    def view(self) -> StoreView:
        caller = current_caller()
        return self._store.view() if caller.is_admin else FilteredView(self._store.view(), caller)

    def overlay(self) -> PendingWritesView:
        """Return the view for a dry run. Like a transaction, it reads all rows, hidden ones too."""
        return self._store.overlay()

    def watch(self, *tables: Table[Any], since: int | None = None, service_id: str = "") -> Watch:
        caller = current_caller()
        if caller.is_admin:
            return self._store.watch(*tables, since=since, service_id=service_id)
        wanted = tables or TABLES
        select = CommitFilter(self._store, caller, wanted, since)
        return self._store.watch(*wanted, SERVICES, since=since, select=select, service_id=service_id)

    def snapshot(self) -> Snapshot:
        return self._store.snapshot()

    async def update(self, change: Callable[[Transaction], R], *, request_id: str = "") -> R:
        """Run `change`, then the hooks, in one transaction. The transaction reads all rows, hidden ones too."""
        caller = current_caller()
        hooks = self._recorders if caller.is_admin else (*self._checks, *self._recorders)

        def guarded(tx: Transaction) -> R:
            if caller.token_id:
                check_unchanged(tx, caller)
            result = change(tx)
            changes = tx.changes()
            _check_levels(tx, changes)
            for hook in hooks:
                hook(tx, caller, changes)
            return result

        if request_id and caller.token_id:
            # The store answers a repeated request id with the earlier result, without running `guarded`. So each token
            # gets its own namespace of ids.
            request_id = f"{caller.token_id}/{request_id}"
        result = await self._store.update(guarded, request_id=request_id)
        # A repeated request returns the row as it is now, and the caller may since have lost its role on that row.
        if isinstance(result, _LABELED_ROWS) and not caller.may(Role.OPERATOR, stack_of(result)):
            raise caller.denied("get the result of this request", Role.OPERATOR)
        return result


def _check_levels(view: StoreView, changes: Sequence[RowChange[Any]]) -> None:
    """Refuse new rows in a table that some manager is too old to know, since that manager could not apply them."""
    for table in dict.fromkeys(change.table for change in changes if change.before is None):
        if table.level > cluster_level(view):
            require_feature_level(get_cluster(view), f"{table.noun}s", table.level)
