"""Conflict checks for the published ports of services."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.visibility import may_see
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.endpoints import PublishMode, ServicePort, published_ports_conflict
from swarmpy.model.service import Service
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import enum_name


def check_ports(view: StoreView, spec: ServiceSpec, service_id: str) -> None:
    """Reject a port that another service has requested or been allocated.

    Two services may publish the same port in host mode, since their tasks are then placed on different nodes.

    Raises:
        SwarmError: ALREADY_EXISTS.
    """
    requested = [port for port in spec.endpoint.ports if port.published]
    if not requested:
        return
    numbers = {port.published for port in requested}
    for other in view.all(SERVICES):
        if other.id == service_id:
            continue
        for other_port in _published_ports(other):
            if other_port.published not in numbers:
                continue
            for port in requested:
                if published_ports_conflict(port, other_port):
                    mode_note = " in host mode" if other_port.mode is PublishMode.HOST else ""
                    owner = f"service {other.name}" if may_see(other) else "a service of another stack"
                    raise SwarmError(
                        Code.ALREADY_EXISTS,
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
