"""Advice for a service whose image digest was deleted from its registry. The leader and the CLI use it. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import IMAGE_LABEL, STACK_LABEL, ServiceSpec
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.registry.names import without_digest


def can_vanish(image: str) -> bool:
    """Return whether an image is pinned to a registry's digest. Images built or loaded on nodes have no digest."""
    return "@" in image and not is_swarm_image(image)


def find_holder(service: Service, tasks: Iterable[Task], nodes: Iterable[Node]) -> str:
    """Return the name of the node that most likely has a service's image; empty if no task has run the image."""
    current = (task for task in tasks if task.spec_version == service.spec_version)
    started = [task for task in current if task.state in (TaskState.RUNNING, TaskState.COMPLETE)]
    latest = max(started, key=lambda task: (task.is_wanted, task.status_at), default=None)
    return next((node.name or node.id for node in nodes if latest and node.id == latest.node_id), "")


def vanished_cause(spec: ServiceSpec) -> str:
    name = spec.task.container.image.partition("@")[0]
    return f"its registry no longer has its digest of {name}, so tasks cannot start on a node that lacks the image"


def vanished_fix(spec: ServiceSpec, holder: str, upgrade_command: str = "") -> str:
    """Return advice with two options: keep exactly this image, or move to the tag's current image.

    A node stores only its own platform of a multi-platform image, so pushing that to the registry could not restore the
    digest. Managers may not export a node's images, so the advice has the user run `image save` on the node.

    Args:
        holder: the name of a node that has the image; empty if unknown.
        upgrade_command: the command that deploys the tag's current image, if the caller knows the stack's files.
    """
    image, stack = spec.task.container.image, spec.labels.get(STACK_LABEL, "")
    archive = f"{spec.name}.tar"
    save = shlex.join(("swarmpy", "image", "save", "-o", archive, image))
    upload = shlex.join(("swarmpy", "image", "push", "-q", "--swarm", *(("--stack", stack) if stack else ()), archive))
    keep = (
        f"to keep this version, run `{save}` on {f'node {holder}' if holder else 'a node that has run it'}, and then, "
        f'with that file and from where you deploy, `swarmpy service update --image "$({upload})" {spec.name}`'
        f"{', and put its new image in the stack file' if stack else ''}"
    )
    tag = without_digest(image)
    if "@" in tag or "@" in spec.labels.get(IMAGE_LABEL, ""):
        return f"{keep}; or deploy another image"
    deploy = ("swarmpy", "stack", "deploy", "--resolve-image", "always", stack, spec.name.removeprefix(f"{stack}_"))
    follow = upgrade_command or shlex.join(
        deploy if stack else ("swarmpy", "service", "update", "--image", tag, spec.name)
    )
    return f"{keep}; to take the current {tag}, which may be another version, run `{follow}`"
