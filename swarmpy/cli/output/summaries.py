"""Table cell formatting for services and tasks."""

from __future__ import annotations

import functools
import shlex
from collections.abc import Iterable
from typing import TYPE_CHECKING

from swarmpy.cli.output.table import shorten
from swarmpy.model.networking.endpoints import WILDCARD_ADDRESS, PublishMode, host_mode_ports
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.states import Runtime, TaskState, UpdateState, enum_name
from swarmpy.model.workload.rollout_progress import awaited_action, rollout_stage
from swarmpy.parsing.ports import format_port as shown_port
from swarmpy.registry.names import without_digest
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client.service_results import ServiceStatus
    from swarmpy.model.spec.service_spec import TaskSpec
    from swarmpy.model.workload.service import Service
    from swarmpy.model.workload.task import Task

COMMAND_WIDTH = 40


@functools.cache  # many services share the same arguments
def _quote(word: str) -> str:
    return shlex.quote(word)


def image_or_command(task: TaskSpec, *, no_trunc: bool = False) -> str:
    """Return a container task's image, or a process task's command line."""
    if task.runtime is Runtime.CONTAINER:
        image = task.container.image
        # Keep a short digest for an image that the swarm stores, because only the digest tells its versions apart.
        if is_swarm_image(image) and not no_trunc:
            name, _, digest = image.partition("@")
            return f"{name}@{short_id(digest)}"
        return image if no_trunc else without_digest(image)
    line = " ".join(map(_quote, (*task.container.command, *task.container.args)))
    return line if no_trunc else shorten(line, COMMAND_WIDTH)


def image_or_command_header(templates: Iterable[TaskSpec]) -> str:
    """Return the column header IMAGE, COMMAND or IMAGE/COMMAND, depending on the runtimes listed."""
    runtimes = {task.runtime for task in templates}
    if runtimes == {Runtime.PROCESS}:
        return "COMMAND"
    return "IMAGE/COMMAND" if Runtime.PROCESS in runtimes else "IMAGE"


def format_replicas(service: Service, status: ServiceStatus, *, ready: bool = True) -> str:
    """Return the REPLICAS cell: running/desired tasks (`2/3`), plus any per-node limit or job completion count.

    Args:
        ready: whether to add notes that Docker lacks, such as the number of ready tasks, restarts or a paused update.
            If False, the text matches Docker's, which scripts rely on.
    """
    text = f"{status.running}/{status.desired}"
    mode = service.spec.mode
    if mode.kind.is_job:
        total = status.desired + status.completed if mode.kind.is_global else mode.total_completions
        return f"{text} ({status.completed}/{total} completed)"
    notes = []
    if ready and status.ready < status.running:
        notes.append(f"{status.ready} ready")
    if ready and status.restarts:
        notes.append(format_restarts(status.restarts))
    if ready and (rollout_stage(service).has_canaries or awaited_action(service)):
        notes.append("canary" if service.update_status.state is UpdateState.UPDATING else "update paused")
    if ready and service.member_wait is not None:
        notes.append("waits for a member" if service.member_wait.missing else "waits for a primary")
    if ready and (policy := service.spec.autoscaling) is not None and mode.replicas:
        if service.is_idle:
            notes.append("idle")
        elif policy.has_targets:
            notes.append(f"auto {policy.clamp(1)}-{policy.max_replicas}")
    if service.spec.task.placement.max_replicas:
        notes.append(f"max {service.spec.task.placement.max_replicas} per node")
    return f"{text} ({', '.join(notes)})" if notes else text


def format_restarts(count: int) -> str:
    return "1 restart" if count == 1 else f"{count} restarts"


def format_published_ports(service: Service) -> str:
    """Format the ports published through the load balancer: `*:8080->8000/tcp`."""
    if not service.endpoint.ports:
        return ""
    shown = [p for p in service.endpoint.ports if p.published and p.mode is PublishMode.INGRESS]
    return ", ".join(map(shown_port, shown))


def format_host_ports(task: Task, service: Service | None) -> str:
    """Format the ports that a running task publishes only on its own node, excluding load-balanced ports."""
    if task.state is not TaskState.RUNNING or service is None:
        return ""
    return ", ".join(
        f"{'*' if p.address in ('', WILDCARD_ADDRESS) else p.address}:{p.port}->{p.target}/{enum_name(p.transport)}"
        for p in host_mode_ports(task.host_ports, service.endpoint.ports)
    )


def task_status_reason(task: Task) -> str:
    """Return the reason why a task failed, is pending, is not ready or was stopped.

    If the task has a warning about its volume data, that warning comes first.
    """
    return "; ".join(filter(None, (task.data_warning, _state_reason(task))))


def _state_reason(task: Task) -> str:
    if task.error:
        return task.error
    if task.state <= TaskState.PENDING and task.pending_reason:
        return task.pending_reason
    if task.is_wanted and not task.ready:
        return task.not_ready_reason
    return task.desired_reason if task.desired_state > TaskState.RUNNING else task.health_warning or task.port_warning


def capitalize_first(text: str) -> str:
    """Capitalize the first letter of a state for display: `Running`."""
    return text[:1].upper() + text[1:]
