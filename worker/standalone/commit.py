"""`swarmpy commit`: create an image from a container."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial

from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import precondition
from swarmpy.model.spec.container import ContainerStatus
from swarmpy.model.states import enum_name
from swarmpy.worker.image.commit_config import CommitSettings
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.exec_process import call_with_retry


async def commit(
    api: ContainerApi, ref: str, name: str, *, author: str, message: str, changes: Sequence[str], freeze: bool
) -> str:
    """Create an image from a container and return the image id.

    Args:
        freeze: pause the container during the commit, so that its files are consistent.

    Raises:
        SwarmError: NOT_FOUND; FAILED_PRECONDITION if it has no file system yet; errors of `ContainerCommitter.commit`.
    """
    container = api.get(ref)
    base = api.files(container.id).image()
    if base is None:
        raise precondition(f"container {ref} has no file system yet; start the container before you commit it")
    settings = CommitSettings(
        container=api.assignment(container.id).version.task.container,
        ports=[f"{binding.target}/{enum_name(binding.transport)}" for binding in container.config.ports],
        command=container.command,
        changes=changes,
        author=author,
        message=message,
        created=format_timestamp(api.clock.now()),
    )
    components = await api.containers.images.components()
    frozen = partial(paused, api, container.id) if freeze else nullcontext
    image = await components.committer.commit(container.id, base, name, settings, frozen)
    return image.config_digest


@asynccontextmanager
async def paused(api: ContainerApi, container_id: str) -> AsyncIterator[None]:
    """Pause a container for the duration of the block, if it is running and not already paused."""
    await api.pauses_recovered.wait()
    async with api.pause_lock(container_id).exclusive():
        state = api.get(container_id).state
        if not state.pid or state.status is ContainerStatus.PAUSED:
            yield
            return
        tasks = api.containers.client.tasks
        with api.runner.frozen(container_id):
            try:
                await tasks.pause(container_id)
                yield
            finally:
                # Nothing else would resume the container, so this must survive a cancellation or a containerd restart.
                await asyncio.shield(call_with_retry(lambda: tasks.resume(container_id), api.clock))
