"""IPv6 access to node ports that nftables forwards to a single task.

The DNAT rules cover only IPv4, so the load balancer proxies IPv6 clients to the same port over IPv4. The rules
therefore remain the only authority on which task has the port, and for how long.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Protocol

from swarmpy.model.networking.endpoints import Backend, HostPort, PublishMode, ServiceEndpoint, ServicePort, Transport
from swarmpy.model.networking.port_sources import ANY
from swarmpy.worker.dataplane.listeners import ListenerSpec, ListenerSpecs
from swarmpy.worker.dataplane.protocol import NodePort, TaskNamespace
from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.machine.publish_addresses import EVERY_IPV6_ADDRESS


class BackendRegistry(Protocol):
    """The subset of the load balancer that this module uses."""

    def apply(
        self,
        services: Mapping[str, ServiceEndpoint],
        backends: Mapping[str, tuple[Backend, ...]],
    ) -> None: ...

    def remove_service(self, service_id: str) -> None: ...


class TaskPortForwarder:
    """Registers each node port with the load balancer as a pseudo-service whose only backend is the node itself."""

    def __init__(self, balancer: BackendRegistry, data_address: str) -> None:
        self._balancer = balancer
        self._data_address = data_address
        self._ports: frozenset[NodePort] = frozenset()

    def sync(self, tasks: Iterable[TaskNamespace]) -> bool:
        """Register the node ports of `tasks` with the load balancer, and remove the node ports that are gone.

        `tasks` must list all of the node's tasks. Return whether the result of `desired_listeners()` has changed.
        """
        before, self._ports = self._ports, frozenset(port for task in tasks for port in task.ports)
        services = {
            _service_name(port): ServiceEndpoint(_service_name(port), _service_name(port))
            for port in self._ports - before
        }
        if services:
            backends = {_service_name(port): (self._make_backend(port),) for port in self._ports - before}
            self._balancer.apply(services, backends)
        for port in before - self._ports:
            self._balancer.remove_service(_service_name(port))
        return self._ports != before

    def desired_listeners(self) -> ListenerSpecs:
        """Return the desired IPv6 listeners. On a host without IPv6 they are never bound."""
        return {
            ListenKey(EVERY_IPV6_ADDRESS, p.port, p.transport): ListenerSpec(_service_name(p), _to_service_port(p))
            for p in self._ports
        }

    def _make_backend(self, port: NodePort) -> Backend:
        host_port = HostPort(target=port.port, port=port.port, transport=_to_service_port(port).transport)
        return Backend(
            _service_name(port), _service_name(port), slot=1, node_id="", address=self._data_address, ports=(host_port,)
        )


def _service_name(port: NodePort) -> str:
    return f"node port {port.port}/{port.transport}"


def _to_service_port(port: NodePort) -> ServicePort:
    transport = Transport[port.transport.upper()]
    # A port with a list has its clients checked, and the guard's record then has the real list.
    return ServicePort(port.port, port.port, transport, mode=PublishMode.HOST, allow=(ANY,))
