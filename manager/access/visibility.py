"""Views and watches of the store that contain only what a caller may see."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import cached_property
from typing import Any, Final, cast

from msgspec.structs import replace

from swarmpy.manager.access.caller import Principal, current_caller
from swarmpy.manager.access.redaction import redact
from swarmpy.manager.access.stacks import owning_stack, stack_of, stack_of_service
from swarmpy.manager.store import tables
from swarmpy.manager.store.commit import Commit, RowChange
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import Scope, T, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Role, Token
from swarmpy.model.allowlist.exceptions import ExceptionKind, Exceptions
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.workload.service import Service
from swarmpy.rpc.policy import policy_of

_SHAREABLE: Final[dict[Table[Any], ExceptionKind]] = {
    tables.NETWORKS: ExceptionKind.NETWORK,
    tables.SECRETS: ExceptionKind.SECRET,
    tables.CONFIGS: ExceptionKind.CONFIG,
}
_MAX_REMEMBERED_SERVICES: Final = 20_000


class FilteredView:
    """A `StoreView` of the rows that a caller may see. A row is hidden unless its table's rules make it visible.

    Args:
        redacted: redact the rows of stacks where the caller is only a viewer. Such rows must not be written back.
    """

    def __init__(self, base: StoreView, caller: Principal, *, redacted: bool = True) -> None:
        self.base = base
        self._caller, self._redacted = caller, redacted
        self._service_roles: dict[str, Role | None] = {}

    @property
    def revision(self) -> int:
        return self.base.revision

    def get(self, table: Table[T], row_id: str) -> T | None:
        row = self.base.get(table, row_id)
        return None if row is None else self.show(table, row)

    def all(self, table: Table[T]) -> Collection[T]:
        return self._show_all(table, self.base.all(table))

    def find(self, table: Table[T], index: str, key: str) -> Collection[T]:
        rows = self.base.find(table, index, key)
        if table is tables.TASKS and index == "service_id":
            return rows if self._role_on_service(key) else ()
        return self._show_all(table, rows)

    def count(self, table: Table[T], index: str, key: str) -> int:
        return len(self.find(table, index, key))

    def after(self, table: Table[T], row_id: str, limit: int) -> list[T]:
        rows: list[T] = []
        while len(rows) < limit and (batch := self.base.after(table, row_id, limit)):
            rows += self._show_all(table, batch)
            row_id = batch[-1].id
        return rows[:limit]

    def show(self, table: Table[T], row: T) -> T | None:
        """Return the row as the caller may see it, or None if it is hidden."""
        if table is tables.CLUSTERS and self._redacted and not self._caller.is_admin:
            return cast(T, redact(row))
        if table.scope is Scope.PUBLIC and table.owner is None:
            return self._without_hidden_services(row) if table is tables.NODES and self._redacted else row
        role = self._role_on_row(table, row)
        if role is None:
            return None
        return redact(row) if self._redacted and not role.includes(Role.OPERATOR) else row

    def _show_all(self, table: Table[T], rows: Collection[T]) -> Collection[T]:
        return [shown for row in rows if (shown := self.show(table, row)) is not None]

    def _without_hidden_services(self, node: Any) -> Any:
        if not (node.unserved_ports or node.maintenance) or self._caller.may(Role.VIEWER, ""):
            return node
        ports = tuple(port for port in node.unserved_ports if port.port in self._ports)
        reboot = node.reboot and replace(node.reboot, message="", replicas={})
        mesh = node.mesh and replace(
            node.mesh, turn=node.mesh.turn and replace(node.mesh.turn, message="", replicas={})
        )
        return replace(node, unserved_ports=ports, reboot=reboot, mesh=mesh)

    def _role_on_row(self, table: Table[Any], row: Any) -> Role | None:
        if table.scope is Scope.STACK:
            role = self._caller.role_on(stack_of(row))
            if role is None and table in _SHAREABLE and self._exceptions.allow(_SHAREABLE[table], row.name):
                return Role.VIEWER
            return role
        if table.scope is Scope.SERVICE:
            return self._role_on_service(row.service_id)
        if table.owner is not None and (stack := table.owner.stack_of(row)) is not None:
            return self._caller.role_on(stack)
        is_visible = table.scope is Scope.PUBLIC or (isinstance(row, Token) and self._caller.owns(row))
        return Role.VIEWER if is_visible else None

    def _role_on_service(self, service_id: str) -> Role | None:
        if service_id not in self._service_roles:
            stack = stack_of_service(self.base, service_id)
            self._service_roles[service_id] = None if stack is None else self._caller.role_on(stack)
        return self._service_roles[service_id]

    @cached_property
    def _ports(self) -> set[int]:
        """The ports that visible services publish."""
        services = (
            service for service in self.base.all(tables.SERVICES) if self._caller.may(Role.VIEWER, service.stack)
        )
        return {
            port.published for service in services for port in (*service.spec.endpoint.ports, *service.endpoint.ports)
        }

    @cached_property
    def _exceptions(self) -> Exceptions:
        return Exceptions(text for grant in self._caller.grants for text in grant.allow)


def visible(view: StoreView) -> StoreView:
    """Return a view, such as a transaction, without the rows that are hidden from the current caller."""
    caller = current_caller()
    return view if caller.is_admin or isinstance(view, FilteredView) else FilteredView(view, caller, redacted=False)


def unfiltered(view: StoreView) -> StoreView:
    """Return a view with all rows, to compute a result that depends on hidden rows. Filter that result afterwards."""
    return view.base if isinstance(view, FilteredView) else view


def show(view: StoreView, table: Table[T], row: T) -> T | None:
    """Return a row as `view` would show it, or None if `view` hides it.

    This lets a caller scan `unfiltered(view)` and filter row by row, so that it can limit how many rows it reads.
    """
    return view.show(table, row) if isinstance(view, FilteredView) else row


def may_see(service: Service) -> bool:
    return current_caller().may(Role.VIEWER, service.stack)


def require_role(view: StoreView, table: Table[T], row: T) -> T:
    """Return `row` if the caller has, on the row's stack, the role that the current RPC requires.

    Raises:
        SwarmError: PERMISSION_DENIED.
    """
    caller = current_caller()
    policy = policy_of(caller.method)
    if caller.is_admin or policy.role in (None, Role.VIEWER):
        return row  # the viewer role needs no check, since the caller could not have found the row without it
    stack = owning_stack(unfiltered(view), table, row)
    if stack is not None and not caller.may(policy.role, stack):
        raise caller.denied(policy.action, policy.role, stack)
    return row


class CommitFilter:
    """Filters the commits of a store watch down to the changes that a caller may see.

    The watch must include the services table, even if `wanted` does not. An object that leaves the caller's stacks
    appears to be removed, and an object that enters those stacks appears to be created.
    """

    def __init__(self, store: Store, caller: Principal, wanted: Iterable[Table[Any]], since: int | None) -> None:
        self._store, self._caller, self._wanted = store, caller, frozenset(wanted)
        # The ids of the visible services. They are remembered because, by the time a task's removal is read, its
        # service and versions may be gone from the store too.
        self._seen_services: dict[str, None] = {}
        if tables.TASKS in self._wanted:
            self._remember_services(since)

    def __call__(self, commit: Commit) -> Commit | None:
        view = FilteredView(self._store.view(), self._caller)
        changes = []
        for change in commit.changes:
            before, after = (row and self._show(view, change.table, row) for row in (change.before, change.after))
            if (before or after) and change.table in self._wanted:
                changes.append(RowChange(change.table, before, after))
        return Commit(commit.revision, tuple(changes)) if changes else None

    def _show(self, view: FilteredView, table: Table[Any], row: Any) -> Any:
        shown = view.show(table, row)
        if table is tables.SERVICES:
            if shown is None:
                self._seen_services.pop(row.id, None)
            else:
                self._remember(row.id)
        elif table is tables.TASKS and shown is None and row.service_id in self._seen_services:
            return row
        return shown

    def _remember_services(self, since: int | None) -> None:
        """Remember the visible services that have a version now, or had one at any time after revision `since`."""
        view = self._store.view()
        with self._store.watch(tables.SERVICE_VERSIONS, since=since) as past:
            removed = [change.before for commit in past.drain() for change in commit.changes if change.after is None]
        for version in filter(None, (*view.all(tables.SERVICE_VERSIONS), *removed)):
            stack = stack_of_service(view, version.service_id)
            if self._caller.may(Role.VIEWER, version.labels.get(STACK_LABEL, "") if stack is None else stack):
                self._remember(version.service_id)

    def _remember(self, service_id: str) -> None:
        self._seen_services[service_id] = None
        if len(self._seen_services) > _MAX_REMEMBERED_SERVICES:
            del self._seen_services[next(iter(self._seen_services))]
