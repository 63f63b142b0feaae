"""What happens, in the form of `GET /events`. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.docker.optional_fields import Named, Sparse
from swarmpy.docker.parts import Document, nanos
from swarmpy.model.cluster import Cluster
from swarmpy.model.config import Config
from swarmpy.model.event import NodeEvent
from swarmpy.model.labels import has_labels, label_filter
from swarmpy.model.network import Network
from swarmpy.model.node import Node
from swarmpy.model.secret import Secret
from swarmpy.model.service import Service
from swarmpy.model.states import word
from swarmpy.model.task import Task
from swarmpy.notation.images import without_tag

if TYPE_CHECKING:
    from swarmpy.client.results import Change

_KINDS: Final = {Node: "node", Service: "service", Config: "config", Secret: "secret", Network: "network"}


OBJECTS: Final = ("config", "container", "image", "network", "node", "secret", "service", "volume")
FILTERS: Final = ("event", "label", "scope", "type", *OBJECTS)


def node_event(event: NodeEvent) -> Document:
    """Return something that happened on this node."""
    return _document(event.kind, event.action, event.id, dict(event.attributes), event.at, "local")


def cluster_event(change: Change, before: Service | Node | Network | None, now: float) -> Document | None:
    """Return a change of the swarm; None where it is none that its users hear of.

    Args:
        before: the object as it was, where that is known.
    """
    one = change.object
    if isinstance(one, Cluster | Task):
        return None
    is_new = before is None and one.created_at == one.updated_at
    if isinstance(one, Network) and not is_new and not change.removed:
        return None  # which addresses it gives next
    action = "remove" if change.removed else "create" if is_new else "update"
    attributes = {"name": one.name}
    if isinstance(one, Service):
        attributes |= _service(one, before if isinstance(before, Service) else None)
        left = one.data_left_behind
        if left is not None and isinstance(before, Service) and left != before.data_left_behind:
            action = "data-left-behind"
            attributes |= {"slot": str(left.slot), "source": left.source, "task": left.task_id}
            attributes |= {"node.old": left.old_node, "node.new": left.new_node}
    if isinstance(one, Node):
        attributes |= {"state.new": word(one.state), "availability.new": word(one.spec.availability)}
    return _document(_KINDS[type(one)], action, one.id, attributes, now, "swarm")


def _service(after: Service, before: Service | None) -> dict[str, str]:
    found: dict[str, str] = {}
    pairs = {
        "replicas": (after.spec.mode.replicas, before.spec.mode.replicas if before else None),
        "image": (after.spec.task.container.image, before.spec.task.container.image if before else None),
        "updatestate": (word(after.update_status.state), word(before.update_status.state) if before else None),
    }
    for name, (new, old) in pairs.items():
        if old is not None and old != new:
            found |= {f"{name}.old": str(old), f"{name}.new": str(new)}
    return found


def _document(kind: str, action: str, object_id: str, attributes: dict[str, str], at: float, scope: str) -> Document:
    document = {
        "Type": kind,
        "Action": action,
        "Actor": {"ID": object_id, "Attributes": Named(attributes)},
        "scope": scope,
        "time": int(at),
        "timeNano": nanos(at),
    }
    before_1_52 = {"status": action, "id": object_id, "from": attributes.get("image", "")}
    if kind in ("container", "image"):
        return document | before_1_52
    return Sparse(document, dict.fromkeys(before_1_52, ""))


def passes(document: Document, filters: Mapping[str, Sequence[str]]) -> bool:
    """Tell whether an event passes all of `FILTERS`: `health_status` means each of its states."""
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
