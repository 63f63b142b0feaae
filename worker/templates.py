"""Expansion of Docker placeholders such as `{{.Task.Slot}}` in a task's environment, mounts, secrets and configs."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.workload import placeholders
from swarmpy.model.workload.placeholders import NO_FUNCTIONS, Functions, placeholder_values
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.machine.node import NodeInfoForTasks

MAX_HOSTNAME_LENGTH: Final = 64
"""The kernel's limit."""


def expand_hostname(template: str, assignment: Assignment, node: NodeInfoForTasks) -> str:
    """Return a hostname with its placeholders expanded.

    Raises:
        SwarmError: INVALID_ARGUMENT if a placeholder is unknown or the result is too long.
    """
    name = expand(template, assignment, node)
    if len(name) > MAX_HOSTNAME_LENGTH:
        raise invalid(f"the hostname {name} has {len(name)} characters; the maximum is {MAX_HOSTNAME_LENGTH}")
    return name


def expand(text: str, assignment: Assignment, node: NodeInfoForTasks, functions: Functions = NO_FUNCTIONS) -> str:
    """Expand the placeholders or Go template in `text`. An unset label expands to an empty string.

    Args:
        functions: the functions available as `{{ name "argument" }}`, by name.

    Raises:
        SwarmError: INVALID_ARGUMENT if a placeholder is unknown.
    """
    if "{{" not in text or assignment.local:  # only services support templates, not standalone containers
        return text
    known = placeholder_values(
        service_id=assignment.service_id,
        service_name=assignment.version.name,
        node_id=node.id,
        hostname=node.hostname,
        platform=node.platform,
        task_id=assignment.id,
        task_name=assignment.name,
        slot_id=assignment.task_slot,
    )
    return placeholders.expand(text, known, assignment.version.labels, functions)


def expand_assignment(assignment: Assignment, node: NodeInfoForTasks) -> Assignment:
    """Return the assignment with its hostname, environment and mounts expanded, for inspection.

    An assignment with invalid placeholders never gets a container and is returned unchanged.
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
