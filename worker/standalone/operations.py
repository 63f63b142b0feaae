"""Container `update`, and the kill, stop, restart and remove operations that also accept service containers."""

from __future__ import annotations

import math
import signal
from collections.abc import Callable
from functools import partial

from swarmpy.errors import Code, InvalidSpecError, SwarmError, precondition
from swarmpy.model.spec.container import Container, ContainerConfig, ContainerStatus
from swarmpy.model.validate import validate_container
from swarmpy.worker.executor.protocol import signal_number
from swarmpy.worker.manager_connection import CALL_DEADLINE_S
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.manager import START_TIMEOUT_S
from swarmpy.worker.standalone.service_containers import remove_service_container, stop_service_container, wait_until
from swarmpy.worker.task.manager_contact import RECONNECT_ADVICE


async def update(api: ContainerApi, ref: str, change: Callable[[ContainerConfig], ContainerConfig]) -> Container:
    """Change a container's restart policy or resource limits.

    Raises:
        SwarmError: INVALID_ARGUMENT if the new config is invalid; also if the kernel rejects the limits.
    """
    record = api.get_standalone(ref, "update")
    config = change(record.config)
    if problems := validate_container(config):
        raise InvalidSpecError(problems)
    if record.is_running and (config.task, config.host_config) != (record.config.task, record.config.host_config):
        # Apply first, so that limits the kernel rejects (such as less memory than is in use) are not saved.
        limits = api.containers.preparer.updated_resources(config.task, config.host_config, record.config.task)
        await api.containers.client.tasks.update(record.id, limits)
    api.manager.update(api.manager.get(record.id), config=config)
    return api.get(record.id)


async def kill(api: ContainerApi, ref: str, name: str) -> Container:
    """Send a signal to a container's main process. If a service container exits, its service replaces it.

    Raises:
        SwarmError: FAILED_PRECONDITION if it is not running.
    """
    if not api.get(ref).service_id:
        return await api.kill(ref, name)
    container, number = api.get_running(ref), signal_number(name or "SIGKILL")
    if number == signal.SIGKILL:
        await stop_service_container(api, container, number)
    else:
        if number in (signal.SIGTERM, signal.SIGINT, api.containers.executor.stop_signal(api.assignment(container.id))):
            api.runner.record_interruption(container.id)
        api.manager.event_feed.publish_action(container, "kill", signal=str(number))
        await api.containers.executor.signal(container.id, number)
    return _refresh(api, container)


async def stop(api: ContainerApi, ref: str, *, timeout_s: float | None = None, stop_signal: str = "") -> Container:
    """Stop a container like `ContainerApi.stop`. A service container is then replaced by its service."""
    container = api.get(ref)
    if not container.service_id:
        return await api.stop(ref, timeout_s=timeout_s, stop_signal=stop_signal)
    return await _stop_task(api, await _end_restart(api, container), timeout_s, stop_signal)


async def _stop_task(
    api: ContainerApi, container: Container, timeout_s: float | None, stop_signal: str, *, restarts: bool = False
) -> Container:
    if container.state.pid:
        assignment = api.assignment(container.id)
        number = signal_number(stop_signal) if stop_signal else api.containers.executor.stop_signal(assignment)
        grace_s = assignment.version.task.container.stop_grace_period_s if timeout_s is None else timeout_s
        await stop_service_container(api, container, number, grace_s if grace_s >= 0 else math.inf, restarts=restarts)
        api.manager.event_feed.publish_action(container, "stop")
    return _refresh(api, container)


async def _end_restart(api: ContainerApi, container: Container, *, restarts: bool = False) -> Container:
    """Skip the restart delay of a restarting service container, and return the container once it runs or has ended.

    Raises:
        SwarmError: DEADLINE_EXCEEDED if its start does not finish.
    """
    if container.state.status is ContainerStatus.RESTARTING:
        api.runner.record_interruption(container.id, restarts=restarts)

    def is_over() -> bool:
        is_assigned = container.id in api.runner.assignments
        return not is_assigned or api.get(container.id).state.status is not ContainerStatus.RESTARTING

    if not await wait_until(api, is_over, START_TIMEOUT_S):
        message = f"container {container.name} is still restarting after {START_TIMEOUT_S:g} s; see `swarmpy info`"
        raise SwarmError(Code.DEADLINE_EXCEEDED, message, retryable=False)
    return _refresh(api, container)


async def restart(api: ContainerApi, ref: str, *, timeout_s: float | None = None, stop_signal: str = "") -> Container:
    """Restart a container. A service container is stopped and replaced; without managers it is restarted in place.

    Raises:
        SwarmError: FAILED_PRECONDITION if neither the managers nor this node will run a service container again.
    """
    container, runner = api.get(ref), api.runner
    if not container.service_id:
        return await api.restart(ref, timeout_s=timeout_s, stop_signal=stop_signal)
    obstacle = await runner.find_restart_obstacle(container.id)
    if obstacle and runner.contact.is_lost:
        advice = runner.describe_waiting_tasks() or RECONNECT_ADVICE
        raise precondition(f"cannot restart {ref} without a manager: {obstacle}; {advice}")
    container = await _stop_task(api, _refresh(api, container), timeout_s, stop_signal, restarts=not obstacle)
    container = await _end_restart(api, container, restarts=not obstacle)
    is_acknowledged = partial(runner.reports.is_acknowledged, container.id)
    if not container.state.pid and not await wait_until(api, is_acknowledged, CALL_DEADLINE_S):
        raise precondition(f"{ref} has stopped, and stays down until a manager replaces it: {RECONNECT_ADVICE}")
    return container


async def remove(api: ContainerApi, ref: str, *, force: bool, volumes: bool = False) -> tuple[str, str]:
    """Remove a container and return its id and name. If `volumes` is set, also remove its anonymous volumes.

    A running service container is killed if `force` is set. Its files and log are deleted, but the swarm still
    remembers its task.

    Raises:
        SwarmError: FAILED_PRECONDITION if it is running, or a service is about to start it.
    """
    container = api.get(ref)
    if container.service_id and force:
        container = await _end_restart(api, container)
    is_killed = bool(container.service_id and container.state.pid and force)
    if is_killed or (container.service_id and container.state.finished_at):
        if not volumes and container.volume_mounts:
            await api.containers.volume_catalog.retain_task_volumes(container.id)
        if is_killed:
            await stop_service_container(api, container, signal.SIGKILL)
        await remove_service_container(api, container)
        return container.id, container.name
    record = await api.remove(ref, force=force, volumes=volumes)
    return record.id, record.name


def _refresh(api: ContainerApi, container: Container) -> Container:
    """Return the current state of a service container, or `container` if it no longer exists."""
    return api.get(container.id) if container.id in api.runner.assignments else container
