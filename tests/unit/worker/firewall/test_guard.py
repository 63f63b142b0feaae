"""The port guard's control logic, with the kernel left out, and the load balancer's refusal of clients."""

from __future__ import annotations

import asyncio
import socket

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.networking.endpoints import (
    EndpointsUpdate,
    HostPort,
    NodeAddress,
    PublishMode,
    ServiceEndpoint,
    ServicePort,
    Transport,
)
from swarmpy.worker.concurrency.activities import ActivityMonitor
from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.firewall.guard import PortGuard
from swarmpy.worker.firewall.guard_plan import GuardPlan, LocalTask
from tests.support.balancer import SERVICE, TARGET, rig
from tests.support.clock import FakeClock

ADMIN = ServiceEndpoint("s", "admin", ports=(ServicePort(80, 81, mode=PublishMode.HOST, allow=("private",)),))
CONTAINER = LocalTask("a", "s", (HostPort(80, 81, address="0.0.0.0"),))
PROCESS = LocalTask("b", "other", (HostPort(80, 20001),), is_plain_process=True)


class RecordingGuard(PortGuard):
    def __init__(self, directory, tasks):
        node = NodeAddress("n", "10.0.0.1")
        saved, recovered = EndpointsUpdate(1, complete=True, services=(ADMIN,), nodes=(node,)), asyncio.Event()
        recovered.set()
        super().__init__("key", directory / "guarded", saved, lambda: tasks, recovered, FakeClock(), passes_ufw=True)
        self.plan, self.is_broken = GuardPlan(), False

    def _install(self, plan, *, verify):
        if self.is_broken:
            raise precondition("no nf_tables")
        self.plan = plan


async def test_a_process_is_guarded_from_the_saved_endpoints_before_it_starts(tmp_path):
    guard = RecordingGuard(tmp_path, [PROCESS])
    await guard.before_start(PROCESS)
    assert guard.plan.private == {(Transport.TCP, 20001)}


async def test_a_host_mode_port_stays_closed_until_its_task_has_stopped(tmp_path):
    tasks = [CONTAINER]
    guard = RecordingGuard(tmp_path, tasks)
    await guard.before_start(CONTAINER)
    guard.apply_update(EndpointsUpdate(2, removed_services=("s",)))
    await guard.enforce()
    assert [group.ports for group in guard.plan.restricted] == [{(Transport.TCP, 81)}]
    tasks.clear()
    await guard.enforce()
    assert guard.plan == GuardPlan()


async def test_a_host_mode_port_stays_closed_after_it_has_changed_and_the_worker_has_restarted(tmp_path):
    await RecordingGuard(tmp_path, [CONTAINER]).before_start(CONTAINER)
    guard = RecordingGuard(tmp_path, [CONTAINER])
    guard.apply_update(EndpointsUpdate(2, services=(replace(ADMIN, ports=(replace(ADMIN.ports[0], published=82),)),)))
    await guard.enforce()
    assert [group.ports for group in guard.plan.restricted] == [{(Transport.TCP, 81)}]


async def test_a_task_that_starts_before_its_endpoints_arrive_has_its_own_list(tmp_path):
    task = CONTAINER._replace(service_id="new", declared=ADMIN.ports)
    guard = RecordingGuard(tmp_path, [task])
    await guard.before_start(task)
    assert [group.ports for group in guard.plan.restricted] == [{(Transport.TCP, 81)}]
    opened = ServiceEndpoint("new", "admin", ports=(replace(ADMIN.ports[0], allow=("any",)),))
    for update in (EndpointsUpdate(2, services=(opened,)), EndpointsUpdate(3, removed_services=("new",))):
        guard.apply_update(update)
        await guard.enforce()
        assert guard.plan == GuardPlan()


async def test_a_task_does_not_start_if_its_restricted_port_would_be_open(tmp_path):
    guard = RecordingGuard(tmp_path, [CONTAINER])
    guard.is_broken = True
    with pytest.raises(SwarmError, match="cannot be installed: no nf_tables"):
        await guard.before_start(CONTAINER)
    guard.is_broken = False
    await guard.before_start(CONTAINER)
    assert (bool(guard.plan.restricted), guard.problem) == (True, "")


async def test_rules_that_cannot_be_installed_are_a_fault_until_they_can(tmp_path):
    guard, monitor, clock = RecordingGuard(tmp_path, [CONTAINER]), ActivityMonitor(), FakeClock()
    guard.is_broken = True
    counting = asyncio.ensure_future(monitor.run(clock, lambda: False))
    with monitor.receiving():
        for _ in range(8):
            await guard.enforce()
            await clock.advance(10)
        assert [(fault.activity, fault.problem) for fault in monitor.faults()] == [("port_guard", "no nf_tables")]
        guard.is_broken = False
        await guard.enforce()
    counting.cancel()
    assert monitor.faults() == ()


async def test_the_load_balancer_resets_a_client_that_is_not_admitted():
    async with rig() as made:
        sock = socket.create_server(("127.0.0.1", 0))
        made.key = ListenKey(*sock.getsockname())
        await made.balancer.listen(made.key, sock, SERVICE, ServicePort(TARGET, 81, allow=("private",)))
        with pytest.raises(ConnectionResetError):
            await (await made.open())[0].read()
        assert made.counters().refused == 1
