"""Node events: delivered to subscribers, with a bounded history for later queries."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator
from typing import Final

from swarmpy.model.reports.event import NodeEvent
from swarmpy.util.clock import Clock

MAX_HISTORY: Final = 4096
"""Number of past events kept. Each takes a few hundred bytes."""
MAX_QUEUED: Final = 4096
"""Queue size per subscriber. A subscriber that falls further behind loses the oldest events."""


class EventBus:
    """The events of one process, with a history that starts when the process does."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._history: deque[NodeEvent] = deque(maxlen=MAX_HISTORY)
        self._subscribers: set[asyncio.Queue[NodeEvent]] = set()

    def publish(self, event: NodeEvent) -> None:
        """Record an event and deliver it to all subscribers."""
        self._history.append(event)
        for queue in self._subscribers:
            if queue.full():
                queue.get_nowait()
            queue.put_nowait(event)

    def emit(self, kind: str, action: str, object_id: str, **attributes: str) -> None:
        """Publish an event with the current time."""
        self.publish(NodeEvent(kind=kind, action=action, id=object_id, at=self._clock.now(), attributes=attributes))

    async def follow(self, since: float, until: float) -> AsyncGenerator[NodeEvent]:
        """Yield past and future events from `since` (0: now) to `until` (0: forever)."""
        queue: asyncio.Queue[NodeEvent] = asyncio.Queue(MAX_QUEUED)
        self._subscribers.add(queue)  # subscribe before reading history, so no event is missed
        past = [event for event in self._history if since and event.at >= since and (not until or event.at <= until)]
        remaining_s = max(0.0, until - self._clock.now())
        end_s = asyncio.get_running_loop().time() + remaining_s if until else None
        try:
            for event in past:
                yield event
            while True:
                async with asyncio.timeout_at(end_s):  # the timeout must not cover the `yield`
                    event = await queue.get()
                if until and event.at > until:
                    return
                yield event
        except TimeoutError:
            return
        finally:
            self._subscribers.discard(queue)
