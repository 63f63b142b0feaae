"""Public names kept for compatibility; see `swarmpy.model.desired_slots`."""

from swarmpy.model.desired_slots import DesiredSlotState

__all__ = ["DesiredSlotState", "Want"]

Want = DesiredSlotState
