"""Validation of `depends_on`: missing services, cycles and completion conditions.

`docker stack deploy` accepts the list form and ignores it, so an invalid list only causes a warning. The mapping form
has conditions that users rely on, so problems there are errors.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.profiles import is_optional
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.key_paths import node_at
from swarmpy.compose.order import StackService, find_cycle
from swarmpy.compose.values import COMPLETED
from swarmpy.model.states import ModeKind, enum_name

_MAX_CYCLES: Final = 20


def convert_to_jobs(services: Mapping[str, YamlNode]) -> dict[str, YamlNode]:
    """Turn services that others wait on with `service_completed_successfully` into jobs; Compose has no job mode."""
    found = dict(services)
    for service in services.values():
        for dependency in _completion_dependencies(service):
            if dependency in found and (job := _as_job(found[dependency])) is not None:
                found[dependency] = job
    return found


def _completion_dependencies(service: YamlNode) -> list[str]:
    """Return the names of the services that must complete before this one starts."""
    conditions = {
        name: (_keys(options) or {}).get("condition") for name, options in _depends_on_mapping(service).items()
    }
    return [name for name, condition in conditions.items() if condition is not None and condition.value == COMPLETED]


def _as_job(service: YamlNode) -> YamlNode | None:
    """Return the service as a replicated job, or None if it sets another mode than `replicated` or is malformed."""
    keys = _keys(service)
    if keys is None:
        return None
    deploy = keys.get("deploy", YamlNode(None, service.location))
    declared = {} if deploy.value is None else _keys(deploy)
    if declared is None or ("mode" in declared and declared["mode"].value != enum_name(ModeKind.REPLICATED)):
        return None
    # Jobs have no rolling updates: a changed job is rerun in full.
    kept = {key: node for key, node in declared.items() if key not in ("update_config", "rollback_config")}
    mode = YamlNode(enum_name(ModeKind.REPLICATED_JOB), service.location)
    return replace(service, value={**keys, "deploy": replace(deploy, value={**kept, "mode": mode})})


def _depends_on_mapping(service: YamlNode) -> dict[str, YamlNode]:
    """Return the `depends_on` mapping by service name; empty for the list form."""
    return _keys((_keys(service) or {}).get("depends_on")) or {}


def _keys(node: YamlNode | None) -> dict[str, YamlNode] | None:
    """Return a node's value if it is a mapping, otherwise None."""
    return node.value if node is not None and isinstance(node.value, dict) else None


def validate_dependencies(
    converted: Sequence[StackService], services: dict[str, YamlNode], diagnostics: StackDiagnostics
) -> list[StackService]:
    """Validate `depends_on`, and return the services without ignorable missing or cyclic dependencies.

    Args:
        services: the services' YAML nodes, for error locations.
    """
    kinds = {service.short: service.spec.mode.kind for service in converted}
    found = [_drop_missing_dependencies(service, services, diagnostics) for service in converted]
    awaited = {name for service in found for name in service.after_completed}
    found = [replace(service, is_awaited=service.short in awaited) for service in found]
    for service in found:
        for dependency in service.after_completed:
            if (kind := kinds.get(dependency)) is not None and not kind.is_job:
                path = f"services.{service.short}.depends_on.{dependency}"
                message = (
                    f"{dependency} is not a job and never completes: give it `deploy: {{mode: {enum_name(kind)}-job}}`"
                )
                diagnostics.error(node_at(services[service.short], f"depends_on.{dependency}"), path, message)
    cycles = 0
    while names := find_cycle({service.short: service.after for service in found}):
        cycles += 1
        path = f"services.{names[0]}.depends_on"
        node = node_at(services[names[0]], "depends_on")
        if not all(_is_list(services[name]) for name in names):
            diagnostics.error(node, path, f"dependency cycle between services: {', '.join(names)}")
            break
        diagnostics.warn(node, path, f"is ignored: dependency cycle between services: {', '.join(names)}")
        # Each cycle search scans all services, so after many cycles drop all list-form dependencies at once.
        dropped = {names[0]} if cycles < _MAX_CYCLES else {name for name in services if _is_list(services[name])}
        found = [replace(service, after=()) if service.short in dropped else service for service in found]
    return found


def _drop_missing_dependencies(
    service: StackService, services: dict[str, YamlNode], diagnostics: StackDiagnostics
) -> StackService:
    node, path = services[service.short], f"services.{service.short}.depends_on"
    declared = _depends_on_mapping(node)
    absent = set()
    for dependency in [name for name in service.after if name not in services]:
        if dependency in declared and not is_optional(declared[dependency]):
            diagnostics.error(node_at(node, "depends_on"), path, f"there is no service {dependency}")
            continue
        diagnostics.warn(node_at(node, "depends_on"), path, f"ignores {dependency}: there is no such service")
        absent.add(dependency)
    waits = (service.after, service.after_healthy, service.after_completed)
    after, healthy, completed = (tuple(name for name in names if name not in absent) for names in waits)
    return replace(service, after=after, after_healthy=healthy, after_completed=completed)


def _is_list(service: YamlNode) -> bool:
    return isinstance(node_at(service, "depends_on").value, list)
