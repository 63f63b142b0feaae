"""Docker's placeholders in a task's environment, mounts, secrets and configs: `{{.Task.Slot}}` and their like. Pure."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.errors import SwarmError, invalid
from swarmpy.model import placeholders
from swarmpy.model.placeholders import NO_FUNCTIONS, Functions, placeholder_values
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.machine.node import NodeFacts

HOSTNAME_CHARACTERS: Final = 64
"""The kernel's limit."""


def host_name(template: str, assignment: Assignment, node: NodeFacts) -> str:
    """Return a host name with its placeholders filled in.

    Raises:
        SwarmError: INVALID_ARGUMENT, there is an unknown one, or the whole is too long.
    """
    name = expand(template, assignment, node)
    if len(name) > HOSTNAME_CHARACTERS:
        raise invalid(f"the host name {name} has {len(name)} characters: {HOSTNAME_CHARACTERS} is the most")
    return name


def expand(text: str, assignment: Assignment, node: NodeFacts, functions: Functions = NO_FUNCTIONS) -> str:
    """Return `text` with its placeholders filled in, or as the template of Go's that it is.

    A label that is not set becomes empty.

    Args:
        functions: what `{{ name "argument" }}` stands for, by name.

    Raises:
        SwarmError: INVALID_ARGUMENT, a placeholder is not one of those that there are.
    """
    if "{{" not in text or assignment.local:  # they are a service's; a user's own container is given the text itself
        return text
    known = placeholder_values(
        service_id=assignment.service_id,
        service_name=assignment.version.name,
        node_id=node.id,
        hostname=node.hostname,
        platform=node.platform,
        task_id=assignment.id,
        task_name=assignment.name,
        place=assignment.place,
    )
    return placeholders.expand(text, known, assignment.version.labels, functions)


def filled(assignment: Assignment, node: NodeFacts) -> Assignment:
    """Return a task as its container has it, for who looks at that: with values in place of placeholders.

    One whose placeholders make no sense has no container, and stays as it is.
    """
    container = assignment.version.task.container
    in_mounts = (text for mount in container.mounts for text in (mount.source, mount.target))
    if not any("{{" in text for text in (container.hostname, *container.env, *in_mounts)):
        return assignment

    def value(text: str) -> str:
        return expand(text, assignment, node)

    try:
        container = replace(
            container,
            hostname=value(container.hostname),
            env=tuple(map(value, container.env)),
            mounts=tuple(
                replace(mount, source=value(mount.source), target=value(mount.target)) for mount in container.mounts
            ),
        )
    except SwarmError:
        return assignment
    version = assignment.version
    return replace(assignment, version=replace(version, task=replace(version.task, container=container)))
