"""Tests of published port allocation per bind address."""

from __future__ import annotations

from swarmpy.manager.allocator.endpoints import EndpointPools, allocate_endpoint
from swarmpy.manager.allocator.pools import PortPool
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, ServiceSpec
from swarmpy.model.workload.service import Endpoint, Service


def service(*ports: PortSpec) -> Service:
    return Service(id="s", spec=ServiceSpec(name="web", endpoint=EndpointSpec(ports=ports)))


def test_port_can_be_allocated_once_per_address() -> None:
    numbers = PortPool(1, 3)
    assert numbers.reserve(1, "10.0.0.5")
    assert numbers.reserve(1, "10.0.0.6")
    assert not numbers.reserve(1, "10.0.0.5")
    assert not numbers.reserve(1, ""), "a data address may be one of them"
    assert not numbers.reserve(1, "0.0.0.0")
    numbers.release(1, "10.0.0.6")
    assert numbers.allocate() == 2, "what is had somewhere is not free"
    numbers.release(1, "10.0.0.5")
    assert [numbers.allocate(), numbers.allocate(), numbers.allocate()] == [3, 1, None]


def test_host_mode_ports_are_excluded_from_dynamic_allocation() -> None:
    numbers = PortPool(1, 2)
    numbers.reserve_host_port(1)
    numbers.reserve_host_port(1)
    assert [numbers.allocate(), numbers.allocate()] == [2, None]
    numbers.release_host_port(1)
    assert numbers.allocate() is None
    numbers.release_host_port(1)
    numbers.release_host_port(1)  # once too often
    assert numbers.allocate() == 1


def test_service_ports_are_allocated_and_released_per_address() -> None:
    pools = EndpointPools()
    chosen = service(PortSpec(target=80, published=8080, address="10.0.0.5"))
    first = allocate_endpoint(chosen, pools)
    assert first.endpoint.ports[0].address == "10.0.0.5"
    assert allocate_endpoint(chosen, pools).problem == "port 8080/tcp is published by another service"
    pools.release(first.endpoint)
    assert not allocate_endpoint(chosen, pools).problem


def test_services_can_share_a_host_mode_port() -> None:
    pools = EndpointPools()
    on_host = service(PortSpec(target=80, published=30000, mode=PublishMode.HOST), PortSpec(target=81))
    given = [allocate_endpoint(on_host, pools).endpoint for _ in range(2)]
    assert [[p.published for p in endpoint.ports] for endpoint in given] == [[30000, 30001], [30000, 30002]]
    for endpoint in given:
        pools.release(endpoint)
    assert allocate_endpoint(service(PortSpec(target=1, published=30000)), pools).endpoint != Endpoint()
