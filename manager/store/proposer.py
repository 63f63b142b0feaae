"""The store's only interface to the Raft log."""

from __future__ import annotations

from typing import Protocol


class Proposer(Protocol):
    """Appends bytes to the replicated log, which passes committed entries back through `Store.apply`."""

    async def propose(self, data: bytes) -> object:
        """Return once the entry is committed and has been passed to `Store.apply` on the store's event loop.

        Calls may overlap; entries enter the log in call order. The return value is ignored.

        Raises:
            SwarmError: NOT_LEADER or UNAVAILABLE. The entry may still be committed later. The store tolerates that,
                because each entry names the state that it is based on.
        """
