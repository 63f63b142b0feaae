"""System endpoints: ping, version, info, login and disk usage."""

from __future__ import annotations

from typing import Any, Final

from aiohttp import web

from swarmpy.docker_json.container_summary import container_summary
from swarmpy.docker_json.image import image_summary
from swarmpy.docker_json.node_info import info_document, swarm_status, version_document
from swarmpy.docker_json.volume import volume_document
from swarmpy.engine_api.caches import to_docker_container
from swarmpy.engine_api.call import ApiCall, json_response
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.handlers.container_lists import with_sizes
from swarmpy.engine_api.handlers.images import shared_sizes
from swarmpy.engine_api.registry_auth import parse_auth_config
from swarmpy.errors import Code, SwarmError
from swarmpy.linux.host_info import read_machine_info
from swarmpy.model.spec.container import Container
from swarmpy.model.spec.image import LocalImage
from swarmpy.util.suppress import suppress_code

_PING_HEADERS: Final = {
    "Content-Type": "text/plain; charset=utf-8",
    "Cache-Control": "no-cache, no-store, must-revalidate",
    "Pragma": "no-cache",
    "Builder-Version": "1",
}
_DF_TYPE_API_VERSION: Final = (1, 42)
"""From this API version on, clients can request the disk usage of specific object types."""
_MANAGER_UNAVAILABLE_CODES: Final = frozenset(
    {Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.NOT_LEADER, Code.FAILED_PRECONDITION}
)
"""Error codes that mean the local manager or the leader is unavailable. `info` then reports only on the node."""


async def ping(call: ApiCall) -> web.Response:
    """Respond to a ping. The CLI uses the `Swarm` header to decide which swarm commands to show."""
    node = await call.client.node.info()
    return web.Response(body=b"OK", headers={**_PING_HEADERS, "Swarm": swarm_status(node)})


async def version(call: ApiCall) -> web.Response:
    return json_response(version_document(await call.client.node.info(), read_machine_info()))


async def info(call: ApiCall) -> web.Response:
    node = await call.client.node.info()
    containers, images = await _containers_and_images(call)
    cluster, nodes, problem = None, [], ""
    if swarm_status(node) == "active/manager":
        try:
            cluster, nodes = await call.client.cluster.get(), await call.client.nodes.list()
        except SwarmError as error:
            if error.code not in _MANAGER_UNAVAILABLE_CODES:
                raise
            node = await call.client.node.info()  # the node may have been demoted meanwhile
            problem = error.message if swarm_status(node) == "active/manager" else ""
    document = info_document(node, containers, len(images), cluster, nodes, read_machine_info(), call.engine.now())
    document["Swarm"]["Error"] = document["Swarm"]["Error"] or problem
    document["DockerRootDir"] = str(call.engine.state_dir)
    return json_response(document)


async def _containers_and_images(call: ApiCall) -> tuple[list[Container], list[LocalImage]]:
    """Return the node's containers and images; both are empty on a node without a container runtime."""
    with suppress_code(Code.FAILED_PRECONDITION):
        return await call.client.containers.list(every=True), await call.client.images.list()
    return [], []


async def auth(call: ApiCall) -> web.Response:
    given = parse_auth_config(await call.body())
    if given is None:
        raise ApiError(400, "a username is required")
    stored = await call.client.images.login(given)
    return json_response({"Status": "Login Succeeded", "IdentityToken": stored.identity_token})


async def disk_usage(call: ApiCall) -> web.Response:
    """Report disk usage for all object types, or for the requested ones."""
    parts = {
        "container": _container_usage,
        "image": _image_usage,
        "volume": _volume_usage,
        "build-cache": _build_cache_usage,
    }
    requested = call.request.query.getall("type", []) if call.version >= _DF_TYPE_API_VERSION else []
    for kind in requested:
        if kind not in parts:
            raise ApiError(400, f"unknown object type: {kind}")
    document: dict[str, Any] = {"LayersSize": 0, "Images": None, "Containers": None, "Volumes": None}
    document |= {"BuildCache": None, "BuilderSize": 0}
    for kind in requested or parts:
        document |= await parts[kind](call)
    return json_response(document)


async def _image_usage(call: ApiCall) -> dict[str, Any]:
    images = [image for image in await call.client.images.list() if not image.problem]
    size_bytes, shared = await shared_sizes(call, images)
    return {"LayersSize": size_bytes, "Images": [image_summary(image, shared.get(image.id, 0)) for image in images]}


async def _container_usage(call: ApiCall) -> dict[str, Any]:
    now, found = call.engine.now(), await call.client.containers.list(every=True, sizes=True)
    rows = [to_docker_container(container_summary(container, now), container) for container in found]
    return {"Containers": with_sizes(rows, await call.client.images.list())}


async def _volume_usage(call: ApiCall) -> dict[str, Any]:
    found = await call.client.volumes.list(sizes=True)
    sizes = [-1 if volume.size_bytes is None else volume.size_bytes for volume in found]  # -1: not known
    return {
        "Volumes": [
            {**volume_document(volume), "UsageData": {"Size": size, "RefCount": len(volume.used_by)}}
            for volume, size in zip(found, sizes, strict=True)
        ]
    }


async def _build_cache_usage(_call: ApiCall) -> dict[str, Any]:
    return {"BuildCache": []}


async def reject_checkpoints(_call: ApiCall) -> web.Response:
    raise ApiError(
        501, "checkpoints are not supported: use `pause` to freeze a container, or `commit` to save its files"
    )
