"""`SlotId`, which generalizes a replica slot to all service modes. One task at a time fills each slot."""

from __future__ import annotations

from typing import NamedTuple


class SlotId(NamedTuple):
    """A task's position in its service: a slot number from 1 or, for global modes, slot 0 and a node id.

    Each job run has its own slots. `iteration` is the run's number, and 0 for services that are not jobs.
    """

    slot: int = 0
    node_id: str = ""
    iteration: int = 0

    def __str__(self) -> str:
        """Return the form used in task names: the slot number or the node id."""
        return str(self.slot) if self.slot else self.node_id
