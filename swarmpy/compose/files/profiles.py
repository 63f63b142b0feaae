"""Compose `profiles`: services that are deployed only when one of their profiles is enabled."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from swarmpy.compose.diagnostics import StackDiagnostic
from swarmpy.compose.files.tree import YamlNode

ALL: Final = "*"
PROFILES_VARIABLE: Final = "COMPOSE_PROFILES"


def active_profiles(given: Iterable[str], variables: Mapping[str, str]) -> frozenset[str]:
    """Return the profiles enabled by `--profile` flags and `COMPOSE_PROFILES=a,b`."""
    return frozenset((*given, *filter(None, map(str.strip, variables.get(PROFILES_VARIABLE, "").split(",")))))


def apply_profiles(document: YamlNode, active: frozenset[str]) -> tuple[YamlNode, list[StackDiagnostic]]:
    """Remove the services whose profiles are not enabled. Return the document and errors for broken dependencies."""
    services = document.value.get("services") if isinstance(document.value, dict) else None
    if services is None or not isinstance(services.value, dict):
        return document, []
    profiles = {name: _profiles(node) for name, node in services.value.items()}
    disabled = {name: own for name, own in profiles.items() if own and not active.intersection((ALL, *own))}
    errors: list[StackDiagnostic] = []
    kept = {}
    for name, node in services.value.items():
        if name not in disabled:
            errors += _disabled_dependency_errors(name, node, disabled)
            kept[name] = _without_profiles(node, disabled)
    if disabled and not kept:
        first, own = next(iter(disabled.items()))
        message = f": all are disabled by their profiles: add --profile {own[0]} for {first}"
        errors.append(StackDiagnostic(services.location, "services", message))
    return replace(document, value={**document.mapping, "services": replace(services, value=kept)}), errors


def _profiles(service: YamlNode) -> tuple[str, ...]:
    node = service.value.get("profiles") if isinstance(service.value, dict) else None
    if node is None or node.value is None:
        return ()
    return tuple(str(item.value) for item in (node.value if isinstance(node.value, list) else [node]))


def _disabled_dependency_errors(
    name: str, service: YamlNode, disabled: Mapping[str, tuple[str, ...]]
) -> Iterator[StackDiagnostic]:
    """Yield an error for each service that `service` requires, but that is disabled by its profiles."""
    for other, node in _dependencies(service):
        if other in disabled and not is_optional(node):
            message = f": {other} is disabled by its profile: add --profile {disabled[other][0]}"
            yield StackDiagnostic(node.location, f"services.{name}.depends_on", message)


def _without_profiles(service: YamlNode, disabled: Collection[str]) -> YamlNode:
    """Return a service without its `profiles` key and without dependencies on disabled services."""
    if not isinstance(service.value, dict):
        return service
    keys = {key: node for key, node in service.value.items() if key != "profiles"}
    removed = {other for other, _ in _dependencies(service) if other in disabled}
    if removed:
        node = keys["depends_on"]
        if isinstance(node.value, dict):
            keys["depends_on"] = replace(node, value={k: child for k, child in node.value.items() if k not in removed})
        elif isinstance(node.value, list):
            keys["depends_on"] = replace(node, value=[child for child in node.value if str(child.value) not in removed])
    return replace(service, value=keys)


def _dependencies(service: YamlNode) -> list[tuple[str, YamlNode]]:
    node = service.value.get("depends_on") if isinstance(service.value, dict) else None
    match node.value if node is not None else None:
        case dict() as found:
            return list(found.items())
        case list() as items:
            return [(str(item.value), item) for item in items]
    return []


def is_optional(dependency: YamlNode) -> bool:
    required = dependency.value.get("required") if isinstance(dependency.value, dict) else None
    return required is not None and required.value is False
