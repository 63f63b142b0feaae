"""The services that need each swarm image, and the state of its copies. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from swarmpy.manager.policy.history import kept_specs
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, SWARM_IMAGES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.spec.swarm_image import SwarmImage, is_swarm_image
from swarmpy.model.workload.helper_services import helped_name
from swarmpy.model.workload.task import Task


class ImageUse(NamedTuple):
    """A service that needs an image, either to run now or only for a rollback to an earlier version."""

    service: str
    stack: str
    is_current: bool


def image_uses(view: StoreView) -> dict[str, set[ImageUse]]:
    """Return the services that need each swarm image, by image id. Unused images are omitted."""
    uses: defaultdict[str, set[ImageUse]] = defaultdict(set)
    services = view.all(SERVICES)
    earlier = (*filter(None, (service.previous_spec for service in services)), *kept_specs(view))
    running = {task.service_version_id for task in _live_tasks(view)}
    for users, is_current in (
        ((service.spec for service in services), True),
        ((version for version in view.all(SERVICE_VERSIONS) if version.id in running), True),
        (earlier, False),
    ):
        for user in users:
            if is_swarm_image(image_id := user.task.container.image):
                name = helped_name(user.name)
                uses[image_id].add(ImageUse(name, user.labels.get(STACK_LABEL, ""), is_current))
    return dict(uses)


def nodes_with_tasks(view: StoreView) -> dict[str, set[str]]:
    """Return, for each swarm image's id, the nodes on which a task uses that image and has not stopped."""
    nodes: defaultdict[str, set[str]] = defaultdict(set)
    for task in _live_tasks(view):
        if task.node_id and (version := view.get(SERVICE_VERSIONS, task.service_version_id)):
            nodes[version.task.container.image].add(task.node_id)
    return dict(nodes)


def has_task_with(view: StoreView, node_id: str, image: SwarmImage) -> bool:
    """Return whether a node has a task that uses an image and has not stopped."""
    version_ids = {
        task.service_version_id for task in view.find(TASKS, "node_id", node_id) if not task.state.is_stopped
    }
    versions = (view.get(SERVICE_VERSIONS, version_id) for version_id in version_ids)
    return any(version is not None and version.task.container.image == image.id for version in versions)


def _live_tasks(view: StoreView) -> Iterator[Task]:
    """Yield the tasks that use a swarm image and have not stopped."""
    versions = {
        version.id: version.service_id
        for version in view.all(SERVICE_VERSIONS)
        if is_swarm_image(version.task.container.image)
    }
    for service_id in set(versions.values()):
        for task in view.find(TASKS, "service_id", service_id):
            if task.service_version_id in versions and not task.state.is_stopped:
                yield task


def holders(view: StoreView, image: SwarmImage) -> list[Node]:
    """Return the nodes that store a copy of an image and are still in the swarm."""
    return [node for node_id in image.holders if (node := view.get(NODES, node_id))]


def ready_holders(view: StoreView, image: SwarmImage) -> list[Node]:
    """Return the nodes that hold an image and are not down. A restarting node counts, since it is back soon."""
    return [node for node in holders(view, image) if not node.is_down]


def can_hold(node: Node) -> bool:
    """Return whether a node can store swarm images: it has a port for serving images, and other nodes may reach it.

    Only a node that runs containers, and whose release supports swarm images, reports such a port.
    """
    return bool(node.description.image_port) and not node.is_off_mesh


def describe_last_copies(view: StoreView, node: Node) -> str:
    """Return a message if a node holds an image that a service needs while no other holder is up; otherwise ""."""
    held = [image for image in view.all(SWARM_IMAGES) if node.id in image.holders]
    only = {image.id for image in held if all(other.id == node.id for other in ready_holders(view, image))}
    needed = sorted(only & image_uses(view).keys()) if only else []
    more = f" and {len(needed) - 1} more" if len(needed) > 1 else ""
    return f"node {node.name} may have the last copy of the image {needed[0]}{more}" if needed else ""
