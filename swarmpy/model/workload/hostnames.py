"""Host names of a service's containers, which other containers on the same networks can resolve."""

from __future__ import annotations

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import Node
from swarmpy.model.workload.placeholders import HOSTNAME_STEPS, expand, placeholder_values
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.util.template import TemplateStepBudget


def task_hostname(service: Service, task: Task, node: Node) -> str:
    """Return the host name that the service's spec gives a task, lower-cased; empty if it gives none."""
    template = service.spec.task.container.hostname
    if "{{" not in template:
        return template.lower()
    fields = placeholder_values(
        service_id=service.id,
        service_name=service.name,
        node_id=node.id,
        hostname=node.description.hostname,
        platform=node.description.platform,
        task_id=task.id,
        task_name=f"{service.name}.{task.slot_id}.{task.id}",
        slot_id=task.slot_id,
    )
    try:
        return expand(template, fields, service.spec.labels, steps=TemplateStepBudget(HOSTNAME_STEPS)).lower()
    except SwarmError:  # the worker rejects the task, and reports why
        return ""


def first_hostname(service: Service) -> str:
    """Return the hostname of slot 1, whether or not it has a task; empty if that depends on the node or the task's ID.

    If two services have the same first hostname, such as `pg-1`, their other hostnames are assumed to collide too.
    """
    template = service.spec.task.container.hostname
    if not template or ".Node." in template or ".Task.ID" in template:
        return ""
    return task_hostname(service, Task(id="", service_id=service.id, spec_version=0, slot=1), Node(id=""))
