"""Allocation of a service's VIP index and published ports from the pools. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from swarmpy.manager.allocator.pools import IntegerPool, PortPool
from swarmpy.model.networking.endpoints import PublishMode, ServicePort, Transport
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec
from swarmpy.model.states import EndpointMode
from swarmpy.model.workload.service import Endpoint, Service

FIRST_DYNAMIC_PORT: Final = 30000
LAST_DYNAMIC_PORT: Final = 32767
LAST_VIP_INDEX: Final = 65000


@dataclass
class EndpointPools:
    """The cluster's pools of VIP indexes and, per transport protocol, published ports."""

    vips: IntegerPool = field(default_factory=lambda: IntegerPool(1, LAST_VIP_INDEX))
    ports: dict[Transport, PortPool] = field(
        default_factory=lambda: {t: PortPool(FIRST_DYNAMIC_PORT, LAST_DYNAMIC_PORT) for t in Transport}
    )

    def reserve(self, endpoint: Endpoint) -> None:
        """Mark a service's existing VIP index and ports as in use."""
        if endpoint.vip_index:
            self.vips.reserve(endpoint.vip_index)
        for port in endpoint.ports:
            if port.published and port.mode is PublishMode.HOST:
                self.ports[port.transport].reserve_host_port(port.published)
            elif port.published:
                self.ports[port.transport].reserve(port.published, port.address)

    def release(self, endpoint: Endpoint) -> None:
        """Release a service's VIP index and ports."""
        if endpoint.vip_index:
            self.vips.release(endpoint.vip_index)
        for port in endpoint.ports:
            if port.published and port.mode is PublishMode.HOST:
                self.ports[port.transport].release_host_port(port.published)
            elif port.published:
                self.ports[port.transport].release(port.published, port.address)


@dataclass(frozen=True)
class EndpointAllocationResult:
    """The result of an allocation: the new endpoint, or the old one and an error message."""

    endpoint: Endpoint
    problem: str = ""


def allocate_endpoint(service: Service, pools: EndpointPools) -> EndpointAllocationResult:
    """Allocate an endpoint for the service's current spec from `pools`.

    Existing allocations that are still needed are kept, so adding a port does not change a dynamic port. On failure
    nothing changes.
    """
    spec, old = service.spec.effective_endpoint, service.endpoint
    pools.release(old)
    undo: list[Callable[[], None]] = []
    try:
        endpoint = Endpoint(
            vip_index=_allocate_vip(spec, old, pools, undo),
            ports=tuple(_allocate_port(port, old, pools, undo) for port in _sort_fixed_first(spec.ports)),
        )
    except _PoolExhausted as exhausted:
        for release in undo:
            release()
        pools.reserve(old)
        return EndpointAllocationResult(old, str(exhausted))
    return EndpointAllocationResult(endpoint)


class _PoolExhausted(Exception):  # noqa: N818  # a signal inside this module, not an error that anybody sees
    pass


def _allocate_vip(spec: EndpointSpec, old: Endpoint, pools: EndpointPools, undo: list[Callable[[], None]]) -> int:
    if spec.mode is EndpointMode.DNSRR:
        return 0
    previous = old.vip_index if old.vip_index and pools.vips.reserve(old.vip_index) else 0
    index = previous or pools.vips.allocate()
    if index is None:
        raise _PoolExhausted("no virtual IP is available: remove a service, or use --endpoint-mode dnsrr")
    undo.append(partial(pools.vips.release, index))
    return index


def _allocate_port(port: PortSpec, old: Endpoint, pools: EndpointPools, undo: list[Callable[[], None]]) -> ServicePort:
    published = port.published
    numbers = pools.ports[port.transport]
    if port.publish and port.mode is PublishMode.INGRESS:
        if not published:
            published = _allocate_dynamic_port(port, old, numbers)
        elif not numbers.reserve(published, port.address):
            raise _PoolExhausted(f"port {published}/{port.transport.name.lower()} is published by another service")
        undo.append(partial(numbers.release, published, port.address))
    elif port.publish and published:
        numbers.reserve_host_port(published)
        undo.append(partial(numbers.release_host_port, published))
    return ServicePort(
        target=port.target,
        published=published if port.publish else 0,
        transport=port.transport,
        app_protocol=port.app_protocol,
        mode=port.mode,
        name=port.name,
        address=port.address if port.publish else "",
        proxy_protocol=port.proxy_protocol,
        allow=port.allow,
    )


def _allocate_dynamic_port(port: PortSpec, old: Endpoint, numbers: PortPool) -> int:
    for previous in old.ports:
        dynamic = FIRST_DYNAMIC_PORT <= previous.published <= LAST_DYNAMIC_PORT and previous.mode is PublishMode.INGRESS
        same = dynamic and (previous.target, previous.transport) == (port.target, port.transport)
        if same and numbers.reserve(previous.published, port.address):
            return previous.published
    number = numbers.allocate(port.address)
    if number is None:
        raise _PoolExhausted(
            f"no port is free between {FIRST_DYNAMIC_PORT} and {LAST_DYNAMIC_PORT}: specify a published port"
        )
    return number


def _sort_fixed_first(ports: Iterable[PortSpec]) -> list[PortSpec]:
    """Sort fixed ports first, so that a dynamic port cannot take a number that a fixed one requests."""
    return sorted(ports, key=lambda p: not p.published)
