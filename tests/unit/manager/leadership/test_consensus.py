"""Tests of the leader tracker."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.leadership.consensus import LeaderTracker
from swarmpy.manager.raft.types import ConfState, LeadershipStatus
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import ManagerStatus, Node
from tests.support.raft_group import FakeGroup
from tests.support.store import put, running_store


def manager(number: int) -> Node:
    return Node(id=f"n{number}", manager=ManagerStatus(raft_id=number, addr=f"m{number}:2377"))


async def test_tracker_reports_leader_and_manager_addresses() -> None:
    async with running_store() as store:
        status = FakeGroup().status()
        barriers = 0

        async def barrier() -> None:
            nonlocal barriers
            barriers += 1

        lead = LeaderTracker(store, barrier, lambda: status)
        assert (lead.is_leader, lead.leader_addr, lead.addresses) == (False, "", ())
        await put(store, NODES, manager(2), manager(1), Node(id="w"))
        assert (lead.leader_addr, lead.addresses) == ("", ("m1:2377", "m2:2377")), "this one is not ready to lead"
        lead.set_leadership(LeadershipStatus(is_leader=True, term=1, leader_id=1))
        assert lead.leader_addr == "m1:2377"
        status = msgspec.structs.replace(status, leader_id=2)
        assert lead.leader_addr == "m2:2377"
        status = msgspec.structs.replace(status, leader_id=3)
        assert lead.leader_addr == "", "it is not known yet where that is"
        status = msgspec.structs.replace(status, leader_id=0)
        assert lead.leader_addr == ""
        await lead.read_barrier()
        assert barriers == 1


async def test_callback_runs_on_each_leader_change_until_unregistered() -> None:
    async with running_store() as store:
        lead = LeaderTracker(store, store.run, FakeGroup().status)
        heard: list[bool] = []
        with lead.on_leader_change(lambda: heard.append(lead.is_leader)):
            lead.set_leadership(LeadershipStatus(is_leader=True, term=2, leader_id=1))
            lead.set_leadership(LeadershipStatus(is_leader=False, term=3, leader_id=2))
        lead.set_leadership(LeadershipStatus(is_leader=True, term=4, leader_id=1))
        assert heard == [True, False]
        assert lead.is_leader


async def test_manager_never_contacted_after_joining_reports_the_reason() -> None:
    async with running_store() as store:
        status = msgspec.structs.replace(FakeGroup().status(), term=0, conf=ConfState())

        async def barrier() -> None:
            raise SwarmError(Code.UNAVAILABLE, "no leader answered in time")

        lead = LeaderTracker(store, barrier, lambda: status, "m4:2377")
        assert lead.unreachable_reason.startswith("no other manager can reach this one at m4:2377: allow connections")
        with pytest.raises(SwarmError, match="no other manager can reach this one") as caught:
            await lead.read_barrier()
        assert caught.value.code is Code.FAILED_PRECONDITION
        status = FakeGroup().status()
        assert lead.unreachable_reason == ""
        with pytest.raises(SwarmError, match="no leader answered in time"):
            await lead.read_barrier()
