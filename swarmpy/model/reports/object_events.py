"""Converts changes of the swarm's objects to the events that users see. Pure."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import Network
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.secret import Secret
from swarmpy.model.states import enum_name
from swarmpy.model.workload.service import Service

_KINDS: Final = {Node: "node", Service: "service", Config: "config", Secret: "secret", Network: "network"}


def object_event(row: object, before: object, at: float, *, removed: bool = False) -> NodeEvent | None:
    """Return the event for a stored object that was created, updated or removed; None if users get none.

    Args:
        before: the object as it was; None if it is new or that is not known.
    """
    if not isinstance(row, Node | Service | Config | Secret | Network):
        return None
    is_new = before is None and row.created_at == row.updated_at
    if isinstance(row, Network) and not is_new and not removed:
        return None  # only the allocation cursor changed
    if isinstance(row, Service) and isinstance(before, Service) and _is_only_judged(row, before):
        return None
    action = "remove" if removed else "create" if is_new else "update"
    attributes = {"name": row.name}
    if isinstance(row, Service):
        attributes |= _service_attributes(row, before if isinstance(before, Service) else None)
        if not removed and isinstance(before, Service) and row.autoscaled is not None and _was_autoscaled(row, before):
            action, attributes["reason"] = "autoscale", row.autoscaled.reason
        left = row.data_left_behind
        if left is not None and isinstance(before, Service) and left != before.data_left_behind:
            action = "data-left-behind"
            attributes |= {"slot": str(left.slot), "source": left.source, "task": left.task_id}
            attributes |= {"node.old": left.old_node, "node.new": left.new_node}
    if isinstance(row, Node):
        attributes |= {"state.new": enum_name(row.state), "availability.new": enum_name(row.spec.availability)}
    return NodeEvent(_KINDS[type(row)], action, row.id, at, attributes)


def _is_only_judged(after: Service, before: Service) -> bool:
    return after.verdict != before.verdict and replace(after, verdict=before.verdict, version=before.version) == before


def _was_autoscaled(after: Service, before: Service) -> bool:
    return after.autoscaled != before.autoscaled and after.spec_revision == before.spec_revision


def _service_attributes(after: Service, before: Service | None) -> dict[str, str]:
    found: dict[str, str] = {}
    pairs = {
        "replicas": (after.desired_replicas, before.desired_replicas if before else None),
        "image": (after.spec.task.container.image, before.spec.task.container.image if before else None),
        "updatestate": (
            enum_name(after.update_status.state),
            enum_name(before.update_status.state) if before else None,
        ),
    }
    for name, (new, old) in pairs.items():
        if old is not None and old != new:
            found |= {f"{name}.old": str(old), f"{name}.new": str(new)}
    return found
