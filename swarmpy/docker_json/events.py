"""Event documents for `GET /events`, and event filters."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from swarmpy.docker_json.fragments import Document, to_nanoseconds
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import Network
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.reports.object_events import object_event
from swarmpy.model.reports.results import Change
from swarmpy.model.spec.labels import has_labels, parse_label_filters
from swarmpy.model.workload.service import Service
from swarmpy.registry.names import without_tag
from swarmpy.util.template.optional_fields import FreeFormMapping, OmitEmptyDocument

OBJECT_TYPES: Final = ("config", "container", "image", "network", "node", "secret", "service", "volume")
FILTERS: Final = ("event", "label", "scope", "type", *OBJECT_TYPES)


def node_event(event: NodeEvent) -> Document:
    """Return the document for a node-local event."""
    return _document(event.kind, event.action, event.id, dict(event.attributes), event.at, "local")


def cluster_event(change: Change, before: Service | Node | Network | None, now: float) -> Document | None:
    """Return the event document for a change in the cluster, or None if the change produces no event.

    Args:
        before: the object before the change, if known.
    """
    event = object_event(change.object, before, now, removed=change.removed)
    return None if event is None else swarm_event(event)


def swarm_event(event: NodeEvent) -> Document:
    """Return the document for an event about a swarm object."""
    return _document(event.kind, event.action, event.id, dict(event.attributes), event.at, "swarm")


def _document(kind: str, action: str, object_id: str, attributes: dict[str, str], at: float, scope: str) -> Document:
    document = {
        "Type": kind,
        "Action": action,
        "Actor": {"ID": object_id, "Attributes": FreeFormMapping(attributes)},
        "scope": scope,
        "time": int(at),
        "timeNano": to_nanoseconds(at),
    }
    before_1_52 = {"status": action, "id": object_id, "from": attributes.get("image", "")}
    if kind in ("container", "image"):
        return document | before_1_52
    return OmitEmptyDocument(document, dict.fromkeys(before_1_52, ""))


def matches_filters(document: Document, filters: Mapping[str, Sequence[str]]) -> bool:
    """Return whether an event matches all filters. `event=health_status` matches every health state."""
    actor = document["Actor"]
    kind, action = document["Type"], document["Action"]
    if filters["type"] and kind not in filters["type"]:
        return False
    if filters["scope"] and document["scope"] not in filters["scope"]:
        return False
    if filters["event"] and not any(action == value or action.startswith(f"{value}:") for value in filters["event"]):
        return False
    if not has_labels(actor["Attributes"], parse_label_filters(filters["label"])):
        return False
    image = actor["Attributes"].get("name" if kind == "image" else "image", "")
    if filters["image"] and not {image, without_tag(image)} & {*filters["image"]}:
        return False
    for name in OBJECT_TYPES:
        wanted = () if name == "image" else filters[name]
        matches = kind == name and any(
            actor["ID"].startswith(v) or actor["Attributes"].get("name") == v for v in wanted
        )
        if kind == "task" and name in ("node", "service"):  # a task's events also belong to its node and service
            attributes = actor["Attributes"]
            matches = any(attributes.get(f"{name}.id", "").startswith(v) or attributes.get(name) == v for v in wanted)
        if wanted and not matches:
            return False
    return True
