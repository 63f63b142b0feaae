"""The split of a service's spec into its version and its live settings, and the merge of live changes.

An undo restores an earlier spec, but must not take back what other commands did in the meantime. So a command that
changes only live settings is also applied to the earlier specs, like a commit that is cherry-picked onto other
branches:

    command                                  current spec         earlier spec, which an abort restores
    create --image 1 --route shop            1, shop
    update --image 2 --label-add v=2         2, shop, v=2         1, shop
    update --route-add shop,allow=office     2, shop office, v=2  1, shop office

The label came with the image, so the abort takes it back. The allow-list came on its own, and stays.
`spec_fields.py` marks the fields that are live settings.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from typing import Any, Final, TypeVar

import msgspec
from msgspec.structs import replace

from swarmpy.model.allowlist.changes import differs_only_in, with_fields
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.fields import Undo, fields_by_path
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.template import target_ports

T = TypeVar("T")
Entry = TypeVar("Entry", RouteSpec, PortSpec)

_LIVE_FIELDS: Final = tuple(path for path, field in fields_by_path().items() if field.undo is Undo.LIVE)


def apply_live_change(old: ServiceSpec, new: ServiceSpec, earlier: ServiceSpec) -> ServiceSpec:
    """Return the spec `earlier` with the live settings that a command has changed between `old` and `new`.

    A change that includes the task template creates a new version, and none of it is applied. A setting is also skipped
    if it would make the earlier spec invalid, such as a canary for a version with a host-mode port.
    """
    if old.task != new.task or old == new:
        return earlier
    ports = _PortMapping(old, earlier)
    merged = replace(
        _merge(replace(old, routes=()), replace(new, routes=()), earlier),
        routes=_with_schemes(ports.merge(old.routes, new.routes, earlier.routes, "port", _route_key), new, earlier),
        endpoint=replace(
            earlier.endpoint,
            mode=_merge(old.endpoint.mode, new.endpoint.mode, earlier.endpoint.mode),
            ports=ports.merge(old.endpoint.ports, new.endpoint.ports, earlier.endpoint.ports, "target", _port_key),
        ),
    )
    merged = with_fields(earlier, merged, _LIVE_FIELDS)
    if differs_only_in(earlier, merged, ("mode.replicas",)) or not validate_service(merged):
        return merged
    result, known = earlier, len(validate_service(earlier))
    for path in _LIVE_FIELDS:
        candidate = with_fields(result, merged, (path,))
        if candidate != result and len(validate_service(candidate)) <= known:
            result = candidate
    return result


def _merge(old: T, new: T, earlier: T) -> T:
    """Return `earlier` with the change from `old` to `new`: field by field in structs, and key by key in dicts."""
    if old == new:
        return earlier
    merged: Any = new
    if isinstance(earlier, msgspec.Struct) and old is not None and new is not None:
        names = earlier.__struct_fields__
        merged = replace(earlier, **{n: _merge(getattr(old, n), getattr(new, n), getattr(earlier, n)) for n in names})
    elif isinstance(old, dict) and isinstance(new, dict) and isinstance(earlier, dict):
        kept = {key: value for key, value in earlier.items() if key in new or key not in old}
        merged = kept | {key: value for key, value in new.items() if old.get(key) != value}
    result: T = merged
    return result


class _PortMapping:
    """Maps the target ports of the current spec to those of an earlier spec, whose image may listen on other ports."""

    def __init__(self, current: ServiceSpec, earlier: ServiceSpec) -> None:
        self._current = {port.target for port in target_ports(current)}
        self._earlier = {port.target for port in target_ports(earlier)}
        then = _entry_targets(earlier)
        self._moved = {target: then[key] for key, target in _entry_targets(current).items() if key in then}

    def merge(
        self,
        old: Iterable[Entry],
        new: Iterable[Entry],
        earlier: Iterable[Entry],
        port_field: str,
        key_of: Callable[[Entry], Hashable],
    ) -> tuple[Entry, ...]:
        """Return `earlier` with the changes that turned `old` into `new`. The entries are routes or published ports.

        `earlier` belongs to an earlier version of the service, whose image may listen on other ports. The target port
        of each changed entry is therefore mapped to that version's port.
        """
        if old == new:
            return tuple(earlier)
        before, after = {key_of(item): item for item in old}, {key_of(item): item for item in new}
        result = {key: item for item in earlier if (key := key_of(item)) in after or key not in before}
        for key, entry in after.items():
            if before.get(key) == entry:
                continue
            existing = result.get(key)
            if existing is not None and key in before:
                entry = _merge(before[key], entry, existing)
            port = getattr(entry, port_field)
            if port not in self._earlier:
                port = self._translate(port) if existing is None else getattr(existing, port_field)
            if port:
                result[key] = replace(entry, **{port_field: port})
        return tuple(result.values())

    def _translate(self, port: int) -> int:
        """Return the earlier version's target port that corresponds to `port`; 0 if only a later version has it."""
        return self._moved.get(port, 0) if port in self._current else port


def _with_schemes(routes: Iterable[RouteSpec], new: ServiceSpec, earlier: ServiceSpec) -> tuple[RouteSpec, ...]:
    """Set HTTP or HTTPS on each route whose port was remapped, to match what the earlier version uses on that port."""
    requested_ports = {route.address: route.port for route in new.routes}
    tls_ports = {route.port for route in earlier.routes if route.backend_tls}
    return tuple(
        route
        if requested_ports.get(route.address, route.port) == route.port
        else replace(route, backend_tls=route.port in tls_ports)
        for route in routes
    )


def _entry_targets(spec: ServiceSpec) -> dict[Hashable, int]:
    routes = {_route_key(route): route.port for route in spec.routes}
    return routes | {_port_key(port): port.target for port in spec.endpoint.ports}


def _route_key(route: RouteSpec) -> Hashable:
    return route.address


def _port_key(port: PortSpec) -> Hashable:
    """Return a key for a port, based on its published number or, if that is assigned dynamically, on its target."""
    return port.transport, port.address, port.published or (port.target, port.publish, port.mode)
