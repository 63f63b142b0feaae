"""In-memory state of a rolling update: each slot's phase, and when it finished or failed.

It is updated incrementally, so that an event does not require a scan of all slots. A new leader rebuilds it from stored
rows.
"""

from __future__ import annotations

import math
from collections.abc import Set
from typing import Final

from swarmpy.manager.orchestrator.phase import SlotUpdatePhase, SlotUpdateStatus
from swarmpy.model.workload.slot_id import SlotId

_SETTLED: Final = frozenset({SlotUpdatePhase.DONE, SlotUpdatePhase.FAILED})


class RollingUpdateSlots:
    """An update's slots, indexed by phase.

    `settled_at` is when each slot was seen to be done or failed, by this manager's clock.

    Worker clocks may be wrong. Their timestamps are used only for slots that had settled before this leader first saw
    them, and are capped at the current time.
    """

    def __init__(self) -> None:
        self._statuses: dict[SlotId, SlotUpdateStatus] = {}
        self._slots: dict[SlotUpdatePhase, set[SlotId]] = {phase: set() for phase in SlotUpdatePhase}
        self.settled_at: dict[SlotId, float] = {}
        self._working_since: dict[SlotId, float] = {}
        self._started_at = math.inf
        self._waited_until: dict[SlotId, float] = {}

    def slots(self, phase: SlotUpdatePhase) -> Set[SlotId]:
        return self._slots[phase]

    def status(self, slot_id: SlotId) -> SlotUpdateStatus:
        return self._statuses[slot_id]

    @property
    def total(self) -> int:
        """The number of slots that take part in the update."""
        return len(self._statuses) - len(self._slots[SlotUpdatePhase.STEADY])

    def since(self, slot_id: SlotId) -> float:
        """Return when a slot entered its phase, but no earlier than when this leader began tracking the update.

        Earlier time may have been an outage, during which no progress was possible. Time that the slot has spent
        waiting for a node, for a node's repair or for another replica does not count either.
        """
        return max(self._statuses[slot_id].since, self._started_at, self._waited_until.get(slot_id, 0.0))

    def monitored_until(self, monitor_s: float) -> float:
        """Return the time at which the update's monitoring ends.

        By then, every slot that is done or failed has been monitored for `monitor_s`, and at least one new task has
        stayed up long enough to show that the version works.
        """
        starts = (min(at, self._working_since.get(slot_id, at)) for slot_id, at in self.settled_at.items())
        proofs = (self._statuses[slot_id].proves_at for slot_id in self._slots[SlotUpdatePhase.DONE])
        return max(max(starts, default=-math.inf) + monitor_s, min(proofs, default=0.0))

    def mark_waiting(self, slot_id: SlotId, now: float) -> None:
        """Record that a slot could make no progress until now."""
        self._waited_until[slot_id] = now

    def put(self, slot_id: SlotId, status: SlotUpdateStatus | None, now: float) -> None:
        """Record a slot's current phase; None removes the slot."""
        self._started_at = min(self._started_at, now)
        before = self._statuses.pop(slot_id, None)
        if before is not None:
            self._slots[before.phase].discard(slot_id)
            if before.phase is SlotUpdatePhase.WAITING or before.since == math.inf:
                self.mark_waiting(slot_id, now)
        if status is None or not status.proves_at:
            self._working_since.pop(slot_id, None)
        else:
            self._working_since.setdefault(slot_id, now)
        if status is None:
            self._waited_until.pop(slot_id, None)
            self.settled_at.pop(slot_id, None)
            return
        self._statuses[slot_id] = status
        self._slots[status.phase].add(slot_id)
        if status.phase not in _SETTLED:
            self.settled_at.pop(slot_id, None)
        elif slot_id not in self.settled_at:
            seen_before = before is not None
            self.settled_at[slot_id] = now if seen_before else min(now, status.since or now)
