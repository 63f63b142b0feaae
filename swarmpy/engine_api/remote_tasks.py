"""Lookup of containers that run on other nodes, so that `docker exec` on a manager reaches every task."""

from __future__ import annotations

import asyncio
import re
from typing import Final, NamedTuple

import structlog

from swarmpy.client import Client, TaskFilter
from swarmpy.client.running_tasks import RunningTask
from swarmpy.docker_json.identifiers import HALF_ID_LENGTH, from_docker_id, to_docker_id
from swarmpy.engine_api.call import ApiCall
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.profiles import SocketAccessProfile
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.container import Container
from swarmpy.util.ids import ID_LENGTH, base36

LOOKUP_TIMEOUT_S: Final = 2.0
"""The timeout for asking the managers where a container runs.

Clients often ask for containers that do not exist, and must get their 404 even if the managers have no quorum.
"""

_SHORT_CONTAINER_ID: Final = re.compile(r"[0-9a-f]{12,63}")
_TASK_ID: Final = re.compile(r"[0-9a-z]{12,25}")
_TASK_NAME: Final = re.compile(r"[-\w]+\.(?:[0-9]+|[0-9a-z]{25})(?:\.[0-9a-z]{25})?")
_ID_PREFIX_LENGTH: Final = 8
_log = structlog.get_logger()


class ContainerLookupResult(NamedTuple):
    """The result of a container lookup. `task` is set only if the container was found through the managers."""

    container: Container
    task: RunningTask | None = None


async def locate_container(call: ApiCall, *, size: bool = False, by_task_id: bool = True) -> ContainerLookupResult:
    """Return the container that the request path names.

    This node is searched first. On a manager's full-access socket, the running tasks of all nodes are searched too.

    Raises:
        ApiError, SwarmError: this node's own error, if no other node has the container either.
    """
    try:
        return ContainerLookupResult(await call.client.containers.get(await call.path_container(), size=size))
    except (ApiError, SwarmError) as error:
        # FAILED_PRECONDITION: this node runs no containers.
        is_absent = (
            error.status == 404
            if isinstance(error, ApiError)
            else error.code in (Code.NOT_FOUND, Code.FAILED_PRECONDITION)
        )
        if not is_absent or call.profile is not SocketAccessProfile.FULL:
            raise
        target = await _find_task(call.client, call.path_param("id").removeprefix("/"), by_task_id=by_task_id)
        if target is None:
            raise
    node = call.client.on_node(target.task.node_id)
    return ContainerLookupResult(await node.containers.get(target.task.id, size=size), target)


def task_id_prefixes(container_id_prefix: str) -> tuple[str, ...]:
    """Convert a container ID prefix of 12 or more hex digits to task ID prefixes.

    Every task whose container ID has the given prefix has an ID that starts with one of the results.
    """
    digits = container_id_prefix[:HALF_ID_LENGTH]
    bounds = (int(digits.ljust(HALF_ID_LENGTH, filler), 16) for filler in "0f")
    return tuple({base36(bound, ID_LENGTH)[:_ID_PREFIX_LENGTH] for bound in bounds})


async def _find_task(client: Client, ref: str, *, by_task_id: bool) -> RunningTask | None:
    try:
        async with asyncio.timeout(LOOKUP_TIMEOUT_S):
            if _TASK_NAME.fullmatch(ref):
                return (await client.services.running_tasks(ref))[0]
            task_id = from_docker_id(ref) or await _match_task_id(client, ref, by_task_id=by_task_id)
            return (await client.services.running_tasks(task_id))[0] if task_id else None
    # The lookup also fails on a worker node, and on a node that is in no swarm.
    except (SwarmError, TimeoutError) as error:
        _log.debug("task_lookup_failed", ref=ref, error=str(error))
        return None


async def _match_task_id(client: Client, ref: str, *, by_task_id: bool) -> str:
    """Return the ID of the only task whose container ID, or own ID, starts with `ref`; otherwise an empty string."""
    found = []
    if _SHORT_CONTAINER_ID.fullmatch(ref):
        tasks = await client.tasks.list(TaskFilter(ids=task_id_prefixes(ref)))
        found = [task for task in tasks if to_docker_id(task.id).startswith(ref)]
    if not found and by_task_id and _TASK_ID.fullmatch(ref):
        found = await client.tasks.list(TaskFilter(ids=(ref,)))
    return found[0].id if len(found) == 1 else ""
