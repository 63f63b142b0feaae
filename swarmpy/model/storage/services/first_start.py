"""The replicas whose first start on a new volume has failed, and what a user can do about them. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Collection

from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


def half_initialized_tasks(tasks: Collection[Task]) -> list[Task]:
    """Return the replicas' latest started tasks whose volumes are half initialized, because a first start failed."""
    if not any(task.half_initialized for task in tasks):
        return []
    started = (task for task in tasks if task.pid and task.desired_state is not TaskState.REMOVE)
    latest = {task.slot: task for task in sorted(started, key=lambda task: (task.slot, task.created_at))}
    return [task for task in latest.values() if task.half_initialized and not task.accepts_data]


def describe_half_initialized(service: Service, task: Task) -> str:
    volumes = f"volume{'s' * (len(task.half_initialized) > 1)} {', '.join(task.half_initialized)}"
    return (
        f"the first start of {service.name}.{task.slot} did not finish, so the {volumes} may be half initialized: a "
        "database that finds files skips its import"
    )


def half_initialized_fix(service: Service, task: Task, node: str) -> str:
    """Return advice for a task whose first start failed and left its new volumes half-initialized.

    The advice has the commands to start over with new volumes, and the command to keep the data. `node` is the name or
    ID of the task's node.
    """
    stop, remove, start, accept = (
        f"`{shlex.join(('swarmpy', *command))}`"
        for command in (
            ("service", "scale", f"{service.name}=0"),
            ("volume", "rm", "--node", node, *task.half_initialized),
            ("service", "scale", f"{service.name}={max(1, service.spec.mode.replicas)}"),
            ("service", "acknowledge", service.name),
        )
    )
    last = f"fix the cause, deploy again and run {start}" if service.stack else f"fix the cause and run {start}"
    return f"to delete that data and start again, run {stop} and {remove}, then {last}; to keep it, run {accept}"
