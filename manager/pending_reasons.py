"""Reasons why a task stays pending, and which of them stopping its predecessor can resolve."""

from __future__ import annotations

from typing import Final

RESOURCES: Final = "insufficient resources"
HOST_PORT: Final = "host-mode port already in use"
MAX_REPLICAS: Final = "max replicas per node reached"
NEIGHBOUR: Final = "a task of"
"""Prefix of the reason given when another task, usually of the same service, rules out a node (anti-affinity)."""
ADDRESS: Final = "no address is free"


def ends_with_older(reason: str, *, was_offered: bool) -> bool:
    """Return whether stopping a task's predecessor may resolve the task's `pending_reason`.

    Args:
        was_offered: the scheduler already counted the capacity that the predecessor frees (`scheduler.place.succeed`),
            so stopping it can only help with addresses, which the scheduler does not track.
    """
    lacks = (ADDRESS,) if was_offered else (RESOURCES, HOST_PORT, MAX_REPLICAS, NEIGHBOUR, ADDRESS)
    return any(lack in reason for lack in lacks)
