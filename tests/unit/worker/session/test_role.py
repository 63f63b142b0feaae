"""Tests of detecting a node's removal from the Raft group or the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from swarmpy.errors import Code, SwarmError, node_removed
from swarmpy.model.states import NodeRole
from swarmpy.worker.session.role import (
    RETRY_S,
    AssignedRole,
    ManagerRejoinWatcher,
    NodeRemovalDetector,
    is_removed_member,
)
from tests.support.clock import FakeClock

AGAIN = AssignedRole(NodeRole.MANAGER, member_id=0, next_member_id=4)


@pytest.mark.parametrize(
    ("own_id", "told", "expected"),
    [
        pytest.param(3, AssignedRole(NodeRole.MANAGER, 3, 4), False, id="it is who it should be"),
        pytest.param(3, AGAIN, True, id="it was let go"),
        pytest.param(3, AssignedRole(NodeRole.MANAGER, 5, 6), True, id="it was let go, and has come back as another"),
        pytest.param(4, AGAIN, False, id="it has come since"),
        pytest.param(0, AGAIN, False, id="it is about to join"),
        pytest.param(3, AssignedRole(NodeRole.MANAGER), False, id="no member IDs are known"),
    ],
)
def test_removed_raft_member_is_detected(own_id: int, told: AssignedRole, expected: bool) -> None:
    assert is_removed_member(own_id, told) is expected


class Scripted:
    """A manager process that answers with one id after the other, the last one for ever."""

    def __init__(self, *ids: int | None) -> None:
        self.ids = list(ids)
        self.asked = self.begun_anew = 0
        self.clock = FakeClock()
        self.watch = ManagerRejoinWatcher(self.clock, self._own_id, self._begin_anew)

    async def _own_id(self) -> int | None:
        self.asked += 1
        return self.ids.pop(0) if len(self.ids) > 1 else self.ids[0]

    def _begin_anew(self) -> None:
        self.begun_anew += 1

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        task = asyncio.create_task(self.watch.run())
        yield
        task.cancel()
        await asyncio.wait([task])


async def test_removed_manager_rejoins_once() -> None:
    manager = Scripted(3)
    async with manager.running():
        manager.watch.update(AGAIN)
        await manager.clock.advance(10 * RETRY_S)
    assert manager.begun_anew == 1


async def test_unresponsive_manager_is_polled_again() -> None:
    manager = Scripted(None, None, 3)
    async with manager.running():
        manager.watch.update(AGAIN)
        await manager.clock.advance(0.0)
        assert (manager.asked, manager.begun_anew) == (1, 0)
        await manager.clock.advance(RETRY_S)
        await manager.clock.advance(RETRY_S)
    assert (manager.asked, manager.begun_anew) == (3, 1)


async def test_a_worker_has_no_manager_to_ask() -> None:
    manager = Scripted(3)
    async with manager.running():
        manager.watch.update(AssignedRole(NodeRole.WORKER, 0, 4))
        await manager.clock.advance(RETRY_S)
    assert (manager.asked, manager.begun_anew) == (0, 0)


async def test_latest_role_update_wins() -> None:
    manager = Scripted(None, 3)
    async with manager.running():
        manager.watch.update(AGAIN)
        await manager.clock.advance(0.0)
        manager.watch.update(AssignedRole(NodeRole.MANAGER, 3, 4))
        await manager.clock.advance(RETRY_S)
    assert manager.begun_anew == 0


def test_removal_is_confirmed_only_after_a_delay() -> None:
    removal, away = NodeRemovalDetector(), SwarmError(Code.UNAVAILABLE, "no manager answers")
    assert not removal.record_end(node_removed(), 0.0, was_open=True)
    assert not removal.record_end(away, 5.0, was_open=False)
    assert not removal.record_end(node_removed(), 9.0, was_open=False)
    assert removal.record_end(node_removed(), 10.0, was_open=False)
    assert not removal.record_end(away, 11.0, was_open=True), "a manager has known it meanwhile"
    assert not removal.record_end(node_removed(), 12.0, was_open=False)
