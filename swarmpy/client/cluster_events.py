"""The event stream of a node and its swarm, which survives manager failures."""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from operator import attrgetter, itemgetter
from typing import Any, Final

from swarmpy.client.client import Client
from swarmpy.client.results import Change, ObjectKind
from swarmpy.docker_json.events import cluster_event, node_event, swarm_event
from swarmpy.errors import Code, SwarmError
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.states import NodeRole
from swarmpy.util.aio.exception_groups import unwrap_exception_group

_WATCHED: Final = (ObjectKind.NODE, ObjectKind.SERVICE, ObjectKind.CONFIG, ObjectKind.NETWORK, ObjectKind.SECRET)
_FROM_NOW: Final = ("", 0)


async def follow_events(
    client: Client,
    emit: Callable[[dict[str, Any]], Awaitable[None]],
    *,
    since: float,
    until: float,
    now: Callable[[], float],
    pause_s: float,
    on_interruption: Callable[[str], None],
    detailed: bool = False,
) -> None:
    """Emit this node's events and, on a manager, the swarm's: past events in time order, then live ones.

    Args:
        since, until: Unix timestamps; 0 means from now and forever, respectively.
        now, pause_s, on_interruption: see `follow_cluster`.
        detailed: see `Client.recent_events`.
    """
    started_at, position, local = now(), _FROM_NOW, list[NodeEvent]()
    local_events = (
        partial(_local_events_if_any, client, now) if detailed or not client.has_node else client.containers.events
    )
    if since:
        swarm_events, position = await _fetch_history(client, since, until, on_interruption, detailed=detailed)
        local = [event async for event in local_events(since=since, until=min(until or started_at, started_at))]
        swarm_events.sort(key=attrgetter("at"))  # markers for missing events arrive first, out of time order
        for document in heapq.merge(map(node_event, local), map(swarm_event, swarm_events), key=itemgetter("timeNano")):
            await emit(document)
    if until and until <= started_at:
        return
    emitted = {(event.at, event.id, event.action) for event in local}

    async def forward(documents: AsyncGenerator[dict[str, Any], None]) -> None:
        async with aclosing(documents):
            async for document in documents:
                await emit(document)

    with unwrap_exception_group():
        async with asyncio.TaskGroup() as group:
            swarm = [group.create_task(forward(follow_cluster(client, now, pause_s, on_interruption, position)))]
            if detailed:
                swarm.append(group.create_task(forward(_follow_detailed(client, pause_s, on_interruption, position))))
            # Start from `since` again, so that no event is lost between reading past events and following live ones.
            async for event in local_events(since=since, until=until):
                if (event.at, event.id, event.action) not in emitted:
                    await emit(node_event(event))
            for task in swarm:
                task.cancel()


async def _local_events_if_any(
    client: Client, now: Callable[[], float], *, since: float, until: float
) -> AsyncGenerator[NodeEvent, None]:
    """Yield this node's events until `until`. A manager that cannot run containers has none, which is no error."""
    try:
        async for event in client.containers.events(since=since, until=until):
            yield event
    except SwarmError as error:
        if error.code is not Code.FAILED_PRECONDITION or (await client.node.info()).role is not NodeRole.MANAGER:
            raise
        await (asyncio.sleep(until - now()) if until else asyncio.Event().wait())


async def _fetch_history(
    client: Client, since: float, until: float, on_interruption: Callable[[str], None], *, detailed: bool
) -> tuple[list[NodeEvent], tuple[str, int]]:
    """Return the swarm's past events (none unless this node is a manager) and the position to resume from."""
    try:
        node = await client.node.info()
        if not node.cluster_id or node.role is not NodeRole.MANAGER:
            return [], _FROM_NOW
        events, revision = await client.recent_events(since=since, until=until, detailed=detailed)
    except SwarmError as error:
        on_interruption(error.message)
        return [], _FROM_NOW
    return events, (node.cluster_id, revision)


async def follow_cluster(
    client: Client,
    now: Callable[[], float],
    pause_s: float,
    on_interruption: Callable[[str], None],
    position: tuple[str, int] = _FROM_NOW,
) -> AsyncGenerator[dict[str, Any], None]:
    """Yield swarm events whenever this node is a manager, reconnecting after failures.

    Args:
        now: returns the Unix time.
        pause_s: the delay between attempts while no manager is available.
        on_interruption: called with the error message, once per outage.
        position: the cluster id and the store revision after which to start.
    """
    cluster_id, last_revision = position
    known, is_failing = dict[str, Any](), False
    while True:
        try:
            node = await client.node.info()
            if node.cluster_id != cluster_id:
                cluster_id, last_revision = node.cluster_id, 0
            if cluster_id and node.role is NodeRole.MANAGER:
                known = known if last_revision and known else await _fetch_known_objects(client)
                async for changes in client.watch(kinds=_WATCHED, since=last_revision):
                    last_revision, is_failing = changes.revision, False
                    for change in changes.changes:
                        document = cluster_event(change, known.get(change.object.id), now())
                        _apply_change(known, change)
                        if document is not None:
                            yield document
        except SwarmError as error:
            if error.code is Code.UNAUTHENTICATED:  # the user's token has expired or was revoked
                raise
            last_revision = 0 if error.code is Code.COMPACTED else last_revision
            if not is_failing:
                on_interruption(error.message)
            is_failing = True
        await asyncio.sleep(pause_s)


async def _follow_detailed(
    client: Client, pause_s: float, on_interruption: Callable[[str], None], position: tuple[str, int]
) -> AsyncGenerator[dict[str, Any], None]:
    """Yield the swarm events that Docker does not have, such as task failures, reconnecting after errors."""
    cluster_id, last_revision = position
    is_failing = False
    while True:
        try:
            node = await client.node.info()
            if node.cluster_id != cluster_id:
                cluster_id, last_revision = node.cluster_id, 0
            if cluster_id and node.role is NodeRole.MANAGER:
                async with aclosing(client.watch_detailed_events(since=last_revision)) as batches:
                    async for events, revision in batches:
                        last_revision, is_failing = revision, False
                        for event in events:
                            yield swarm_event(event)
        except SwarmError as error:
            if not is_failing:
                on_interruption(error.message)
            is_failing = True
        await asyncio.sleep(pause_s)


async def _fetch_known_objects(client: Client) -> dict[str, Any]:
    """Return the existing services and networks by id, or nothing if no manager responds."""
    try:
        services = {service.service.id: service.service for service in await client.services.list()}
        return {**services, **{network.id: network for network in await client.networks.list()}}
    except SwarmError as error:
        if error.code is Code.INTERNAL:
            raise
        return {}


def _apply_change(known: dict[str, Any], change: Change) -> None:
    if change.removed:
        known.pop(change.object.id, None)
    else:
        known[change.object.id] = change.object
