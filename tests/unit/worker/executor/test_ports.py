from __future__ import annotations

import random
import socket
import uuid
from collections.abc import Iterator
from functools import partial

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.allocator.endpoints import FIRST_DYNAMIC_PORT
from swarmpy.model.networking.endpoints import HostPort, PublishMode, ServicePort, Transport
from swarmpy.worker.executor import ports as module
from swarmpy.worker.executor.ports import BLOCK_SIZE, PORT_RANGE, QUARANTINE_S, PortPool, parse_ephemeral_range
from tests.support.clock import FakeClock
from tests.support.ports import free_port

WEB = ServicePort(target=8000)


class Pools:
    """Pools of several workers on one machine, which a test has for itself."""

    def __init__(self) -> None:
        unique = uuid.uuid4()
        self.namespace = f"test-{unique.hex}"
        # An address that only this test uses: what else runs on the machine binds ports of 127.0.0.1 at any time.
        self.address = f"127.200.{unique.bytes[0]}.{unique.bytes[1] % 254 + 1}"
        self.clock = FakeClock()
        self._open: list[PortPool] = []

    def __call__(self, *, seed: int = 1, ephemeral: range = range(32768, 61000), published_on: str = "") -> PortPool:
        pool = PortPool(
            self.address,
            clock=self.clock,
            rng=random.Random(seed),
            ephemeral=ephemeral,
            published_on=published_on,
            namespace=self.namespace,
        )
        self._open.append(pool)
        return pool

    def close(self) -> None:
        for pool in self._open:
            pool.close()


@pytest.fixture
def pools() -> Iterator[Pools]:
    pools = Pools()
    yield pools
    pools.close()


