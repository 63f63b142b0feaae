"""Admission control for callers other than admins: checks the rows that they write against the allow-list.

`check_changes` decides, at the end of every transaction. `check_spec` and the `confine` functions run earlier, in the
service API, and `review` gives the same result for a dry run.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias

from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.caller import Principal, current_caller
from swarmpy.manager.access.stacks import stack_of
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.tables import (
    CONFIGS,
    DEPLOY_RECORDS,
    NETWORKS,
    NODES,
    SECRETS,
    SERVICE_HISTORY,
    SERVICE_VERSIONS,
    SERVICES,
    TABLES,
    Scope,
    Table,
)
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_moves import data_ruled_out
from swarmpy.model.access.users import Role
from swarmpy.model.allowlist.changes import SCALING_FIELDS, differs_only_in, is_scaling
from swarmpy.model.allowlist.exceptions import ExceptionKind, Exceptions, NeededException
from swarmpy.model.allowlist.stack_access import CONSTRAINTS_PATH, StackAccess
from swarmpy.model.deploys.restrictions import keep_restrictions
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.payloads import file_references, split_payload_id, with_secret_versions
from swarmpy.model.spec.secret import Secret, SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.states import NodeRole
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

Spec: TypeAlias = ServiceSpec | NetworkSpec | SecretSpec | ConfigSpec
Row: TypeAlias = Service | Network | Secret | Config

MAX_REPORTED: Final = 5
"""The most missing permissions that an error lists. The error travels in gRPC metadata, which is limited to a few
kilobytes."""
_MAX_REPORTED_LENGTH: Final = 400
_MAX_LISTED_LENGTH: Final = 1000
_TABLES: Final[Mapping[ExceptionKind, Table[Any]]] = {
    ExceptionKind.NETWORK: NETWORKS,
    ExceptionKind.SECRET: SECRETS,
    ExceptionKind.AUTH: SERVICES,
    ExceptionKind.CONFIG: CONFIGS,
}
_CHECKED_TABLES: Final = tuple(table for table in TABLES if table.scope is Scope.STACK)
_KEPT_BY_ROLLBACK: Final = (*SCALING_FIELDS, "mode")


def check_changes(view: StoreView, caller: Principal, changes: Sequence[RowChange[Any]]) -> None:
    """Raise PERMISSION_DENIED if a created or updated row needs a privilege that the caller lacks.

    This runs as a hook at the end of a write transaction.
    """
    for change in changes:
        before, after = change.before, change.after
        if change.table not in _CHECKED_TABLES or after is None or (before is not None and before.spec == after.spec):
            continue
        is_new_data = before is not None and change.table in (SECRETS, CONFIGS) and before.number != after.number
        needs = review(view, caller, after.spec, before, is_new_data=is_new_data, changes=changes)
        if needs:
            raise _denied(caller, f"{'update' if before else 'create'} {change.table.noun} {after.name}", needs)


def review(
    view: StoreView,
    caller: Principal,
    spec: Spec,
    before: Row | None,
    *,
    is_new_data: bool = False,
    changes: Sequence[RowChange[Any]] = (),
) -> list[NeededException]:
    """Return the permissions that the caller lacks to store a spec, as a new object or in place of `before`.

    Args:
        is_new_data: the data of a secret or config changes.
        changes: the rows that the current transaction has changed, if there is one.
    """
    access = _access(view, caller, spec.labels.get(STACK_LABEL, ""))
    if before is None:
        return access.refusals(spec)
    if stack_of(before) != access.stack:
        return [NeededException("labels", f"changing the label {STACK_LABEL}")]
    needs = _except_name(access.refusals(spec))
    if needs and isinstance(before, Service) and isinstance(spec, ServiceSpec):
        if is_scaling(before.spec, spec):
            return []
        if _is_rollback(view, access, before, spec, changes) and not _adds_files_to_job(before.spec, spec):
            return _added(access, spec, before.spec)
    return [*needs, *_dependent_needs(view, access, before)] if is_new_data else needs


def check_spec(view: StoreView, spec: ServiceSpec, before: Service | None) -> None:
    """Raise PERMISSION_DENIED if a requested spec adds a privilege that the current caller has not been granted.

    This runs before names are resolved and conflicts are checked, because the errors of those steps would reveal other
    stacks' objects.
    """
    caller = current_caller()
    if caller.is_admin:
        return
    stack = spec.labels.get(STACK_LABEL, "") if before is None else before.stack
    access = _access(view, caller, stack)
    needs = access.refusals(access.confine(spec)) if before is None else _added(access, spec, before.spec)
    action = f"{'update' if before else 'create'} service {spec.name}"
    if before is None and not caller.may(Role.DEPLOYER, stack):
        raise caller.denied_creation("service", spec.name, stack)
    if needs and not caller.may(Role.DEPLOYER, stack):
        raise caller.denied(action, Role.DEPLOYER, stack)
    if needs:
        raise _denied(caller, action, needs)


def may_bind(view: StoreView, caller: Principal, stack: str, path: str) -> bool:
    """Return whether the caller's services in a stack may bind-mount a host path, at least read-only."""
    return caller.is_admin or _access(view, caller, stack).exceptions.allow(ExceptionKind.BIND_READ_ONLY, path)


