"""A bounded buffer of events in which one noisy source cannot displace the others. Pure."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Iterator

from swarmpy.model.reports.event import NodeEvent


class EventBuffer:
    """Keeps the latest `limit` events, and of those at most `source_limit` from any one source.

    `dropped_at` is the time of the newest event that was dropped, or 0.
    """

    def __init__(self, limit: int, source_limit: int) -> None:
        self._limit, self._source_limit = limit, source_limit
        self._events: OrderedDict[int, tuple[str, NodeEvent, str | None]] = OrderedDict()
        self._by_source: dict[str, deque[int]] = {}
        self.dropped_at = 0.0

    def add(self, number: int, source: str, event: NodeEvent, stack: str | None = None) -> None:
        """Append an event. `number` must be greater than that of every earlier event.

        Args:
            stack: the stack of the event's object; None if every user may see the event.
        """
        self._events[number] = (source, event, stack)
        numbers = self._by_source.setdefault(source, deque())
        numbers.append(number)
        if len(numbers) > self._source_limit:
            self._drop_oldest(source)
        elif len(self._events) > self._limit:
            oldest_source, _, _ = next(iter(self._events.values()))
            self._drop_oldest(oldest_source)

    def select(self, may_see: Callable[[str | None], bool]) -> Iterator[tuple[int, NodeEvent]]:
        """Yield the events whose stack passes `may_see`, with their numbers, oldest first."""
        return ((number, event) for number, (_, event, stack) in self._events.items() if may_see(stack))

    def _drop_oldest(self, source: str) -> None:
        numbers = self._by_source[source]
        _, event, _ = self._events.pop(numbers.popleft())
        self.dropped_at = max(self.dropped_at, event.at)
        if not numbers:
            del self._by_source[source]
