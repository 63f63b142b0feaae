"""The routes, route restrictions, published ports, backups and replicas that a deploy takes away. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from swarmpy.compose.diagnostics import StackDiagnostic
from swarmpy.compose.warning_format import join_words
from swarmpy.model.deploys.restrictions import RESTRICTIONS, inherited_sources, option_name
from swarmpy.model.networking.port_sources import is_restricted
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.states import ModeKind, enum_name
from swarmpy.model.storage.mount_records import mounts_of

_MAX_PORTS: Final = 5


class Removal(NamedTuple):
    """What one service loses. `settings` has phrases for its routes and backups, and `ports` for its ports."""

    service: str
    settings: Sequence[str]
    ports: Sequence[str]

    def __str__(self) -> str:
        ports = list(self.ports)
        if len(ports) > _MAX_PORTS:
            ports[_MAX_PORTS - 1 :] = [f"{len(ports) - _MAX_PORTS + 1} more ports"]
        return f"{join_words([*self.settings, *ports])} of {self.service}"


def find_removals(deployed: Sequence[ServiceSpec], desired: Sequence[ServiceSpec], *, prune: bool) -> list[Removal]:
    """Return what the deployed services lose. A route, a port or a backup that moves to another service is not lost."""
    after = ({} if prune else {spec.name: spec for spec in deployed}) | {spec.name: spec for spec in desired}
    routes = {route.address: route for spec in after.values() for route in spec.routes}
    ports = {_port_key(spec, port) for spec in after.values() for port in spec.endpoint.ports if port.publish}
    saved = {record.source for spec in after.values() if spec.backup for record in mounts_of(spec.task).backed_up}
    found = []
    for spec in sorted(deployed, key=lambda spec: spec.name):
        settings = list(_lost_routes(spec, routes))
        if spec.backup is not None and (spec.name not in after or after[spec.name].backup is None):
            sources = {record.source for record in mounts_of(spec.task).backed_up}
            if not sources or not sources <= saved:
                settings.append("the backup schedule")
        lost_ports = [*_lost_lists(spec, after), *_lost_ports(spec, ports)]
        if lost_ports or settings:
            found.append(Removal(spec.name, settings, lost_ports))
    return found


def find_stopped(deployed: Sequence[ServiceSpec], desired: Sequence[ServiceSpec]) -> list[str]:
    """Return the names of the services that go from some replicas to none."""
    running = {spec.name for spec in deployed if not _has_no_replicas(spec)}
    return sorted(spec.name for spec in desired if spec.name in running and _has_no_replicas(spec))


def refuse_removals(misplaced: Sequence[StackDiagnostic], removals: Sequence[Removal]) -> Iterator[StackDiagnostic]:
    """Yield an error for each misplaced `x-swarmpy` key, if the deploy removes a setting that such a key can hold."""
    if lost := [str(removal._replace(ports=())) for removal in removals if removal.settings]:
        for key in misplaced:
            message = f"{key.message}. Without it, this deploy would remove {'; '.join(lost)}"
            yield replace(key, message=f"{message}; if you want that, delete the key", is_remark=False)


def _has_no_replicas(spec: ServiceSpec) -> bool:
    return spec.mode.kind is ModeKind.REPLICATED and not spec.mode.replicas and not spec.follows_load


def _lost_routes(spec: ServiceSpec, remaining: Mapping[str, RouteSpec]) -> Iterator[str]:
    for route in spec.routes:
        if (successor := remaining.get(route.address)) is None:
            yield f"route {route.address}"
            continue
        for field in RESTRICTIONS:
            if getattr(route, field) and not getattr(successor, field):
                yield f"`{option_name(field)}` from route {route.address}"


def _lost_lists(spec: ServiceSpec, after: Mapping[str, ServiceSpec]) -> Iterator[str]:
    restricted = {_port_key(spec, port) for port in spec.endpoint.ports if is_restricted(port.allow)}
    if not restricted:
        return
    ports = [  # the service's own, and those that move to another service
        port
        for owner in after.values()
        for port in owner.endpoint.ports
        if owner.name == spec.name or _port_key(owner, port) in restricted
    ]
    for port, allow in zip(ports, inherited_sources(spec.endpoint.ports, ports), strict=True):
        if is_restricted(allow) and not port.allow:
            yield f"`x-allow` from port {port.published or port.target}"


def _lost_ports(spec: ServiceSpec, remaining: Collection[str]) -> list[str]:
    lost = (port for port in spec.endpoint.ports if port.publish and _port_key(spec, port) not in remaining)
    return [f"port {port.published or port.target}/{enum_name(port.transport)}" for port in lost]


def _port_key(spec: ServiceSpec, port: PortSpec) -> str:
    """Identify a published port. A port whose number the swarm chooses cannot move to another service."""
    return f"{port.published or f'{spec.name}:{port.target}'}/{enum_name(port.transport)}"
