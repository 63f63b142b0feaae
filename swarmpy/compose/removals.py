"""The routes, route restrictions, published ports, backups and replicas that a deploy takes away. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from swarmpy.compose.diagnostics import StackDiagnostic
from swarmpy.compose.files.restrictions import LIFTING_VALUES, ROUTE_RESTRICTIONS, given_restrictions
from swarmpy.compose.key_paths import node_at
from swarmpy.compose.order import StackService
from swarmpy.compose.refusals import locate
from swarmpy.compose.warning_format import join_words
from swarmpy.errors import Problem
from swarmpy.model.cluster.firewall import exposes_database
from swarmpy.model.deploys.restrictions import RESTRICTIONS, inherited_sources, option_name, route_successors
from swarmpy.model.networking.port_sources import ANY, PRIVATE, admits_more, is_public_binding
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.states import ModeKind, enum_name
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.workload.service import Service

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
        if (lost_ports := _lost_ports(spec, ports)) or settings:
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


def refuse_omissions(
    existing: Sequence[Service], desired: Sequence[StackService], *, prune: bool
) -> Iterator[StackDiagnostic]:
    """Yield an error for each deployed restriction that would go away only because the file does not mention it.

    A service answers for its own routes and ports, and for those that it takes from another service of the stack.
    """
    deployed = {service.name: service.spec for service in existing}
    specs = [service.spec for service in desired]
    left = [] if prune else [deployed[name] for name in deployed.keys() - {spec.name for spec in specs}]
    before, after = (
        {route.address: spec.name for spec in owners for route in spec.routes}
        for owners in (deployed.values(), (*left, *specs))
    )
    published = {_port_key(spec, port): port for spec in deployed.values() for port in spec.endpoint.ports}
    for service, spec in zip(desired, specs, strict=True):
        names = {spec.name, *(before.get(route.address, "") for route in spec.routes)} & deployed.keys()
        routes = (route for name in sorted(names) for route in deployed[name].routes)
        moving = [route for route in routes if after.get(route.address) in (None, spec.name)]
        yield from locate(service, _omitted_options(service, moving))
        own = deployed[spec.name].endpoint.ports if spec.name in deployed else ()
        taken = {_port_key(spec, port) for port in spec.endpoint.ports} - {_port_key(spec, port) for port in own}
        present = (*own, *(published[key] for key in sorted(taken & published.keys())))
        yield from locate(service, _omitted_lists(spec.endpoint.ports, present))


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


def _omitted_options(service: StackService, present: Sequence[RouteSpec]) -> Iterator[Problem]:
    for old, new in route_successors(present, service.spec.routes).items():
        for name in (option_name(field) for field in RESTRICTIONS if getattr(old, field) and not getattr(new, field)):
            assert service.node is not None, "everything in a converted stack has its node"
            path = f"routes[{service.spec.routes.index(new)}]"
            node = node_at(service.node, f"x-swarmpy.{path}")
            if name not in given_restrictions(node, ROUTE_RESTRICTIONS):
                key = f"{ROUTE_RESTRICTIONS[name]}: " if isinstance(node.value, dict) else f"{name}="
                fix = f"state it to keep it, or lift it with `{key}{LIFTING_VALUES.get(name, 'false')}` here"
                yield Problem(path, f"the file omits the deployed `{name}` of route {old.address}: {fix}")


def _omitted_lists(ports: Sequence[PortSpec], present: Sequence[PortSpec]) -> Iterator[Problem]:
    for number, (port, allow) in enumerate(zip(ports, inherited_sources(present, ports), strict=True)):
        default = (PRIVATE,) if exposes_database(port) or not is_public_binding(port.address) else ()
        if allow and not port.allow and admits_more(default, than=allow):
            problem = f"the file omits the deployed list of port {port.published or port.target}"
            fix = f"keep it with `x-allow: [{', '.join(allow)}]`, or lift it with `x-allow: [{ANY}]`"
            yield Problem(f"endpoint.ports[{number}]", f"{problem}: in the port's long syntax, {fix}")


def _lost_ports(spec: ServiceSpec, remaining: Collection[str]) -> list[str]:
    lost = (port for port in spec.endpoint.ports if port.publish and _port_key(spec, port) not in remaining)
    return [f"port {port.published or port.target}/{enum_name(port.transport)}" for port in lost]


def _port_key(spec: ServiceSpec, port: PortSpec) -> str:
    """Identify a published port. A port whose number the swarm chooses cannot move to another service."""
    return f"{port.published or f'{spec.name}:{port.target}'}/{enum_name(port.transport)}"
