"""Routes and published ports that an update moves to another target port. Pure.

Such an *entry point* changes with the spec, at once, but tasks are replaced one by one, or not at all if the update
fails. So each task keeps getting an entry point's traffic on the port that its own version had for it. Say that
version 2 moves a route from port 8000 to 9000. Load balancers then look for port 9000 in each backend, and a task of
version 1 lists its port 8000 a second time, as 9000. That *alias* is all that nodes need to know.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import TypeAlias

from msgspec.structs import replace

from swarmpy.manager.policy.history import earlier_versions
from swarmpy.manager.store.tables import SERVICE_VERSIONS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.networking.endpoints import Backend, PublishMode, TargetPort
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.template import target_ports, task_template

PortAliases: TypeAlias = Mapping[TargetPort, TargetPort]
"""Maps a target port that load balancers use to the port on which a task of another version listens instead."""


def entry_points(spec: ServiceSpec) -> set[tuple[str, TargetPort]]:
    """Return each route and fixed ingress port, named as in messages, with its target port."""
    found = {(f"route {route.address}", TargetPort(route.port)) for route in spec.routes}
    for port in spec.endpoint.ports:
        if port.publish and port.published and port.mode is PublishMode.INGRESS:
            name = f"published port {TargetPort(port.published, port.transport)}"
            found.add((name, TargetPort(port.target, port.transport)))
    return found


def task_ports(spec: ServiceSpec) -> set[TargetPort]:
    return {TargetPort(port.target, port.transport) for port in target_ports(spec)}


def port_aliases(own: ServiceSpec, served: ServiceSpec) -> dict[TargetPort, TargetPort]:
    """Map the ports that load balancers forward to, to the ports on which tasks of another version listen instead.

    The load balancers follow the spec `served`, while the tasks were created from the spec `own`.

    Two ports correspond if the same route or published port leads to both. A target port that corresponds to several of
    the tasks' ports gets no alias: any choice would send some clients to a port that was not meant for them, and that
    port may be restricted.
    """
    own_targets: defaultdict[str, set[TargetPort]] = defaultdict(set)
    for name, target in entry_points(own):
        own_targets[name].add(target)
    choices: defaultdict[TargetPort, set[TargetPort]] = defaultdict(set)
    for name, target in entry_points(served):
        choices[target] |= own_targets[name]
    moved = [target for target, ports in choices.items() if len(ports) == 1 and target not in ports]
    return {target: choices[target].pop() for target in sorted(moved, key=str)}


def aliases_by_version(view: StoreView, service: Service) -> dict[int, PortAliases]:
    """Return a service's port aliases by version number. Versions without aliases are omitted.

    An alias names the port on which an older task listens in place of a target port that an update has changed.
    """
    if service.spec_version == 1 or not (current := entry_points(service.spec)):
        return {}
    # Newest first. `previous_spec` is added too, because many failed updates can push it out of the history.
    specs = {service.spec_version: service.spec} | {
        version.number: version.spec for version in earlier_versions(view, service.id)
    }
    if service.previous_spec is not None:
        specs[0] = service.previous_spec
    if all(entry_points(spec) <= current for spec in specs.values()):
        return {}
    found: dict[int, PortAliases] = {}
    for version in view.find(SERVICE_VERSIONS, "service_id", service.id):
        own = _own_spec(version, specs)
        if own is not None and (aliases := _all_aliases(version, own, [*specs.values()])):
            found[version.number] = aliases
    return found


def _own_spec(version: ServiceVersion, specs: Mapping[int, ServiceSpec]) -> ServiceSpec | None:
    """Return the latest spec under which a version's tasks were up to date, as after a rollback to it.

    A route that is added later is added to the earlier specs too, so a spec's ports may differ from the ports of the
    tasks that it created.
    """
    template = task_template(version.task, version.ports)
    exact = (spec for spec in specs.values() if task_template(spec.task, target_ports(spec)) == template)
    amended = (
        specs[number] for number in (version.number, 0) if number in specs and specs[number].task == version.task
    )
    return next(chain(exact, amended), None)


def _all_aliases(version: ServiceVersion, own: ServiceSpec, specs: Sequence[ServiceSpec]) -> PortAliases:
    """Map the target ports of `specs`, newest first, to the ports on which tasks of `version` listen instead.

    The target ports of earlier specs must be forwarded too, for two reasons. A keep-alive connection to a published
    port keeps its original target port. Also, nodes learn of a route's new port and of its backends at different times.
    """
    current, *earlier = specs
    ports = {TargetPort(port.target, port.transport) for port in version.ports}
    aliases, in_use = port_aliases(own, current), task_ports(current) | ports
    for spec in earlier:
        aliases = {target: port for target, port in port_aliases(own, spec).items() if target not in in_use} | aliases
    return {target: port for target, port in aliases.items() if port in ports}


def with_aliases(backend: Backend, aliases: PortAliases) -> Backend:
    """Return a load balancer backend that also lists each of its ports under the target ports that map to it."""
    if not aliases:
        return backend
    ports = [port for port in backend.ports if port.target_port not in aliases]
    closed = [port for port in backend.closed_ports if port not in aliases]
    for target, own in aliases.items():
        ports += (replace(port, target=target.port) for port in backend.ports if port.target_port == own)
        if own in backend.closed_ports:
            closed.append(target)
    return replace(backend, ports=tuple(ports), closed_ports=tuple(closed))
