"""The scheduler's evaluation of a node for a service's next task."""

from __future__ import annotations

from swarmpy.model.base import Model


class NodeVerdict(Model, frozen=True):
    """Whether a node can take a task. `obstacles` has a reason for each scheduler filter that rejects it.

    `is_next` marks the eligible node that would be chosen. The counts are the ranking inputs: the service's tasks on
    the node, all tasks on it, and recent failures of this service version on it.
    """

    node_id: str = ""
    node_name: str = ""
    obstacles: tuple[str, ...] = ()
    is_next: bool = False
    tasks_of_service: int = 0
    tasks: int = 0
    failures: int = 0
