"""Volume endpoints."""

from __future__ import annotations

from aiohttp import web

from swarmpy.docker_json.filters import VOLUME_FILTERS, matches_volume
from swarmpy.docker_json.volume import volume_document
from swarmpy.engine_api import container_ids, queries
from swarmpy.engine_api.call import ApiCall, empty_response, json_response
from swarmpy.engine_api.errors import ApiError, replace_error
from swarmpy.errors import Code, SwarmError
from swarmpy.model.storage.volume import LOCAL, LocalVolume


async def list_volumes(call: ApiCall) -> web.Response:
    filters = call.filters(VOLUME_FILTERS)
    queries.parse_bool_filter("dangling", filters["dangling"])  # reject a bad value even if no volume exists
    volumes = await call.client.volumes.list()
    found = [
        volume_document(volume)
        for volume in volumes
        if call.is_visible(volume.labels) and matches_volume(volume, filters)
    ]
    return json_response({"Volumes": found, "Warnings": []})


async def inspect(call: ApiCall) -> web.Response:
    return json_response(volume_document(await _path_volume(call)))


async def _path_volume(call: ApiCall) -> LocalVolume:
    name = call.path_param("name")
    with replace_error(Code.NOT_FOUND, 404, f"get {name}: no such volume"):
        found = await call.client.volumes.get(name)
    if not call.is_visible(found.labels):
        raise ApiError(404, f"get {name}: no such volume")
    return found


async def ensure_project_volume(call: ApiCall, name: str) -> None:
    """Ensure that the named volume exists and belongs to this socket's project.

    Raises:
        ApiError: 409, it exists outside the project.
    """
    assert call.project is not None, "only project sockets create volumes in advance"
    if not call.is_visible((await call.client.volumes.create(name, call.project.labels, {}, "")).labels):
        raise ApiError(409, f"volume {name} belongs to another project: choose another name")


async def create(call: ApiCall) -> web.Response:
    """Create a volume. An existing one is returned, unless it has another driver or other options."""
    body = await call.body()
    driver = body.get_str("Driver")
    if call.project is not None:
        if driver not in ("", LOCAL) or body.get_string_map("DriverOpts"):
            raise ApiError(
                403, "volume drivers and driver options are not allowed on this socket: its profile is project"
            )
        body = call.project.with_label(body)
        if body.get_str("Name"):
            await ensure_project_volume(call, body.get_str("Name"))
    name = body.get_str("Name")
    created = await call.client.volumes.create(
        name, body.get_string_map("Labels"), body.get_string_map("DriverOpts"), driver
    )
    return json_response(volume_document(created), 201)


async def remove(call: ApiCall) -> web.Response:
    try:
        volume = await _path_volume(call)
    except ApiError:
        if call.query_bool("force"):
            return empty_response()
        raise
    except SwarmError as error:
        if error.code is not Code.UNAVAILABLE or not call.query_bool("force") or call.project is not None:
            raise
        # The volume's plugin is down, so remove only the node's record of the volume.
        await call.client.volumes.remove(call.path_param("name"), force=True)
        return empty_response()
    if volume.used_by:
        users = ", ".join(map(container_ids.to_docker_id, volume.used_by))
        raise ApiError(409, f"remove {volume.name}: volume is in use - [{users}]")
    await call.client.volumes.remove(call.path_param("name"), force=call.query_bool("force"))
    return empty_response()


async def prune(call: ApiCall) -> web.Response:
    """Remove unused anonymous volumes; named ones too with the `all` filter or before API 1.42."""
    filters = call.filters(("all", "label", "label!"))
    prune_filters = call.prune_filters(filters)
    every = call.version < (1, 42) or any(map(queries.parse_bool, filters["all"]))
    labels = {**prune_filters.labels, **(call.project.labels if call.project is not None else {})}
    names, reclaimed_bytes = await call.client.volumes.prune(every=every, labels=labels, kept=prune_filters.kept)
    return json_response({"VolumesDeleted": list(names), "SpaceReclaimed": reclaimed_bytes})
