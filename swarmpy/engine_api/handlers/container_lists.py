"""The container list endpoint and its filters."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from aiohttp import web

from swarmpy.docker_json.container_summary import container_labels
from swarmpy.docker_json.filters import (
    CONTAINER_FILTERS,
    check_container_filters,
    matches_container,
    selects_stopped,
)
from swarmpy.engine_api import container_ids
from swarmpy.engine_api.call import ApiCall, json_response
from swarmpy.engine_api.errors import ApiError
from swarmpy.model.spec.container import Container
from swarmpy.model.spec.image import LocalImage


async def list_containers(call: ApiCall) -> web.Response:
    filters = call.filters(CONTAINER_FILTERS)
    check_container_filters(filters)
    limit = call.query_int("limit") or 0
    include_stopped = call.query_bool("all") or limit > 0 or selects_stopped(filters)
    found = await call.client.containers.list(every=include_stopped, sizes=call.query_bool("size"))
    created_at = {ref: _creation_time(found, ref) for ref in (*filters["before"], *filters["since"])}
    is_filtered, now = any(filters.values()), call.engine.now()
    rows = [
        call.engine.summaries.get(container, now)
        for container in found
        if call.is_visible(container_labels(container))
        and (not is_filtered or matches_container(container, filters, created_at))
    ]
    return json_response(await add_requested_sizes(call, rows[:limit] if limit > 0 else rows))


async def add_requested_sizes(call: ApiCall, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Add `SizeRootFs` to each row if the request asks for sizes."""
    return with_sizes(rows, await call.client.images.list()) if call.query_bool("size") else rows


def with_sizes(rows: list[dict[str, Any]], images: Iterable[LocalImage]) -> list[dict[str, Any]]:
    """Set `SizeRootFs` in each row: the size of the writable layer plus that of the image."""
    sizes = {image.id: image.size_bytes for image in images}
    for row in rows:
        row["SizeRootFs"] = row.get("SizeRw", 0) + sizes.get(row.get("ImageID") or row["Image"], 0)
    return rows


def _creation_time(found: Sequence[Container], ref: str) -> float:
    """Return the creation time of the container that a `before` or `since` filter names."""
    for container in found:
        if ref == container.name or container_ids.to_docker_id(container.id).startswith(ref):
            return container.created_at
    raise ApiError(404, f"No such container: {ref}")
