"""Tests of the in-memory state of a rolling update."""

from __future__ import annotations

import pytest

from swarmpy.manager.orchestrator.phase import STEADY, SlotUpdatePhase, SlotUpdateStatus
from swarmpy.manager.orchestrator.rollout import RollingUpdateSlots
from swarmpy.model.workload.slot_id import SlotId

NOW = 1000.0


@pytest.mark.parametrize(("since", "settled_at"), [(990.0, 990.0), (5000.0, NOW), (0.0, NOW)])
def test_slots_settled_earlier_use_worker_time_capped_at_now(since: float, settled_at: float) -> None:
    rollout = RollingUpdateSlots()
    rollout.put(SlotId(1), SlotUpdateStatus(SlotUpdatePhase.DONE, "t1", since), NOW)
    assert rollout.settled_at == {SlotId(1): settled_at}


def test_slots_settled_under_this_leader_use_its_clock() -> None:
    rollout = RollingUpdateSlots()
    rollout.put(SlotId(1), SlotUpdateStatus(SlotUpdatePhase.SWITCHING, "t1", NOW), NOW)
    rollout.put(SlotId(1), SlotUpdateStatus(SlotUpdatePhase.DONE, "t1", 5000.0), NOW + 1)
    rollout.put(SlotId(1), SlotUpdateStatus(SlotUpdatePhase.DONE, "t1", 5000.0), NOW + 9)
    assert rollout.settled_at == {SlotId(1): NOW + 1}
    rollout.put(SlotId(1), SlotUpdateStatus(SlotUpdatePhase.SWITCHING, "t2", NOW + 10), NOW + 10)
    assert rollout.settled_at == {}


def test_slot_is_counted_in_its_current_phase() -> None:
    rollout = RollingUpdateSlots()
    for slot in (1, 2, 3):
        rollout.put(SlotId(slot), SlotUpdateStatus(SlotUpdatePhase.OUTDATED, f"t{slot}"), NOW)
    rollout.put(SlotId(4), STEADY, NOW)
    assert (rollout.total, rollout.slots(SlotUpdatePhase.OUTDATED)) == (3, {SlotId(1), SlotId(2), SlotId(3)})
    rollout.put(SlotId(2), SlotUpdateStatus(SlotUpdatePhase.FAILED, "t5", NOW, "exit code 1"), NOW)
    rollout.put(SlotId(3), None, NOW)
    assert (rollout.total, rollout.slots(SlotUpdatePhase.OUTDATED), rollout.slots(SlotUpdatePhase.FAILED)) == (
        2,
        {SlotId(1)},
        {SlotId(2)},
    )
    assert rollout.status(SlotId(2)).task_id == "t5"
