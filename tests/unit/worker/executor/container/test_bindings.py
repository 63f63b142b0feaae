"""Host port reservations for standalone containers."""

from __future__ import annotations

import random
import socket
from collections.abc import Iterator

import msgspec
import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import PublishMode, ServicePort
from swarmpy.parsing.bindings import parse_binding
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.container.bindings import PortReservations
from swarmpy.worker.executor.ports import BLOCK_SIZE, PortPool
from tests.support.clock import FakeClock
from tests.unit.worker.executor.test_plan import assignment

ADDRESS = "127.61.7.1"


def pool() -> PortPool:
    return PortPool(ADDRESS, clock=FakeClock(), rng=random.Random(1), ephemeral=range(32768, 60999))


@pytest.fixture
def ports() -> Iterator[PortPool]:
    made = pool()
    yield made
    made.close()


def bindings() -> PortReservations:
    return PortReservations(pool())


def asking(text: str) -> Assignment:
    return msgspec.structs.replace(assignment(), bindings=parse_binding(f"{ADDRESS}:{text}"))


def test_port_range_gives_each_container_the_next_free_port() -> None:
    some, one = bindings(), asking("9200-9202:80")
    with socket.socket() as other:
        other.bind((ADDRESS, 9201))
        first, second = some.reserve(one, ()), some.reserve(one, ())
        assert [(port.port, port.target) for port in (*first, *second)] == [(9200, 80), (9202, 80)]
        with pytest.raises(SwarmError, match=f"all tcp ports from 9200 to 9202 on {ADDRESS} are already allocated"):
            some.reserve(one, ())
        some.release(one, second)
        assert some.reserve(one, ()) == second


def test_ports_from_a_previous_worker_stay_reserved() -> None:
    before, after, one = bindings(), bindings(), asking("9200-9201:80")
    held = before.reserve(one, ())
    assert after.reserve(one, held) == held
    assert after.reserve(one, ())[0].port == 9201


def test_service_task_does_not_get_a_standalone_containers_port(ports: PortPool) -> None:
    """Nothing listens on such a port, which the kernel leads on: binding it tells nobody that it is taken."""
    some = PortReservations(ports)
    (first,) = ports.allocate([ServicePort(target=80)])
    ports.release([first])
    block = first.port // BLOCK_SIZE * BLOCK_SIZE
    all_of_it = [asking(f"{number}:80") for number in range(block, block + BLOCK_SIZE)]
    held = [some.reserve(one, ()) for one in all_of_it]
    (other,) = ports.allocate([ServicePort(target=80)])
    assert other.port not in range(block, block + BLOCK_SIZE)
    published = ServicePort(target=80, published=block, mode=PublishMode.HOST)
    with pytest.raises(SwarmError, match="a standalone container is using it") as refused:
        ports.allocate([published])
    assert not refused.value.retryable, "that container may run for ever, and other nodes have the port"
    some.release(all_of_it[0], held[0])
    assert ports.allocate([published])[0].port == block