def check_creation(view: StoreView, table: Table[Any], spec: Spec) -> None:
    """Raise PERMISSION_DENIED unless the current caller may create a network, secret or config.

    This runs before conflicts are checked, because a conflict error would reveal other stacks' names and subnets.
    """
    caller = current_caller()
    if caller.is_admin:
        return
    stack, action = spec.labels.get(STACK_LABEL, ""), f"create {table.noun} {spec.name}"
    if not caller.may(Role.DEPLOYER, stack):
        raise caller.denied_creation(table.noun, spec.name, stack)
    if needs := review(view, caller, spec, None):
        raise _denied(caller, action, needs)


def confine_spec(view: StoreView, spec: ServiceSpec, before: Service | None) -> ServiceSpec:
    """Return the spec to store for the current caller; see `confine`.

    Raises:
        SwarmError: PERMISSION_DENIED if the service's tasks would have no node to run on, or be separated from their
            data.
    """
    caller = current_caller()
    confined, needs = confine(view, caller, spec, before)
    if needs:
        raise _denied(caller, f"{'update' if before else 'create'} service {spec.name}", needs)
    return confined


def confine_rollback(view: StoreView, spec: ServiceSpec, service: Service) -> ServiceSpec:
    """Return the spec to store for a rollback by the current caller.

    Unless the caller may run tasks on manager nodes, the result keeps any constraint that excludes managers.

    Raises:
        SwarmError: PERMISSION_DENIED if that constraint would separate a task from its data.
    """
    caller = current_caller()
    restored = spec if caller.is_admin else _access(view, caller, service.stack).restored(spec, service.spec)
    if needs := _data_needs(view, spec, restored):
        raise _denied(caller, f"roll back service {service.name}", needs)
    return restored


