"""Public names kept for compatibility; see `swarmpy.model.desired_slots`."""

from typing import NamedTuple

from swarmpy.model.desired_slots import DesiredSlotState

__all__ = ["DesiredSlot", "DesiredSlotState", "Want", "Wish"]


class DesiredSlot(NamedTuple):
    """`desired_slots.DesiredSlot` with the field names of releases up to 0.6.0. The two compare equal."""

    want: DesiredSlotState
    why: str = ""


Want = DesiredSlotState
Wish = DesiredSlot
