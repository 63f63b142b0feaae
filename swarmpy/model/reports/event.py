"""Events that a node reports to its users."""

from __future__ import annotations

from swarmpy.model.base import Model


class NodeEvent(Model, frozen=True):
    """An event. `kind` is the object type, such as `container`; `at` is a Unix timestamp."""

    kind: str
    action: str
    id: str
    at: float = 0.0
    attributes: dict[str, str] = {}
