"""Tests of reconciling the manager process with the role in the node's certificate."""

from __future__ import annotations

import asyncio

from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import NodeRole
from swarmpy.worker.membership.role_reconciler import RETRY_S, ManagerRoleReconciler
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops


class FakeManager:
    def __init__(self) -> None:
        self.calls: list[str] = []
        self.failures: list[Exception] = []
        self.fails_at: set[str] = set()
        self.role = NodeRole.WORKER
        self.lock = asyncio.Lock()

    async def run(self) -> None:
        await self._note("run")

    async def stop(self) -> None:
        await self._note("stop")

    async def erase(self) -> None:
        await self._note("forget")

    async def _note(self, call: str) -> None:
        assert self.lock.locked(), "nothing else starts or stops it meanwhile"
        self.calls.append(call)
        if self.failures:
            raise self.failures.pop(0)
        if call in self.fails_at:
            raise SwarmError(Code.UNAVAILABLE, "the supervisor is away")


def duty_of(manager: FakeManager, clock: FakeClock) -> ManagerRoleReconciler:
    return ManagerRoleReconciler(manager, lambda: manager.role, clock, manager.lock)


async def test_role_is_reconciled_at_startup() -> None:
    for role, call in ((NodeRole.MANAGER, "run"), (NodeRole.WORKER, "forget")):
        manager, clock = FakeManager(), FakeClock()
        manager.role = role
        async with run_control_loops(duty_of(manager, clock)):
            await clock.advance(100.0)
        assert manager.calls == [call]


async def test_clone_stops_its_manager_and_keeps_the_state() -> None:
    manager, clock = FakeManager(), FakeClock()
    reconciler = ManagerRoleReconciler(manager, lambda: NodeRole.MANAGER, clock, manager.lock, is_clone=lambda: True)
    async with run_control_loops(reconciler):
        await settle()
    assert manager.calls == ["stop"]


async def test_role_change_is_applied() -> None:
    manager, clock = FakeManager(), FakeClock()
    duty = duty_of(manager, clock)
    async with run_control_loops(duty):
        for role in (NodeRole.MANAGER, NodeRole.WORKER):
            manager.role = role
            duty.trigger()
            await settle()
    assert manager.calls == ["forget", "run", "forget"]


async def test_failure_is_retried() -> None:
    manager, clock = FakeManager(), FakeClock()
    manager.role = NodeRole.MANAGER
    manager.failures = [SwarmError(Code.UNAVAILABLE, "the supervisor is away")] * 2
    async with run_control_loops(duty_of(manager, clock)):
        await clock.advance(10 * RETRY_S)
    assert manager.calls == ["run"] * 3


async def test_rejoin_erases_and_restarts_despite_failures() -> None:
    manager, clock = FakeManager(), FakeClock()
    duty = duty_of(manager, clock)
    manager.role = NodeRole.MANAGER
    async with run_control_loops(duty):
        await clock.advance(RETRY_S)
        failure = SwarmError(Code.UNAVAILABLE, "the supervisor is away")
        manager.failures = [failure]
        duty.request_rejoin()
        await clock.advance(10 * RETRY_S)
        assert manager.calls == ["run", "forget", "forget", "run"]
        duty.trigger()
        await settle()
    assert manager.calls[4:] == ["run"], "once is enough"


async def test_rejoin_waits_for_the_lock_then_erases_and_starts() -> None:
    manager, clock = FakeManager(), FakeClock()
    duty = duty_of(manager, clock)
    manager.role = NodeRole.MANAGER
    manager.fails_at = {"run"}
    await manager.lock.acquire()  # somebody else is at it
    async with run_control_loops(duty):
        duty.request_rejoin()
        await settle()
        assert manager.calls == []
        manager.lock.release()
        await clock.advance(RETRY_S / 2)
        assert manager.calls == ["forget", "run"]
        manager.fails_at = set()
        await clock.advance(RETRY_S)
    assert manager.calls == ["forget", "run", "run"]
