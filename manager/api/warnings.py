"""Warnings for services that are valid, but cannot be scheduled yet or may stop unexpectedly."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.api.routes import route_warnings
from swarmpy.manager.policy.data_moves import spec_warnings
from swarmpy.manager.policy.network_requirements import required_capabilities_by_network
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.network import PREDEFINED
from swarmpy.model.node import Node
from swarmpy.model.required_capabilities import missing_capability_warning, needed_capabilities, provides
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.wishes import desired_node_ids


def service_warnings(view: StoreView, spec: ServiceSpec) -> list[str]:
    """Return warnings for a spec that was just stored.

    They say why no current node can run the service's tasks or serve its routes, and what happens to its data.
    """
    nodes = [n for n in view.all(NODES) if n.description.hostname]
    if not nodes:
        return []
    warnings = [
        missing_capability_warning(needed)
        for needed in needed_capabilities(spec.task, required_capabilities_by_network(view))
        if not any(provides(n.description.capabilities, needed) for n in nodes)
    ]
    if spec.mode.kind.is_global and not desired_node_ids(spec.task.placement, nodes):
        warnings.append("no node is currently eligible for the service: its tasks start as soon as one is")
    reserved = spec.task.reservations
    if not any(_has_capacity(n, reserved.nano_cpus, reserved.memory_bytes) for n in nodes):
        warnings.append(
            "no node is large enough for the reservation "
            f"({reserved.nano_cpus / 1e9:g} CPUs, {reserved.memory_bytes} bytes of memory): the tasks will wait"
        )
    before = next((service.previous_spec for service in view.find(SERVICES, "name", spec.name)), None)
    warnings += spec_warnings(view, spec, before)
    return [*warnings, *_autoscaling_warnings(spec), *route_warnings(view, spec)]


def _autoscaling_warnings(spec: ServiceSpec) -> Iterator[str]:
    if spec.autoscaling is None:
        return
    if not spec.mode.replicas:
        yield "with 0 replicas the service is stopped, and neither load nor clients start it: scale it to 1"
    elif spec.autoscaling.idle_after_s and any(one.target not in PREDEFINED for one in spec.task.networks):
        yield (
            "tasks that call the service over its networks neither keep it up nor wake it, so it can stop while they "
            "use it: if there are any, let them use its route or published port, or remove the idle time"
        )


def _has_capacity(node: Node, nano_cpus: int, memory_bytes: int) -> bool:
    have = node.description.resources
    return have.nano_cpus >= nano_cpus and have.memory_bytes >= memory_bytes
