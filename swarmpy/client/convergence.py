"""Public names kept for compatibility; see `swarmpy.client.tracker`. `Convergence` also works with older managers."""

from __future__ import annotations

from collections.abc import Iterable

from swarmpy.client.progress import Progress, SlotProgress, state_word
from swarmpy.legacy.convergence import Convergence
from swarmpy.model.service import Service
from swarmpy.model.task import Task

__all__ = ["Convergence", "Progress", "SlotProgress", "goes_by_nodes", "state_word"]


def goes_by_nodes(service: Service) -> bool:
    """Return whether the service is global, with one task on each eligible node."""
    return service.spec.mode.kind.is_global


def needs_nodes(service: Service, tasks: Iterable[Task] = ()) -> bool:
    """Always return True, since any task may be waiting on a node that is down. This is kept for compatibility."""
    return True
