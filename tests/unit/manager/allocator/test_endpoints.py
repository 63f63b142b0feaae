"""Tests of VIP index and published port allocation."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.manager.allocator.endpoints import FIRST_DYNAMIC_PORT, LAST_DYNAMIC_PORT, EndpointPools, allocate_endpoint
from swarmpy.manager.allocator.pools import IntegerPool
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, ServiceSpec
from swarmpy.model.states import EndpointMode
from swarmpy.model.workload.service import Endpoint, Service


def service(*ports: PortSpec, endpoint: Endpoint | None = None, mode: EndpointMode = EndpointMode.VIP) -> Service:
    spec = ServiceSpec(name="web", endpoint=EndpointSpec(mode=mode, ports=ports))
    return Service(id="s", spec=spec, endpoint=endpoint or Endpoint())


def test_fixed_port_is_kept_and_dynamic_port_is_allocated() -> None:
    given_ports = allocate_endpoint(service(PortSpec(target=80), PortSpec(target=81, published=30000)), EndpointPools())
    assert not given_ports.problem
    published = {p.target: p.published for p in given_ports.endpoint.ports}
    assert published == {81: 30000, 80: 30001}
    assert given_ports.endpoint.vip_index == 1


def test_adding_a_port_keeps_existing_allocations() -> None:
    pools = EndpointPools()
    first = allocate_endpoint(service(PortSpec(target=80)), pools).endpoint
    other = allocate_endpoint(service(PortSpec(target=90)), pools).endpoint
    again = allocate_endpoint(service(PortSpec(target=70), PortSpec(target=80), endpoint=first), pools).endpoint
    assert again.vip_index == first.vip_index
    assert first.ports[0] in again.ports
    assert not {p.published for p in again.ports} & {p.published for p in other.ports}


def test_port_conflict_fails_without_changes() -> None:
    pools = EndpointPools()
    allocate_endpoint(service(PortSpec(target=80, published=8080)), pools)
    second = allocate_endpoint(service(PortSpec(target=80, published=8080)), pools)
    assert second.problem == "port 8080/tcp is published by another service"
    assert second.endpoint == Endpoint()
    assert pools.vips.reserve(2)


def test_unpublished_port_gets_no_number() -> None:
    endpoint = allocate_endpoint(service(PortSpec(target=80, publish=False)), EndpointPools()).endpoint
    assert endpoint.ports[0].published == 0


def test_dnsrr_service_gets_no_vip_index() -> None:
    assert allocate_endpoint(service(mode=EndpointMode.DNSRR), EndpointPools()).endpoint.vip_index == 0


def test_port_exhaustion_message_suggests_a_fix() -> None:
    pools = EndpointPools()
    for _ in range(FIRST_DYNAMIC_PORT, LAST_DYNAMIC_PORT + 1):
        pools.ports[Transport.TCP].allocate()
    assert "specify a published port" in allocate_endpoint(service(PortSpec(target=80)), pools).problem


@given(st.lists(st.one_of(st.none(), st.integers(0, 9)), max_size=40))
def test_pool_never_allocates_a_number_twice(steps: list[int | None]) -> None:
    pool, held = IntegerPool(0, 5), set[int]()
    for step in steps:
        if step is None:
            number = pool.allocate()
            assert (number is None) == (held >= set(range(6)))
            if number is not None:
                assert number not in held
                held.add(number)
        elif step in held:
            assert not pool.reserve(step)
            pool.release(step)
            held.remove(step)
        else:
            assert pool.reserve(step)
            held.add(step)


def test_released_number_is_reused_last() -> None:
    pool = IntegerPool(1, 3)
    assert [pool.allocate(), pool.allocate()] == [1, 2]
    pool.release(1)
    assert [pool.allocate(), pool.allocate(), pool.allocate()] == [3, 1, None]
