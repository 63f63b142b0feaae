"""Tests of the TCP probes that decide which backends DNAT may use."""

from __future__ import annotations

import asyncio
import itertools
import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest

from swarmpy.model.networking.endpoints import Transport
from swarmpy.util.clock import SystemClock
from swarmpy.worker.network.task_liveness import (
    FIRST_RETRY_S,
    HOSTS_PER_SECOND,
    PROBE_INTERVAL_S,
    BackendLivenessProber,
    PortAddress,
    TcpProbeResult,
    one_per_host,
    probe_ports,
)
from tests.support.clock import FakeClock, settle
from tests.support.ports import free_port

HERE, THERE = "10.83.0.1", "10.83.0.2"
ONE, TWO, FAR, FARTHER = PortAddress(HERE, 1), PortAddress(HERE, 2), PortAddress(THERE, 1), PortAddress(THERE, 2)


class Tasks:
    """Answers for all tasks: ACCEPTED but for those in `others`; counts who was asked."""

    def __init__(self) -> None:
        self.others: dict[PortAddress, TcpProbeResult] = {}
        self.asked: list[PortAddress] = []
        self.changes = 0
        self.clock = FakeClock()
        self.answering = BackendLivenessProber(self.answer, self.clock, self.changed)

    async def answer(self, places: Sequence[PortAddress]) -> dict[PortAddress, TcpProbeResult]:
        self.asked += places
        return {place: self.others.get(place, TcpProbeResult.ACCEPTED) for place in places}

    def changed(self) -> None:
        self.changes += 1


@asynccontextmanager
async def asked() -> AsyncIterator[Tasks]:
    tasks = Tasks()
    async with asyncio.TaskGroup() as group:
        life = group.create_task(tasks.answering.run())
        yield tasks
        life.cancel()


async def test_new_backend_is_probed_at_once_and_until_it_accepts() -> None:
    async with asked() as tasks:
        tasks.others = {TWO: TcpProbeResult.REFUSED}
        tasks.answering.set_backends(frozenset({ONE, TWO}))
        await settle()
        assert (tasks.answering.ready, tasks.changes) == (frozenset({ONE}), 1)
        tasks.others = {}
        await tasks.clock.advance(FIRST_RETRY_S)
        assert (tasks.answering.ready, tasks.changes) == (frozenset({ONE, TWO}), 2)
        tasks.answering.set_backends(frozenset({TWO}))
        assert tasks.answering.ready == {TWO}


async def test_udp_backend_is_ready_if_its_host_responds() -> None:
    """Who would be asked by UDP could not tell that from a client."""
    near, far = (PortAddress(address, 1, Transport.UDP) for address in (HERE, THERE))
    async with asked() as tasks:
        tasks.others = {near: TcpProbeResult.REFUSED, far: TcpProbeResult.NONE}
        tasks.answering.set_backends(frozenset({near, far}))
        await settle()
        assert tasks.answering.ready == {near}


async def test_one_task_per_host_is_probed_each_second() -> None:
    async with asked() as tasks:
        tasks.answering.set_backends(frozenset({ONE, TWO, FAR, FARTHER}))
        await settle()
        tasks.asked.clear()
        await tasks.clock.advance(2 * PROBE_INTERVAL_S)
        assert sorted(tasks.asked) == [ONE, TWO, FAR, FARTHER]


async def test_every_task_is_eventually_probed_in_a_large_cluster() -> None:
    tasks_of = [[PortAddress(f"10.83.1.{machine}", port) for port in (1, 2)] for machine in range(2 * HOSTS_PER_SECOND)]
    async with asked() as tasks:
        tasks.answering.set_backends(frozenset(itertools.chain(*tasks_of)))
        await settle()
        tasks.asked.clear()
        await tasks.clock.advance(6 * PROBE_INTERVAL_S)
        assert set(tasks.asked) == set(itertools.chain(*tasks_of))


async def test_tasks_of_an_unresponsive_host_are_excluded_together() -> None:
    async with asked() as tasks:
        tasks.answering.set_backends(frozenset({ONE, FAR, FARTHER}))
        await settle()
        tasks.others = dict.fromkeys((FAR, FARTHER), TcpProbeResult.NONE)
        await tasks.clock.advance(PROBE_INTERVAL_S)
        assert tasks.answering.ready == {ONE}
        tasks.asked.clear()
        await tasks.clock.advance(PROBE_INTERVAL_S)
        assert len({FAR, FARTHER}.intersection(tasks.asked)) == 1, "one speaks for the machine"
        tasks.others = {}
        await tasks.clock.advance(2 * PROBE_INTERVAL_S)
        assert tasks.answering.ready == {ONE, FAR, FARTHER}


def test_probes_rotate_through_each_hosts_tasks() -> None:
    assert [one_per_host([TWO, ONE, FAR], turn) for turn in (0, 1)] == [[ONE, FAR], [TWO, FAR]]
    assert one_per_host([], 3) == []


async def test_task_does_not_see_the_probe() -> None:
    with socket.create_server(("127.0.0.1", 0)) as task:
        there, gone = PortAddress(*task.getsockname()), PortAddress("127.0.0.1", free_port())
        answers = await probe_ports([there, gone], source="127.0.0.1", clock=SystemClock())
        assert answers == {there: TcpProbeResult.ACCEPTED, gone: TcpProbeResult.REFUSED}
        task.setblocking(False)
        with pytest.raises(BlockingIOError):
            task.accept()
    assert await probe_ports([], source="127.0.0.1", clock=SystemClock()) == {}


async def test_unroutable_task_gives_no_response() -> None:
    nowhere = PortAddress("127.255.255.255", 80)  # the kernel refuses this one at once, as without a route
    with socket.create_server(("127.0.0.1", 0)) as task:
        there = PortAddress(*task.getsockname())
        answers = await probe_ports([nowhere, there], source="127.0.0.1", clock=SystemClock())
    assert answers == {nowhere: TcpProbeResult.NONE, there: TcpProbeResult.ACCEPTED}


async def test_ready_tasks_of_an_idle_host_are_probed_only_once_it_gets_traffic() -> None:
    async with asked() as tasks:
        idle = {THERE}
        tasks.answering.follow_idle_hosts(lambda: idle)
        tasks.answering.set_backends(frozenset({ONE, FAR}))
        await tasks.clock.advance(5 * PROBE_INTERVAL_S)
        assert (tasks.answering.ready, tasks.asked.count(FAR)) == ({ONE, FAR}, 1)
        tasks.others = {FAR: TcpProbeResult.REFUSED}
        idle.clear()
        await tasks.clock.advance(PROBE_INTERVAL_S)
        assert tasks.answering.ready == {ONE}