def confine_rollback_target(view: StoreView, target: ServiceSpec, service: Service, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec that an automatic rollback may restore after the current caller has stored `spec`.

    That is normally `target`, which is older than the service's current spec while an update is unfinished. If `target`
    needs a permission that the caller lacks and the current spec does not need, return the current spec. Otherwise the
    caller could regain that permission with an update that is meant to fail.
    """
    caller = current_caller()
    if caller.is_admin or target is service.spec or is_scaling(service.spec, spec):
        return target
    return service.spec if _added(_access(view, caller, service.stack), target, service.spec) else target


def check_abort(view: StoreView, service: Service) -> None:
    """Raise PERMISSION_DENIED if aborting an update would restore access that the current caller is not allowed."""
    caller = current_caller()
    if caller.is_admin or service.previous_spec is None:
        return
    if needs := _added(_access(view, caller, service.stack), service.previous_spec, service.spec):
        raise _denied(caller, f"return service {service.name} to its previous spec", needs)


def confine(
    view: StoreView, caller: Principal, spec: ServiceSpec, before: Service | None
) -> tuple[ServiceSpec, list[NeededException]]:
    """Return a deployer's spec with a constraint that excludes manager nodes, and the permissions that it lacks.

    Permission to run on managers is needed if the constraint leaves the tasks without a node, or without their data.
    Scaling and restarting add no constraint, so they never move the tasks of a service that an admin deployed.
    """
    stack = spec.labels.get(STACK_LABEL, "")
    if caller.is_admin or not caller.may(Role.DEPLOYER, stack):
        return spec, []
    if before is not None and is_scaling(before.spec, spec):
        return spec, []
    confined = _access(view, caller, stack).confine(spec)
    is_moved = confined.task.placement != spec.task.placement
    if is_moved and not any(node.spec.role is NodeRole.WORKER for node in view.all(NODES)):
        hint = "join a worker: the swarm has none"
        return confined, [NeededException(CONSTRAINTS_PATH, "running on managers", ExceptionKind.MANAGERS, hint=hint)]
    return confined, _data_needs(view, spec, confined)


def _data_needs(view: StoreView, spec: ServiceSpec, confined: ServiceSpec) -> list[NeededException]:
    """Return the missing permission to run on managers if tasks have their data on a manager; otherwise nothing.

    `confined` is `spec` with the constraint that keeps the tasks off manager nodes.
    """
    data = data_ruled_out(view, spec, confined)
    if not data:
        return []
    what = f"keeping {spec.name} with its data ({data[0]}, a manager)"
    hint = "have an admin move the data and the service to a worker"
    return [NeededException(CONSTRAINTS_PATH, what, ExceptionKind.MANAGERS, hint=hint)]


def check_exec(view: StoreView, caller: Principal, task: Task) -> None:
    """Raise PERMISSION_DENIED if a task has more access than the caller could give it.

    The check uses the spec that the task runs, since an old task may outlive an update to a harmless spec. `view` must
    include the rows that are hidden from the caller.
    """
    if caller.is_admin:
        return
    service, version = view.get(SERVICES, task.service_id), view.get(SERVICE_VERSIONS, task.service_version_id)
    if service is None or version is None:
        raise caller.denied("enter a task whose service was removed", Role.ADMIN)
    access = _access(view, caller, service.stack)
    needs = _excess(access, replace(service.spec, task=version.task))
    node = view.get(NODES, task.node_id)
    if node is not None and NodeRole.MANAGER in (node.role, node.spec.role):
        needs += access.exceptions.unmet(
            [NeededException(CONSTRAINTS_PATH, "running on managers", ExceptionKind.MANAGERS)]
        )
    if needs:
        raise _denied(caller, f"enter the tasks of service {service.name}", needs)


def describe(need: NeededException) -> str:
    """Return a message that names the missing permission and, if there is one, an alternative that avoids it."""
    grant = f"the exception `--allow {need.exception}`" if need.is_grantable else "the admin role"
    return f"{need.what} needs {grant}" + (f" (or {need.hint})" if need.hint else "")


def _denied(caller: Principal, action: str, needs: Sequence[NeededException]) -> SwarmError:
    reasons = list(dict.fromkeys(describe(need)[:_MAX_REPORTED_LENGTH] for need in needs))
    if len(reasons) > MAX_REPORTED:
        reasons[MAX_REPORTED:] = [f"and {len(reasons) - MAX_REPORTED} more"]
    missing = dict.fromkeys(need.exception for need in needs if need.is_grantable)
    if len(missing) > 1:
        listed = ",".join(missing)
        if len(listed) > _MAX_LISTED_LENGTH:
            listed = f"{listed[:_MAX_LISTED_LENGTH].rpartition(',')[0]},..."
        reasons.append(f"to get all of these exceptions, ask an admin for `--allow {listed}`")
    return SwarmError(Code.PERMISSION_DENIED, f"{caller.user} may not {action}: {'; '.join(reasons)}")


def may_run_on_managers(view: StoreView, caller: Principal, stack: str) -> bool:
    return caller.is_admin or _access(view, caller, stack).exceptions.allow(ExceptionKind.MANAGERS)


def _access(view: StoreView, caller: Principal, stack: str) -> StackAccess:
    grants = (grant for grant in caller.grants if grant.role is Role.DEPLOYER and grant.covers(stack))
    exceptions = Exceptions(text for grant in grants for text in grant.allow)
    return StackAccess(stack, exceptions, _StoredNeighbors(view, caller, stack))


def _excess(access: StackAccess, spec: ServiceSpec) -> list[NeededException]:
    """Return the permissions that the caller lacks to deploy an existing service's spec."""
    return _except_name(access.refusals(access.confine(spec)))


def _except_name(needs: Iterable[NeededException]) -> list[NeededException]:
    """Leave out the permissions that an object's name requires. Names cannot change, so only creation checks them."""
    return [need for need in needs if need.path != "name"]


def _added(access: StackAccess, spec: ServiceSpec, before: ServiceSpec) -> list[NeededException]:
    """Return the permissions that the caller lacks for `spec`, except those that `before` already required."""
    needs = [] if differs_only_in(before, spec, SCALING_FIELDS) else _excess(access, spec)
    known = {need._replace(path="") for need in _excess(access, before)} if needs else set()
    return [need for need in needs if need._replace(path="") not in known]


def _is_rollback(
    view: StoreView, access: StackAccess, service: Service, spec: ServiceSpec, changes: Sequence[RowChange[Any]]
) -> bool:
    """Return whether the service has had this spec before, which means that its author was allowed to store it."""
    history = list(view.find(SERVICE_HISTORY, "service_id", service.id))
    records = [view.get(DEPLOY_RECORDS, service.id)]
    for change in changes:  # the rollback itself may have replaced the row that it restores
        if change.table is SERVICE_HISTORY and change.before and change.before.service_id == service.id:
            history.append(change.before)
        elif change.table is DEPLOY_RECORDS and change.id == service.id:
            records.append(change.before)
    kept = (service.previous_spec, *(entry.spec for entry in history), *(row.before for row in records if row))
    earlier = list(filter(None, kept))
    # A rollback keeps later rotations, so a secret may have any version that the service has had.
    known = {secret.payload for had in (service.spec, *earlier) for secret in had.task.container.secrets}
    rotations = [secret for secret in spec.task.container.secrets if secret.payload in known]
    restorable = (
        access.restored(keep_restrictions(service.spec, with_secret_versions(earlier_spec, rotations)), service.spec)
        for earlier_spec in earlier
    )
    return any(differs_only_in(candidate, spec, _KEPT_BY_ROLLBACK) for candidate in restorable)


def _adds_files_to_job(before: ServiceSpec, spec: ServiceSpec) -> bool:
    """Return whether a job would mount a secret or config that it does not mount now.

    A job's next run gets the latest data of its secrets and configs. When that data changed, permissions were checked
    only for the jobs that mounted it then.
    """
    return spec.mode.kind.is_job and not _mounted_ids(spec) <= _mounted_ids(before)


def _mounted_ids(spec: ServiceSpec) -> set[str]:
    return {split_payload_id(reference.payload)[0] for _, reference in file_references(spec.task.container)}


def _dependent_needs(view: StoreView, access: StackAccess, row: Row) -> Iterator[NeededException]:
    """Yield the permissions that the caller lacks for the stack's services that use a secret or config.

    The caller needs these permissions to change the data. A mounted file can control a program, and the passwords in a
    secret decide who can use a route.
    """
    for service in (service for service in view.all(SERVICES) if service.stack == access.stack):
        in_routes = {name.casefold() for route in service.spec.routes for name in route.secret_names}
        if row.id in _mounted_ids(service.spec) or (isinstance(row, Secret) and row.name.casefold() in in_routes):
            # A service that is not a job gets the new data in an update, which also adds a deployer's restrictions. A
            # job gets the data with any restart, so its spec is checked as it is.
            is_job = service.spec.mode.kind.is_job
            needs = _except_name(access.refusals(service.spec)) if is_job else _excess(access, service.spec)
            for need in needs or _data_needs(view, service.spec, access.confine(service.spec)):
                yield need._replace(path="", what=f"service {service.name} uses it, and {need.what}", hint="")


class _StoredNeighbors:
    """Looks up which stack owns an object or a name, for the check of what a deployer may use.

    Another stack does not count as the owner of a name if the caller may also deploy that stack.
    """

    def __init__(self, view: StoreView, caller: Principal, stack: str) -> None:
        self._view, self._caller, self._stack = view, caller, stack

    def find(self, kind: ExceptionKind, ref: str) -> tuple[str, str] | None:
        table = _TABLES[kind]
        row = self._view.get(table, ref) or next(iter(self._view.find(table, "name", ref)), None)
        return None if row is None else (row.name, stack_of(row))

    def is_taken(self, name: str) -> bool:
        """Return whether a name belongs to another stack, which the caller may not deploy.

        A name belongs to the stack with the longest matching prefix, unless a stack with a shorter name already mounts
        a volume of that name.
        """
        for other in (name[:end] for end, character in enumerate(name) if character == "_"):
            if other.casefold() == self._stack.casefold() or self._caller.may(Role.DEPLOYER, other):
                continue
            if len(other) > len(self._stack):
                if any(self._view.count(table, "stack", other) for table in _CHECKED_TABLES):
                    return True
            elif any(map(name.startswith, self._volume_prefixes(other))):
                return True
        return False

    def _volume_prefixes(self, stack: str) -> Iterator[str]:
        """Yield the names, up to any placeholder, of the volumes of `stack` that have the prefix of `self._stack`."""
        for service in self._view.find(SERVICES, "stack", stack):
            for mount in service.spec.task.container.mounts:
                if mount.source.startswith(f"{self._stack}_"):
                    yield mount.source.partition("{{")[0]
