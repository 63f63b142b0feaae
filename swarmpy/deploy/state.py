"""The state of a stack in the swarm, as a command reads it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from swarmpy.client import ServiceFilter, TaskFilter
from swarmpy.compose.vanished_images import find_holder, vanished_cause, vanished_fix
from swarmpy.model.spec.service_spec import STACK_LABEL

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.spec.service_spec import ServiceSpec
    from swarmpy.model.workload.service import Service
    from swarmpy.model.workload.task import Task


async def list_stack_services(client: Client, name: str) -> list[Service]:
    """Return the services of a stack."""
    return [listed.service for listed in await client.services.list(ServiceFilter(labels={STACK_LABEL: name}))]


async def fetch_stack_state(client: Client, name: str) -> tuple[list[Service], list[Task]]:
    """Return a stack's services, and the tasks of those with fewer running tasks than desired."""
    found = await client.services.list(ServiceFilter(labels={STACK_LABEL: name}))
    short = tuple(listed.service.id for listed in found if listed.status.running < listed.status.desired)
    tasks = await client.tasks.list(TaskFilter(service_ids=short)) if short else []
    return [listed.service for listed in found], tasks


async def vanished_warning(
    client: Client, spec: ServiceSpec, deployed: Service | None, upgrade_command: str = ""
) -> str:
    """Return the warning for a spec whose digest has vanished from its registry."""
    holder = ""
    if deployed is not None:
        tasks = await client.tasks.list(TaskFilter(service_ids=(deployed.id,)))
        holder = find_holder(deployed, tasks, await client.nodes.list())
    return f"Warning: {spec.name}: {vanished_cause(spec)}; {vanished_fix(spec, holder, upgrade_command)}"


async def task_nodes(client: Client, services: Iterable[Service]) -> dict[str, set[str]]:
    """Return, by service name, the IDs of the nodes on which these services have tasks that should be running."""
    names = {service.id: service.name for service in services}
    found: dict[str, set[str]] = {}
    for task in await client.tasks.list(TaskFilter(service_ids=tuple(names))) if names else ():
        if task.is_wanted and task.node_id:
            found.setdefault(names[task.service_id], set()).add(task.node_id)
    return found
