"""Detection of conflicts between a spec and the rest of the swarm, which would make the API refuse the spec. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Any

from swarmpy.compose.permissions import permission_problems
from swarmpy.errors import Problem, SwarmError
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.stacks import stack_of
from swarmpy.manager.api.acme_dns import dns_conflicts
from swarmpy.manager.api.data_versions import has_same_data
from swarmpy.manager.api.networks import check_overlap
from swarmpy.manager.api.rollout_checks import check_canary_endpoints
from swarmpy.manager.api.route_options import option_conflicts
from swarmpy.manager.api.routes import edge_port_conflicts, route_conflicts
from swarmpy.manager.api.scale_checks import check_replicas
from swarmpy.manager.api.secret_variables import variable_problems
from swarmpy.manager.api.service_checks import check_feature_levels, port_conflicts
from swarmpy.manager.images.limits import check_image_exists
from swarmpy.manager.store.tables import CONFIGS, NETWORKS, NODES, SECRETS, SERVICES, Table
from swarmpy.manager.store.view import StoreView, cluster_level
from swarmpy.manager.volumes.checks.rename_checks import rename_conflicts
from swarmpy.model import features
from swarmpy.model.access.users import Role
from swarmpy.model.placement.required_capabilities import needed_permissions
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.states import enum_name
from swarmpy.model.storage.changes.protection import check_retention
from swarmpy.model.storage.changes.replaced_mounts import storage_by_target
from swarmpy.model.storage.services.project_files import changed_directories, check_file_changes
from swarmpy.model.workload.service import Service


def find_conflicts(
    view: StoreView, table: Table[Any], spec: Any, replaced: Collection[str], empty_directories: Collection[str] = ()
) -> Iterator[Problem]:
    """Yield why a stack's deploy could not store a spec. `view` must include the rows hidden from the caller.

    Args:
        replaced: the names of the stack's services that the deploy updates or removes, whose ports and routes are free.
        empty_directories: see `hidden_data_problems`.
    """
    stack = spec.labels.get(STACK_LABEL, "")
    row = next(iter(view.find(table, "name", spec.name)), None)
    if row is not None and stack_of(row) != stack and not _may_take_over(view, table, row, spec):
        yield Problem("name", _taken_name(table, row))
    elif table is NETWORKS and row is None and spec.subnet:
        yield from _raised("subnet", check_overlap, view, spec)
    elif table is SERVICES:
        freed = {
            service.id
            for service in view.find(SERVICES, "stack", stack)
            if service.stack == stack and service.name in replaced
        }
        yield from _raised("", check_feature_levels, view, spec)
        yield from _service_conflicts(view, spec, row, freed, empty_directories)


def _may_take_over(view: StoreView, table: Table[Any], row: Any, spec: Any) -> bool:
    """Return whether a stack may take over an existing secret or config of the same name.

    It may if the object belongs to no other stack, or if the object's data stays the same.
    """
    if table not in (SECRETS, CONFIGS) or not current_caller().may(Role.DEPLOYER, stack_of(row)):
        return False
    return not stack_of(row) or has_same_data(view, row, spec)


def _taken_name(table: Table[Any], row: Any) -> str:
    stack, what = stack_of(row), f"{table.noun} {row.name}"
    if not current_caller().may(Role.VIEWER, stack):
        return f"{what} exists outside this stack: choose another name"
    owner = f"belongs to stack {stack}" if stack else "exists outside any stack"
    fix = f"run `swarmpy service rm {row.name}`" if table is SERVICES else "use it with `external: true`"
    return f"{what} {owner}: choose another name, or {fix}"


def _service_conflicts(
    view: StoreView, spec: ServiceSpec, before: Service | None, freed: set[str], empty_directories: Collection[str]
) -> Iterator[Problem]:
    others = [service for service in view.all(SERVICES) if service.id not in freed and service is not before]
    stored = None if before is None else before.spec
    yield from port_conflicts(view, spec, others)
    yield from edge_port_conflicts(view, spec, stored, others)
    yield from route_conflicts(spec, stored, others)
    yield from option_conflicts(view, spec, stored, in_deploy=True)
    yield from dns_conflicts(view, spec, stored)
    yield from rename_conflicts(view, spec, before, others, empty_directories)
    yield from variable_problems(view, spec)
    if needed_permissions(spec.task.container.isolation):
        yield from permission_problems(spec, stored, [node.description.capabilities for node in view.all(NODES)])
    if stored is None or stored.task.container.image != spec.task.container.image:
        yield from _raised("task.container.image", check_image_exists, view, spec.task.container.image)
    yield from _raised("mode.replicas", check_replicas, view, before, spec)
    yield from _raised("backup.keep_s", check_retention, stored, spec)
    if before is None:
        return
    yield from _raised("release", check_canary_endpoints, before, spec)
    for files in changed_directories(before, spec)[:1]:
        check_files = partial(check_file_changes, is_upgrading=cluster_level(view) < features.DATA_RULES)
        yield from _raised(storage_by_target(spec)[files.directory.target].field, check_files, before, spec)
    if (kind := before.spec.mode.kind) is not spec.mode.kind:
        fix = f"keep it, or run `swarmpy service rm {spec.name}` first"
        yield Problem(
            "mode.kind", f"the mode of service {spec.name} is {enum_name(kind)}, and cannot be changed: {fix}"
        )


def _raised(path: str, check: Callable[..., None], *arguments: Any) -> Iterator[Problem]:
    """Run a check. If it raises SwarmError, yield the error as a problem with the field `path`."""
    try:
        check(*arguments)
    except SwarmError as error:
        yield Problem(path, error.message)
