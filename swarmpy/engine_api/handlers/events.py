"""The events endpoint, which merges node and swarm events into one stream."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog
from aiohttp import web

from swarmpy.client.cluster_events import follow_events
from swarmpy.docker_json.events import FILTERS, matches_filters, node_event
from swarmpy.engine_api import container_ids, queries
from swarmpy.engine_api.call import JSON, ApiCall, json_line
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.profiles import SocketAccessProfile
from swarmpy.engine_api.redaction import EVENT_VIEW
from swarmpy.model.reports.event import NodeEvent

_log = structlog.get_logger()
_MAX_QUEUED_EVENTS: Final = 4096


async def events(call: ApiCall) -> web.StreamResponse:
    filters = queries.parse_filters(call.query("filters"), FILTERS, others=True)
    since, until = queries.parse_since(call.query("since"), call.engine.now()), call.query_time("until")
    if until and since > until:
        raise ApiError(400, f"`since` time ({since:g}) cannot be after `until` time ({until:g})")
    queue: asyncio.Queue[dict[str, Any] | None] = asyncio.Queue(_MAX_QUEUED_EVENTS)

    async def forward_events() -> None:
        await follow_events(
            call.client,
            lambda document: queue.put(_with_docker_ids(document)),
            since=since,
            until=until,
            now=call.engine.now,
            pause_s=call.engine.pause_s,
            on_interruption=lambda reason: _log.warning("swarm_events_interrupted", reason=reason),
        )
        await queue.put(None)

    async def forward_prunes() -> None:
        async for event in call.engine.prunes.follow(since, until):
            await queue.put(node_event(event))

    async with call.stream(JSON) as response, asyncio.TaskGroup() as group:
        producers = [group.create_task(forward_prunes()), group.create_task(forward_events())]
        while (document := await queue.get()) is not None:
            if call.profile in (SocketAccessProfile.READ, SocketAccessProfile.SERVICES):
                document = EVENT_VIEW(document)  # redact before filtering, or a filter could reveal masked values
            if matches_filters(document, filters) and call.is_visible(document["Actor"]["Attributes"]):
                await response.write(json_line(document))
        for producer in producers:
            producer.cancel()
    return response


def with_prune_event(
    kind: str, prune: Callable[[ApiCall], Awaitable[web.Response]]
) -> Callable[[ApiCall], Awaitable[web.Response]]:
    """Wrap a prune handler so that it emits a `prune` event for `kind` when it has finished.

    The node reports only the individual removals, and does not know that they were part of a prune.
    """

    async def handle(call: ApiCall) -> web.Response:
        response = await prune(call)
        assert isinstance(response.body, bytes), "a prune response has a JSON body"
        attributes = {"reclaimed": str(json.loads(response.body).get("SpaceReclaimed", 0))}
        event = NodeEvent(kind=kind, action="prune", id="", at=call.engine.now(), attributes=attributes)
        call.engine.prunes.publish(event)
        return response

    return handle


def _with_docker_ids(document: dict[str, Any]) -> dict[str, Any]:
    """Convert the container IDs in an event to Docker's form."""
    kind, actor = document["Type"], document["Actor"]
    if kind == "container" and actor["ID"]:
        actor["ID"] = document["id"] = container_ids.to_docker_id(actor["ID"])
    if "container" in actor["Attributes"] and kind in ("network", "volume"):
        actor["Attributes"]["container"] = container_ids.to_docker_id(actor["Attributes"]["container"])
    return document
