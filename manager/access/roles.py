"""The role check on the rows that a transaction changes. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from swarmpy.manager.access.caller import Principal
from swarmpy.manager.access.stacks import owning_stack, stack_of
from swarmpy.manager.store import tables
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.tables import Scope, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Role
from swarmpy.model.allowlist.changes import is_scaling
from swarmpy.model.allowlist.stack_access import keep_off_managers
from swarmpy.model.deploys.history import DeployRecord
from swarmpy.model.deploys.restrictions import keep_restrictions
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.dashboard import is_dashboard
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.rpc.policy import policy_of


def check_roles(view: StoreView, caller: Principal, changes: Sequence[RowChange[Any]]) -> None:
    """Raise PERMISSION_DENIED unless the caller's roles cover every change. `view` includes the changes."""
    # Check the rows with a stack label first, because their error messages name the object that the user asked to
    # change.
    labeled = [change for change in changes if change.table.scope is Scope.STACK]
    for change in labeled:
        _check_labeled(caller, change)
    removed_services = {change.id for change in labeled if change.table is tables.SERVICES and change.after is None}
    for change in changes:
        row: Any = change.after or change.before
        if change.table.scope is Scope.SERVICE and row.service_id in removed_services:
            continue
        if change.table.scope is not Scope.STACK:
            _check_other(view, caller, change, changes)


def _check_labeled(caller: Principal, change: RowChange[Any]) -> None:
    before, after = change.before, change.after
    verb = "create" if before is None else "remove" if after is None else "update"
    if any(isinstance(row, Service) and is_dashboard(row.spec) for row in (before, after)):
        raise caller.denied(f"{verb} the dashboard's service", Role.ADMIN)
    role = Role.DEPLOYER
    if isinstance(before, Service) and isinstance(after, Service):
        if caller.may(role, before.stack) and before.stack == after.stack:
            return
        if policy_of(caller.method).restores or _is_operation(before, after):
            role = Role.OPERATOR
        else:
            verb = "change the spec of"
    for row in (before, after):
        if row is not None and not caller.may(role, stack_of(row)):
            raise caller.denied(f"{verb} {change.table.noun} {row.name}", role, stack_of(row))


def _check_other(view: StoreView, caller: Principal, change: RowChange[Any], changes: Sequence[RowChange[Any]]) -> None:
    table, before, after = change.table, change.before, change.after
    if table is tables.CLUSTERS and before is not None and after is not None:
        if not before.data_key and replace(after, data_key=b"", version=before.version) == before:
            return  # the cluster's first secret creates the encryption key for secrets
    elif table is tables.TOKENS and before is not None and after is None and caller.owns(before):
        return
    elif table is tables.CERTIFICATES and after is not None:
        _check_certificate(view, caller, after.id)
        return
    stack = owning_stack(view, table, after or before)
    if stack is None:
        raise caller.denied(f"change the cluster's {table.name.replace('_', ' ')}", Role.ADMIN)
    policy = policy_of(caller.method)
    role, action = Role.OPERATOR if table.scope is Scope.SERVICE else Role.DEPLOYER, policy.action
    if table is tables.DEPLOY_RECORDS:  # a new deploy replaces what `stack rollback` would restore
        if not policy.restores and not _is_amendment(before, after):
            role, action = Role.DEPLOYER, f"deploy stack {stack}"
        else:
            role = Role.OPERATOR
    elif table.owner is not None:
        role = table.owner.writer
    elif table is tables.VOLUME_CLAIMS and _is_acknowledgment(before, after):
        role = Role.OPERATOR
    elif table is tables.SERVICE_VERSIONS and after and not _has_known_credentials(view, change, changes):
        role, action = Role.DEPLOYER, f"change the registry credentials of service {after.name}"
    if not caller.may(role, stack):
        raise caller.denied(action, role, stack)


def _check_certificate(view: StoreView, caller: Principal, host: str) -> None:
    """Raise unless the caller may renew a host's certificate.

    The caller must be a deployer of a stack that has a route for the host. If no stack has such a route, only admins
    may renew the certificate.
    """
    services = (
        service for service in view.all(tables.SERVICES) if any(host in route.hosts for route in service.spec.routes)
    )
    stacks = sorted({service.stack for service in services})
    if not any(caller.may(Role.DEPLOYER, stack) for stack in stacks):
        visible = next((stack for stack in stacks if caller.role_on(stack)), None)
        raise caller.denied(f"renew the certificate of {host}", Role.DEPLOYER if stacks else Role.ADMIN, visible)


def _has_known_credentials(
    view: StoreView, change: RowChange[ServiceVersion], changes: Sequence[RowChange[Any]]
) -> bool:
    """Return whether a changed service version brings no new registry credentials.

    An existing version must keep its credentials. A new version may reuse those of another version of the service.
    """
    version = change.after
    if version is None or version.pull_auth is None:
        return True
    if change.before is not None:
        return change.before.pull_auth == version.pull_auth
    kept: tuple[Table[Any], ...] = (tables.SERVICE_VERSIONS, tables.SERVICE_HISTORY)
    rows = [row for table in kept for row in view.find(table, "service_id", version.service_id) if row is not version]
    rows += (change.before for change in changes if change.table in kept and change.before is not None)
    return any(row.pull_auth == version.pull_auth for row in rows)


def _is_amendment(before: DeployRecord | None, after: DeployRecord | None) -> bool:
    """Return whether only the spec and digest in a deploy's record change.

    That happens when a service changes without replacing its tasks. The caller's role is then checked on the service
    itself.
    """
    if before is None or after is None:
        return False
    return replace(after, before=before.before, digest=before.digest, version=before.version) == before


def _is_acknowledgment(before: VolumeClaim | None, after: VolumeClaim | None) -> bool:
    return before is not None and after is not None and after == replace(before, left_at=0.0, version=after.version)


def _is_operation(before: Service, after: Service) -> bool:
    """Return whether a change is one that operators may make: at most scaling, a restart, and a rollback."""
    previous = before.previous_spec and keep_restrictions(before.spec, before.previous_spec)
    previous = previous and keep_off_managers(previous, before.spec)
    return any(spec and is_scaling(spec, after.spec) for spec in (before.spec, previous))
