"""Checks of a service spec against the cluster: its networks, its published ports, and whether it can be scheduled."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from swarmpy.errors import Code, Problem, SwarmError, invalid
from swarmpy.manager.access.visibility import may_see
from swarmpy.manager.api.resolve import find_referenced
from swarmpy.manager.api.routes import route_warnings
from swarmpy.manager.policy import drill
from swarmpy.manager.policy.network_requirements import required_capabilities_by_network
from swarmpy.manager.store.tables import NETWORKS, NODES, SERVICES
from swarmpy.manager.store.view import StoreView, get_cluster, require_feature_level
from swarmpy.manager.volumes.data_moves import spec_warnings
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.deploys.required_levels import required_levels
from swarmpy.model.networking.endpoints import PublishMode, ServicePort, Transport, published_ports_conflict
from swarmpy.model.networking.network import PREDEFINED
from swarmpy.model.placement.desired_slots import desired_node_ids, explain_placement_mismatch
from swarmpy.model.placement.required_capabilities import missing_capability_warning, needed_capabilities, provides
from swarmpy.model.spec.service_spec import NetworkAttachment, ServiceSpec
from swarmpy.model.states import enum_name
from swarmpy.model.workload.service import Service


def resolve_networks(view: StoreView, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with ids in place of the names of networks.

    Raises:
        SwarmError: NOT_FOUND or INVALID_ARGUMENT for a name; FAILED_PRECONDITION for an isolated stack's network.
    """
    if not spec.task.networks:
        return spec
    resolved = resolve_attachments(view, spec.task.networks)
    spec = msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, networks=resolved))
    drill.check_networks(view, spec)
    return spec


def resolve_attachments(view: StoreView, networks: tuple[NetworkAttachment, ...]) -> tuple[NetworkAttachment, ...]:
    """Return the attachments with network names resolved to ids.

    Raises:
        SwarmError: NOT_FOUND or INVALID_ARGUMENT for a bad name, or for one network attached under two names.
    """
    resolved = tuple(_resolve_attachment(view, attachment) for attachment in networks)
    targets = [attachment.target for attachment in resolved]
    for attachment, given in zip(resolved, networks, strict=True):
        if targets.count(attachment.target) > 1:
            raise invalid(f"network {given.target} is attached twice under different names: remove one")
    return resolved


def check_feature_levels(view: StoreView, spec: ServiceSpec) -> None:
    """Raise FAILED_PRECONDITION if the spec sets a field that some manager is too old to store."""
    for feature, needed in required_levels(spec):
        require_feature_level(get_cluster(view), feature, needed)


def _resolve_attachment(view: StoreView, attachment: NetworkAttachment) -> NetworkAttachment:
    if attachment.target in PREDEFINED:
        return attachment
    return msgspec.structs.replace(attachment, target=find_referenced(view, NETWORKS, attachment.target).id)


def check_ports(view: StoreView, spec: ServiceSpec, service_id: str) -> None:
    """Raise ALREADY_EXISTS for the first of a service's `port_conflicts`."""
    if spec.endpoint.ports:
        for problem in port_conflicts(
            view, spec, (service for service in view.all(SERVICES) if service.id != service_id)
        ):
            raise SwarmError(Code.ALREADY_EXISTS, problem.message)


def port_conflicts(view: StoreView, spec: ServiceSpec, others: Iterable[Service]) -> Iterator[Problem]:
    """Yield the ports that another service has requested or been allocated, or that the mesh uses.

    Two services may publish the same port in host mode, since their tasks are then placed on different nodes.
    """
    requested = {f"endpoint.ports[{number}]": port for number, port in enumerate(spec.endpoint.ports) if port.published}
    if not requested:
        return
    mesh = get_cluster(view).spec.mesh
    for path, port in requested.items():
        if mesh is not None and (port.published, port.transport) == (mesh.port, Transport.UDP):
            yield Problem(path, f"port {mesh.port}/udp is used by the mesh: publish another port")
    numbers = {port.published for port in requested.values()}
    for other in others:
        for other_port in _published_ports(other):
            if other_port.published not in numbers:
                continue
            for path, port in requested.items():
                if published_ports_conflict(port, other_port):
                    mode_note = " in host mode" if other_port.mode is PublishMode.HOST else ""
                    owner = f"service {other.name}" if may_see(other) else "a service of another stack"
                    yield Problem(
                        path,
                        f"port {port.published}/{enum_name(port.transport)} is already published{mode_note} by "
                        f"{owner}: choose another port, or remove that service",
                    )


