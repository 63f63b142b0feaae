"""Tests of the node's event bus."""

from __future__ import annotations

import asyncio

from swarmpy.event_bus import EventBus
from swarmpy.model.reports.event import NodeEvent
from tests.support.clock import FakeClock


def event(at: float) -> NodeEvent:
    return NodeEvent(kind="container", action="start", id="one", at=at)


async def test_history_is_replayed_up_to_until() -> None:
    events = EventBus(FakeClock(10.0))
    for at in (1.0, 2.0, 3.0, 4.0):
        events.publish(event(at))
    told = []
    async for one in events.follow(2.0, 3.0):
        told.append(one.at)
        events.publish(event(11.0))  # too late
    assert told == [2.0, 3.0]


async def test_until_deadline_does_not_interrupt_the_consumer() -> None:
    events = EventBus(FakeClock(10.0))
    events.publish(event(9.0))
    following = events.follow(9.0, 10.01)
    assert (await anext(following)).at == 9.0
    events.publish(event(10.0))  # queued before it is awaited, so the deadline cannot come first
    assert (await anext(following)).at == 10.0
    loop = asyncio.get_running_loop()
    over = loop.create_future()
    loop.call_later(0.02, over.set_result, None)
    await over
    assert [one async for one in following] == []
