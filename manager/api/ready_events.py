"""Withholds the `ready` event of a task that fails right after it. Pure.

A task without checks counts as ready as soon as its process exists, even if that process exits at once.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from swarmpy.model.reports.event import NodeEvent

CONFIRM_AFTER_S: Final = 3.0


class ReadyEventFilter:
    """Holds each `ready` event for `CONFIRM_AFTER_S`, and drops it if the task fails meanwhile.

    Other events pass at once. The events of each task stay in order.
    """

    def __init__(self) -> None:
        self._held: dict[str, NodeEvent] = {}

    @property
    def next_due_at(self) -> float | None:
        """The Unix time at which `release` has an event to return, or None if none is held."""
        return next((event.at + CONFIRM_AFTER_S for event in self._held.values()), None)

    def add(self, events: Iterable[NodeEvent]) -> list[NodeEvent]:
        """Return the events that can be shown now."""
        shown = []
        for event in events:
            ready = self._held.pop(event.id, None)
            if ready is not None and not _disproves(event, ready):
                shown.append(ready)
            if (event.kind, event.action) == ("task", "ready"):
                self._held[event.id] = event
            else:
                shown.append(event)
        return shown

    def release(self, now: float) -> list[NodeEvent]:
        """Remove and return the events that have been held for `CONFIRM_AFTER_S`.

        Events dated in the future are returned too, since they mean that the clock was set back.
        """
        due = [event for event in self._held.values() if not event.at <= now < event.at + CONFIRM_AFTER_S]
        return [self._held.pop(event.id) for event in due]


def without_false_ready(events: list[NodeEvent]) -> list[NodeEvent]:
    """Return a history without the `ready` events that `ReadyEventFilter` would drop."""
    following: dict[str, NodeEvent] = {}
    kept = []
    for event in reversed(events):
        if event.action != "ready" or event.id not in following or not _disproves(following[event.id], event):
            kept.append(event)
        following[event.id] = event
    return kept[::-1]


def _disproves(event: NodeEvent, ready: NodeEvent) -> bool:
    has_failed = event.action == "fail" or (event.action == "oom" and "exitCode" in event.attributes)
    return has_failed and event.at - ready.at < CONFIRM_AFTER_S