def _published_ports(service: Service) -> Iterator[ServicePort]:
    """Yield the ports that a service requests, and those allocated to it dynamically.

    A port that it no longer requests counts as free, even if the allocator has not released it yet.
    """
    requested = service.spec.endpoint.ports
    yield from requested
    dynamic = {(port.target, port.transport) for port in requested if port.publish and not port.published}
    yield from (port for port in service.endpoint.ports if (port.target, port.transport) in dynamic)


def service_warnings(view: StoreView, spec: ServiceSpec) -> list[str]:
    """Return warnings for a spec that was just stored, or that a transaction is about to store.

    They say why no current node can run the service's tasks or serve its routes, and what happens to its data.
    """
    nodes = [n for n in view.all(NODES) if n.description.hostname]
    if not nodes:
        return []
    missing = [
        needed
        for needed in needed_capabilities(spec.task, required_capabilities_by_network(view))
        if not any(provides(n.description.capabilities, needed) for n in nodes)
    ]
    if Capability.CONTAINER in missing:
        missing = [Capability.CONTAINER]  # networks and limits are then usually missing for the same reason
    warnings = list(map(missing_capability_warning, missing))
    if warnings and all(":" in node.data_addr for node in nodes):
        warnings.append(
            "nodes with only IPv6 need the mesh for containers and networks: run `swarmpy swarm update --mesh`"
        )
    if spec.mode.kind.is_global and not desired_node_ids(spec.task.placement, nodes):
        warnings.append("no node is currently eligible for the service: its tasks start as soon as one is")
    reserved = spec.task.reservations
    if not any(_has_capacity(n, reserved.nano_cpus, reserved.memory_bytes) for n in nodes):
        warnings.append(
            "no node is large enough for the reservation "
            f"({reserved.nano_cpus / 1e9:g} CPUs, {reserved.memory_bytes} bytes of memory): the tasks will wait"
        )
    named = view.find(SERVICES, "name", spec.name)
    before = next((service.previous_spec if service.spec == spec else service.spec for service in named), None)
    warnings += spec_warnings(view, spec, before)
    return [*warnings, *_autoscaling_warnings(spec), *route_warnings(view, spec)]


def preview_warnings(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield the warnings that a write of the spec would return, and what the scheduler would report only afterwards."""
    yield from service_warnings(view, spec)
    placement = spec.task.placement
    is_unmet = all(explain_placement_mismatch(placement, node) for node in view.all(NODES))
    if placement.constraints and is_unmet and not spec.mode.kind.is_global:
        yield f"no node meets the constraints ({', '.join(placement.constraints)}): the tasks will wait"


def _autoscaling_warnings(spec: ServiceSpec) -> Iterator[str]:
    if spec.autoscaling is None:
        return
    if not spec.mode.replicas:
        yield "with 0 replicas the service is stopped, and neither load nor clients start it: scale it to 1"
    elif spec.autoscaling.idle_after_s and any(network.target not in PREDEFINED for network in spec.task.networks):
        yield (
            "tasks that call the service over its networks neither keep it up nor wake it, so it can stop while they "
            "use it: if there are any, let them use its route or published port, or remove the idle time"
        )


def _has_capacity(node: Node, nano_cpus: int, memory_bytes: int) -> bool:
    have = node.description.resources
    return have.nano_cpus >= nano_cpus and have.memory_bytes >= memory_bytes
