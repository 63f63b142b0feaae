"""Tests of garbage collector tuning."""

from __future__ import annotations

import asyncio
import gc
import sys
import weakref

from swarmpy.manager import gc_tuning
from swarmpy.manager.store.snapshot import Snapshot
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import TASKS
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle


class Ring:
    """Garbage that only a collection finds."""

    def __init__(self) -> None:
        self.itself = self


def test_live_objects_are_frozen() -> None:
    kept = [Ring() for _ in range(1000)]
    before = gc.get_freeze_count()
    gc_tuning.freeze_objects()
    assert gc.get_freeze_count() >= before + 1000
    assert len(kept) == 1000


def test_garbage_is_collected_before_freezing() -> None:
    ring = Ring()
    gone = weakref.ref(ring)
    del ring
    gc_tuning.freeze_objects()
    assert gone() is None


def test_table_copy_is_not_tracked_by_the_collector() -> None:
    state = StoreState()
    state.rows(TASKS).load([Task(id=f"t{number}", service_id="s", spec_version=1, slot=1) for number in range(100)])
    snapshot = Snapshot(state)
    copy = state.rows(TASKS).copy()
    assert snapshot.counts["tasks"] == len(copy) == 100
    assert not any(map(gc.is_tracked, copy.values()))
    assert gc.is_tracked(copy) == (sys.version_info >= (3, 14))  # which tracks every dict


async def test_collections_are_rarer_while_there_are_many_sessions() -> None:
    usual, clock, sessions = gc.get_threshold(), FakeClock(), [5000]
    collecting = asyncio.create_task(gc_tuning.scale_gc_threshold(lambda: sessions[0], clock))
    await settle()
    assert gc.get_threshold() == (50_000, *usual[1:])
    sessions[0] = 3
    await clock.advance(gc_tuning.CHECK_INTERVAL_S)
    assert gc.get_threshold() == usual
    collecting.cancel()
    await asyncio.wait([collecting])