@pytest.fixture
def undisturbed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have pools take numbers that no task of another test listens at, on every address and so on theirs."""
    monkeypatch.setattr(module, "PORT_RANGE", range(61000, 65000))


def test_each_target_gets_a_free_port_of_its_own(pools: Pools) -> None:
    pool = pools()
    picked = pool.allocate([WEB, ServicePort(target=9000)]) + pool.allocate([WEB])
    numbers = [p.port for p in picked]
    assert [p.target for p in picked] == [8000, 9000, 8000]
    assert len(set(numbers)) == 3
    assert all(n in PORT_RANGE for n in numbers)


def test_one_target_has_one_number_on_both_transports(pools: Pools) -> None:
    tcp, udp = pools().allocate([ServicePort(target=53), ServicePort(target=53, transport=Transport.UDP)])
    assert tcp.port == udp.port
    assert {tcp.transport, udp.transport} == {Transport.TCP, Transport.UDP}


def test_workers_on_one_machine_never_share_a_block(pools: Pools) -> None:
    blocks = {pools(seed=1).allocate([WEB])[0].port // BLOCK_SIZE for _ in range(20)}
    assert len(blocks) == 20


def test_closed_pool_releases_its_blocks(pools: Pools) -> None:
    first = pools(seed=1)
    (port,) = first.allocate([WEB])
    first.close()
    assert pools(seed=1).allocate([WEB])[0].port // BLOCK_SIZE == port.port // BLOCK_SIZE


@pytest.mark.usefixtures("undisturbed")
def test_port_bound_by_another_program_is_skipped(pools: Pools) -> None:
    expected = pools(seed=3).allocate([WEB])[0].port
    pools.close()
    with socket.socket() as taken:
        taken.bind((pools.address, expected))
        assert pools(seed=3).allocate([WEB])[0].port == expected + 1


def test_released_port_is_quarantined(pools: Pools) -> None:
    pool = pools()
    (first,) = pool.allocate([WEB])
    pool.release([first])
    given = {p.port for p in pool.allocate([ServicePort(target=t) for t in range(1, 2 * BLOCK_SIZE)])}
    assert first.port not in given


@pytest.mark.usefixtures("undisturbed")
async def test_port_is_reusable_after_quarantine(pools: Pools) -> None:
    pool = pools()
    picked = pool.allocate([ServicePort(target=t) for t in range(1, BLOCK_SIZE + 1)])
    pool.release(picked)
    await pools.clock.advance(QUARANTINE_S)
    again = pool.allocate([ServicePort(target=t) for t in range(1, BLOCK_SIZE + 1)])
    assert {p.port for p in again} == {p.port for p in picked}


def test_ports_of_reattached_tasks_are_not_reallocated(pools: Pools) -> None:
    (port,) = pools(seed=5).allocate([WEB])
    pools.close()
    pool = pools(seed=5)
    pool.mark_allocated([port])
    assert pool.allocate([WEB])[0].port != port.port


def test_host_mode_port_is_exact_or_an_error(pools: Pools) -> None:
    pool = pools()
    number = free_port()
    with socket.socket() as taken:
        taken.bind((pools.address, number))
        host = ServicePort(target=80, published=number, mode=PublishMode.HOST)
        with pytest.raises(
            SwarmError, match=f"port {number}/tcp on {pools.address} .* another program is using"
        ) as caught:
            pool.allocate([WEB, host])
        assert caught.value.code is Code.FAILED_PRECONDITION
    assert pool.allocate([host]) == (HostPort(target=80, port=number, address=pools.address),)
    with pytest.raises(SwarmError, match="another task here still has it") as caught:
        pool.allocate([host])
    assert caught.value.retryable, "that task is ending"
    udp = ServicePort(target=80, published=number, mode=PublishMode.HOST, transport=Transport.UDP)
    assert pool.allocate([udp]) == (HostPort(target=80, port=number, transport=Transport.UDP, address=pools.address),)


def test_host_mode_port_uses_the_requested_address(pools: Pools) -> None:
    pool = pools()
    number = free_port()
    there = pools.address.rpartition(".")[0] + ".255"
    chosen = [
        ServicePort(target=80, published=number, mode=PublishMode.HOST, address=address)
        for address in (pools.address, there, "0.0.0.0")
    ]
    assert pool.allocate(chosen[:1]) == (HostPort(target=80, port=number, address=pools.address),)
    second = pool.allocate(chosen[1:2])
    with pytest.raises(SwarmError, match="another task here still has it"):
        pool.allocate(chosen[2:])
    pool.release([HostPort(target=80, port=number, address=pools.address), *second])
    assert pool.allocate(chosen[2:])[0].address == "0.0.0.0"


def test_host_mode_port_falls_back_to_the_data_address(pools: Pools) -> None:
    pool = pools(published_on="0.0.0.0")
    number = free_port()
    with socket.socket() as taken:
        taken.bind((pools.address.rpartition(".")[0] + ".255", number))
        taken.listen()
        host = ServicePort(target=80, published=number, mode=PublishMode.HOST)
        (port,) = pool.allocate([host])
        assert port.address == pools.address
        pool.release([port])
    assert pool.allocate([host])[0].address == "0.0.0.0"
    assert pool.allocate([WEB])[0].address == "", "the cluster's nodes know where it is"


def test_host_mode_port_on_a_foreign_address_is_rejected(pools: Pools) -> None:
    elsewhere = ServicePort(target=80, published=8080, mode=PublishMode.HOST, address="192.0.2.1")
    with pytest.raises(SwarmError, match="this node does not have that address") as caught:
        pools().allocate([elsewhere])
    assert caught.value.code is Code.FAILED_PRECONDITION


def test_ports_are_allocated_on_an_ipv6_address(pools: Pools) -> None:
    pools.address = "::1"
    (port,) = pools().allocate([WEB])
    with socket.socket(socket.AF_INET6) as sock:
        sock.bind(("::1", 0))
        taken = ServicePort(target=80, published=sock.getsockname()[1], mode=PublishMode.HOST, address="::1")
        with pytest.raises(SwarmError, match="another program is using it"):
            pools().allocate([taken])
    assert port.port in PORT_RANGE


def test_host_mode_without_a_number_takes_a_free_one(pools: Pools) -> None:
    (port,) = pools().allocate([ServicePort(target=80, mode=PublishMode.HOST, address="0.0.0.0")])
    assert port.port in PORT_RANGE
    assert port.address == "0.0.0.0"


def test_target_gets_one_host_port_per_published_port(pools: Pools) -> None:
    pool = pools()
    numbers = sorted((free_port(), free_port()))
    on_host = [ServicePort(target=80, published=number, mode=PublishMode.HOST) for number in (0, *numbers)]
    picked = pool.allocate([*on_host, ServicePort(target=80, transport=Transport.UDP)])
    tcp = [port.port for port in picked if port.transport is Transport.TCP]
    udp = [port.port for port in picked if port.transport is Transport.UDP]
    assert (tcp[1:], udp) == (numbers, tcp[:1]), "one target has one number by both"
    assert tcp[0] in PORT_RANGE
    pool.release(picked)
    assert pool.allocate(on_host[1:]), "all were given back"


def test_port_exhaustion_is_reported(pools: Pools, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PORT_RANGE", PORT_RANGE[:BLOCK_SIZE])
    pool = pools()
    pool.mark_allocated(HostPort(target=1, port=n) for n in PORT_RANGE[:BLOCK_SIZE])
    with pytest.raises(SwarmError, match="no host port is free") as caught:
        pool.allocate([WEB])
    assert caught.value.code is Code.RESOURCE_EXHAUSTED


def test_ephemeral_ports_are_avoided(pools: Pools) -> None:
    pool = pools(ephemeral=range(21000, 61000))
    picked = pool.allocate([ServicePort(target=t) for t in range(1, 5 * BLOCK_SIZE)])
    assert max(p.port for p in picked) < 21000
    assert pools(ephemeral=range(1024, 65536)).allocate([WEB])


def test_published_port_range_is_avoided() -> None:
    assert PORT_RANGE.stop <= FIRST_DYNAMIC_PORT


def test_ephemeral_range_is_parsed() -> None:
    assert parse_ephemeral_range("32768\t60999\n") == range(32768, 61000)
    assert parse_ephemeral_range("nonsense") == range(0)


def test_dynamic_port_avoids_the_tasks_fixed_ports(pools: Pools) -> None:
    pool = pools()
    with socket.socket() as taken:
        taken.bind((pools.address, 0))
        number = taken.getsockname()[1]
    host = partial(ServicePort, mode=PublishMode.HOST)
    udp = host(target=80, published=number, transport=Transport.UDP)
    for other in (host(target=80, published=number), host(target=81, published=number)):
        for free in (host(target=80), ServicePort(target=80)):
            picked = pool.allocate((free, other, udp))
            assert [port.port for port in picked].count(number) == 2
            pool.release(picked)
