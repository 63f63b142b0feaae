"""Changes what a container may do and use, at once if it runs; passes signals on, and ends containers of services."""

from __future__ import annotations

import math
import signal
from collections.abc import Callable

from swarmpy.errors import InvalidSpecError
from swarmpy.model.container import Container, ContainerConfig
from swarmpy.model.states import MountType
from swarmpy.model.validate import validate_container
from swarmpy.worker.containers.api import ContainerApi
from swarmpy.worker.containers.ending import end_task, forget_task
from swarmpy.worker.executor.exit import signal_number


async def update(api: ContainerApi, ref: str, change: Callable[[ContainerConfig], ContainerConfig]) -> Container:
    """Give a container another restart rule or other limits.

    Raises:
        SwarmError: INVALID_ARGUMENT, they cannot be; or the kernel refuses.
    """
    record = api.own(ref, "update")
    config = change(record.config)
    if problems := validate_container(config):
        raise InvalidSpecError(problems)
    if record.is_running and (config.task, config.fitting) != (record.config.task, record.config.fitting):
        # The kernel first: what it refuses, such as less memory than is in use, is not written down.
        limits = api.containers.preparation.limits(config.task, config.fitting, record.config.task)
        await api.containers.client.tasks.update(record.id, limits)
    api.keeper.change(api.keeper.get(record.id), config=config)
    return api.get(record.id)


async def kill(api: ContainerApi, ref: str, name: str) -> Container:
    """Send a signal to a container's first process; a service makes another in place of one that ends by it.

    Raises:
        SwarmError: FAILED_PRECONDITION, it does not run.
    """
    if not api.get(ref).service_id:
        return await api.kill(ref, name)
    one, number = api.running(ref), signal_number(name or "SIGKILL")
    if number == signal.SIGKILL:
        await end_task(api, one, number)
    else:
        api.keeper.news.done(one, "kill", signal=str(number))
        await api.containers.executor.signal(one.id, number)
    return _now(api, one)


async def stop(api: ContainerApi, ref: str, *, timeout_s: float | None = None, stop_signal: str = "") -> Container:
    """Stop a container as `ContainerApi.stop` does; a service makes another in place of its own."""
    one = api.get(ref)
    if not one.service_id:
        return await api.stop(ref, timeout_s=timeout_s, stop_signal=stop_signal)
    if one.state.pid:
        wanted = api.assignment(one.id)
        number = signal_number(stop_signal) if stop_signal else api.containers.executor.stop_signal(wanted)
        grace_s = wanted.version.task.container.stop_grace_period_s if timeout_s is None else timeout_s
        await end_task(api, one, number, grace_s if grace_s >= 0 else math.inf)
        api.keeper.news.done(one, "stop")
    return _now(api, one)


async def restart(api: ContainerApi, ref: str, *, timeout_s: float | None = None, stop_signal: str = "") -> Container:
    """Restart a container; in place of a service's there is another one soon, which its service makes."""
    again = stop if api.get(ref).service_id else ContainerApi.restart
    return await again(api, ref, timeout_s=timeout_s, stop_signal=stop_signal)


async def remove(api: ContainerApi, ref: str, *, force: bool, volumes: bool = False) -> tuple[str, str]:
    """Delete a container, with `volumes` also its anonymous volumes; return its id and its name.

    Of a service's one that runs is ended with `force`. What is left of it goes with its log, while the swarm remembers
    its task.

    Raises:
        SwarmError: FAILED_PRECONDITION, it runs; or a service is about to start it.
    """
    one = api.get(ref)
    is_killed = bool(one.service_id and one.state.pid and force)
    if is_killed or (one.service_id and one.state.finished_at):
        if not volumes and any(mount.type is MountType.VOLUME for mount in one.mounts):
            await api.containers.volume_catalog.keep_of(one.id)
        if is_killed:
            await end_task(api, one, signal.SIGKILL)
        await forget_task(api, one)
        return one.id, one.name
    record = await api.remove(ref, force=force, volumes=volumes)
    return record.id, record.name


def _now(api: ContainerApi, one: Container) -> Container:
    """Return a service's container as it is now, or as it was if it is gone."""
    return one if api.runner.status(one.id) is None else api.get(one.id)
