"""The warnings after a rollout that has not failed: an unfinished update, and problems of ports, tasks and nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.deploy.rollout.port_errors import port_errors_by_node
from swarmpy.model.states import TaskState, enum_name
from swarmpy.model.workload.second_tries import find_moved_starts

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.progress import Progress
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.workload.service import Service
    from swarmpy.model.workload.task import Task


def report_next_step(listener: MessageListener, progress: Progress) -> None:
    """Report the commands that continue and cancel an update, if it waits for the user."""
    if progress.awaits:
        listener.warn(
            f"The update of {progress.name} is not finished: continue it with "
            f"`swarmpy service {enum_name(progress.awaits)} {progress.name}`, "
            f"or cancel it with `swarmpy service abort {progress.name}`."
        )


async def report_warnings(listener: MessageListener, client: Client, services: Sequence[Service]) -> None:
    """Report warnings about the ports, tasks and nodes of services that have converged."""
    from swarmpy.client import TaskFilter

    await _warn_about_ports(listener, client, services)
    service_ids = tuple(service.id for service in services)
    tasks = await client.tasks.list(TaskFilter(service_ids=service_ids)) if services else []
    _warn_about_tasks(listener, services, tasks)
    await _warn_about_nodes(listener, client, services, tasks)


async def _warn_about_ports(listener: MessageListener, client: Client, services: Sequence[Service]) -> None:
    """Warn about published ports that some node cannot serve."""
    if not any(service.spec.endpoint.ports for service in services):
        return
    nodes = await client.nodes.list()
    for service in services:
        current = (await client.services.get(service.id)).service
        for problem in port_errors_by_node(current, nodes).values():
            listener.warn(f"Warning: {current.name}: {problem}")


async def _warn_about_nodes(
    listener: MessageListener, client: Client, services: Sequence[Service], tasks: Sequence[Task]
) -> None:
    """Name the nodes on which a new task has failed, although its second try works on another node."""
    moved = [
        (service.name, *pair)
        for service in services
        for pair in find_moved_starts(service, [task for task in tasks if task.service_id == service.id])
    ]
    names = {node.id: node.name for node in await client.nodes.list()} if moved else {}
    for name, failed, retry in moved:
        node, other = (names.get(task.node_id, task.node_id) for task in (failed, retry))
        cause = failed.desired_reason or failed.exit_reason
        listener.warn(
            f"Warning: {name} failed on node {node}, but works on {other}: {cause}\n"
            f"Check {node}, and then spread the tasks again with `swarmpy service rebalance {name}`."
        )


def _warn_about_tasks(listener: MessageListener, services: Sequence[Service], tasks: Sequence[Task]) -> None:
    """Report the tasks' data, port and check warnings, and warn about removed tasks that may still be running."""
    from swarmpy.client.rollout import is_stopping

    by_id = {service.id: service for service in services}
    in_use = {task.slot_key for task in tasks if task.is_wanted}
    warnings = []
    for task in sorted(tasks, key=lambda task: (by_id[task.service_id].name, task.slot)):
        name = by_id[task.service_id].name
        if task.is_wanted and task.data_warning:
            warnings.append(f"Warning: {name}.{task.slot_id}: {task.data_warning}")
        if task.port_warning and not task.serves_no_port:
            warnings.append(f"Warning: {name}: {task.port_warning.removeprefix('warning: ')}")
        if task.lacks_check_program:  # after a rollback, or in a version that has worked before
            warnings.append(f"Warning: {name}: {task.message}")
        if task.smoke_test_warning:
            warnings.append(f"Warning: {name}: {task.smoke_test_warning}")
        if is_stopping(task) and task.desired_state is TaskState.REMOVE and task.slot_key not in in_use:
            warnings.append(
                f"Warning: {name}.{task.slot_id} may still be running: its node has not reported that it stopped"
            )
    for warning in dict.fromkeys(warnings):
        listener.warn(warning)
