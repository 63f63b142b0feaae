"""Resolution of `extends`, by which a service inherits from another in the same or a different file."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from swarmpy.compose.files.limits import MAX_DEPTH, LimitError, YamlExpansionBudget
from swarmpy.compose.files.merge import merge_at
from swarmpy.compose.files.tree import SourceLocation, YamlNode, charge_for_copy, charge_for_ports
from swarmpy.errors import SwarmError, invalid

FileLoader = Callable[[str, SourceLocation], YamlNode]


class _ServiceRef(NamedTuple):
    """A service in an `extends` chain, identified by file and name."""

    file: str
    name: str


def resolve_extends(document: YamlNode, read: FileLoader, budget: YamlExpansionBudget | None = None) -> YamlNode:
    """Return the document with each service's `extends` resolved.

    Args:
        read: loads another file, given its path and the location that refers to it.

    Raises:
        SwarmError: INVALID_ARGUMENT, with file and line, for a missing base service or a cycle.
    """
    services = document.value.get("services") if isinstance(document.value, dict) else None
    if services is None or not isinstance(services.value, dict):
        return document
    names = [name for name, node in services.value.items() if isinstance(node.value, dict) and "extends" in node.value]
    if not names:
        return document
    resolver = _ExtendsResolver(read, budget or YamlExpansionBudget())
    resolved = {**services.value, **{name: resolver.resolve(document, name)[0] for name in names}}
    return replace(document, value={**document.mapping, "services": replace(services, value=resolved)})


class _ExtendsResolver:
    """Resolves `extends` chains, caching the result for each service."""

    def __init__(self, read: FileLoader, budget: YamlExpansionBudget) -> None:
        self._read = read
        self._budget = budget
        self._resolved: dict[_ServiceRef, tuple[YamlNode, int]] = {}

    def resolve(self, document: YamlNode, name: str, trail: tuple[_ServiceRef, ...] = ()) -> tuple[YamlNode, int]:
        """Return a service merged with its base services, and the length of its `extends` chain."""
        step = _ServiceRef(document.location.file, name)
        if step not in self._resolved:
            self._resolved[step] = self._merge_with_base(document, name, (*trail, step))
        return self._resolved[step]

    def _merge_with_base(self, document: YamlNode, name: str, trail: tuple[_ServiceRef, ...]) -> tuple[YamlNode, int]:
        service = document.mapping["services"].mapping[name]
        keys = dict(service.mapping)
        extends = keys.pop("extends", None)
        own = replace(service, value=keys)
        if extends is None or extends.value is None:
            return own, 0
        where = f"{extends.location}: services.{name}.extends"
        try:
            file, base = _parse_target(extends)
        except SwarmError as error:
            raise invalid(f"{where}: {error.message}") from error
        other = self._read(file, extends.location) if file else document
        chain = [*trail, _ServiceRef(other.location.file, base)]
        if chain[-1] in trail:
            chain_text = " extends ".join(step.name for step in chain)
            raise invalid(f"{where}: {chain_text}: a service cannot extend itself")
        services = other.mapping.get("services")
        if services is None or base not in services.mapping:
            raise invalid(f"{where}: there is no service {base} in {other.location.file}")
        _check_length(len(trail), where)
        inherited, length = self.resolve(other, base, trail)
        _check_length(length + 1, where)
        charge_for_copy(inherited, self._budget, extends.location)
        charge_for_ports(inherited, self._budget)
        return merge_at("services.*", inherited, own), length + 1


def _check_length(length: int, where: str) -> None:
    if length > MAX_DEPTH:
        raise LimitError(f"{where}: the chain of extends has more than {MAX_DEPTH} services: shorten it")


def _parse_target(extends: YamlNode) -> tuple[str, str]:
    """Return the base service's file (empty for the same file) and name."""
    if isinstance(extends.value, str):
        return "", extends.value
    keys = extends.mapping
    if "service" not in keys:
        raise invalid("the key service is required")
    file = keys["file"].value if "file" in keys else ""
    return str(file or ""), str(keys["service"].value)
