"""Event documents for `GET /events`, and event filters."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.docker.optional_fields import Sparse, UserKeyedDict
from swarmpy.docker.parts import Document, nanos
from swarmpy.model.event import NodeEvent
from swarmpy.model.labels import has_labels, label_filter
from swarmpy.model.network import Network
from swarmpy.model.node import Node
from swarmpy.model.object_events import object_event
from swarmpy.model.service import Service
from swarmpy.notation.images import without_tag

if TYPE_CHECKING:
    from swarmpy.client.results import Change

OBJECTS: Final = ("config", "container", "image", "network", "node", "secret", "service", "volume")
FILTERS: Final = ("event", "label", "scope", "type", *OBJECTS)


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
        "Actor": {"ID": object_id, "Attributes": UserKeyedDict(attributes)},
        "scope": scope,
        "time": int(at),
        "timeNano": nanos(at),
    }
    before_1_52 = {"status": action, "id": object_id, "from": attributes.get("image", "")}
    if kind in ("container", "image"):
        return document | before_1_52
    return Sparse(document, dict.fromkeys(before_1_52, ""))


def passes(document: Document, filters: Mapping[str, Sequence[str]]) -> bool:
    """Return whether an event matches all filters. `event=health_status` matches every health state."""
    actor = document["Actor"]
    kind, action = document["Type"], document["Action"]
    if filters["type"] and kind not in filters["type"]:
        return False
    if filters["scope"] and document["scope"] not in filters["scope"]:
        return False
    if filters["event"] and not any(action == value or action.startswith(f"{value}:") for value in filters["event"]):
        return False
    if not has_labels(actor["Attributes"], label_filter(filters["label"])):
        return False
    image = actor["Attributes"].get("name" if kind == "image" else "image", "")
    if filters["image"] and not {image, without_tag(image)} & {*filters["image"]}:
        return False
    for name in OBJECTS:
        wanted = () if name == "image" else filters[name]
        of_it = kind == name and any(actor["ID"].startswith(v) or actor["Attributes"].get("name") == v for v in wanted)
        if wanted and not of_it:
            return False
    return True
