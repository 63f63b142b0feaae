"""Public names kept for compatibility; see `swarmpy.model.slot_id`."""

from swarmpy.model.slot_id import SlotId

__all__ = ["Place", "SlotId"]

Place = SlotId
