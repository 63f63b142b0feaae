"""Container lifecycle endpoints: create, inspect, update, remove and so on. Streams and files have
their own modules.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from swarmpy.client.containers import Pull
from swarmpy.client.pruning import prune_containers
from swarmpy.client.volumes import Volumes
from swarmpy.docker_json.commit_request import commit_instructions
from swarmpy.docker_json.container import container_document
from swarmpy.docker_json.container_network import network_mode
from swarmpy.docker_json.container_request import ContainerCreateRequest, parse_container_request, parse_restart_policy
from swarmpy.docker_json.container_summary import with_drivers
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.docker_json.limits_request import limit_warnings, with_limits
from swarmpy.docker_json.network_request import ENDPOINT_MAC_API_VERSION
from swarmpy.engine_api import container_ids
from swarmpy.engine_api.caches import to_docker_container
from swarmpy.engine_api.call import ApiCall, empty_response, json_response
from swarmpy.engine_api.container_refs import resolve_container_refs
from swarmpy.engine_api.errors import ApiError, replace_error, start_error_message
from swarmpy.engine_api.handlers.container_lists import add_requested_sizes
from swarmpy.engine_api.handlers.networks import resolve_network
from swarmpy.engine_api.handlers.volumes import ensure_project_volume
from swarmpy.engine_api.remote_tasks import locate_container
from swarmpy.errors import Code, SwarmError
from swarmpy.linux import cgroup_support
from swarmpy.model.networking.network import HOST, is_network_mode
from swarmpy.model.spec.container import ACTIVE_STATUSES, ContainerConfig, ContainerStatus
from swarmpy.model.spec.labels import PRUNE_FILTERS
from swarmpy.model.states import MountType, enum_name
from swarmpy.model.storage.volume import LocalVolume
from swarmpy.reasons import COMMAND_REASONS
from swarmpy.registry.names import replace_tag, with_tag
from swarmpy.registry.platforms import Platform, parse_platform, rank_platform
from swarmpy.util.suppress import suppress_code

_CHANGE_KINDS: Final = {"A": 1, "C": 0, "D": 2}
_NO_ID_ALIAS_API_VERSION: Final = (1, 45)
"""Before this API version a container's `Aliases` on a user-defined network include its short id."""


async def inspect(call: ApiCall) -> web.Response:
    ref = call.path_param("id")
    # Look on other nodes too, because `docker exec` inspects its container first. A task's ID must give 404, so that
    # `docker inspect` then shows the task.
    container, task = await locate_container(call, size=call.query_bool("size"), by_task_id=False)
    node = call.client if task is None else call.client.on_node(task.task.node_id)
    if container_ids.refers_to_task(ref, container):
        raise ApiError(404, f"No such container: {ref}")
    volumes = await _visible_volumes(node.volumes) if container.volume_mounts else ()
    mountpoints = {volume.name: volume.mountpoint for volume in volumes}
    document = to_docker_container(container_document(with_drivers(container, volumes), mountpoints), container)
    if task is None and not container.config.task.container.hostname and network_mode(container) == HOST:
        document["Config"]["Hostname"] = socket.gethostname()
    if call.version < _NO_ID_ALIAS_API_VERSION:
        for endpoint in document["NetworkSettings"]["Networks"].values():
            if endpoint["DNSNames"]:
                endpoint["Aliases"] = list(dict.fromkeys((*endpoint["Aliases"], default_task_hostname(container.id))))
    document["ExecIDs"] = call.engine.execs.running_ids(container.id) or None
    return json_response(document if task else (await add_requested_sizes(call, [document]))[0])


async def _visible_volumes(volumes: Volumes) -> Sequence[LocalVolume]:
    """Return a node's volumes, or none if the caller may not list them.

    Without the volumes, the container's inspect response lacks only their host paths.
    """
    with suppress_code(Code.PERMISSION_DENIED):
        return await volumes.list()
    return ()


async def create(call: ApiCall) -> web.Response:
    with _not_found_as_bad_request():
        request = await _parse_create_request(call)
        for directory in request.make:
            await asyncio.to_thread(_create_bind_source, directory)
        for source in request.there:
            if not await asyncio.to_thread(os.path.lexists, source):
                raise ApiError(400, f'invalid mount config for type "bind": bind source path does not exist: {source}')
        config = await resolve_container_refs(call, request.config)
    image = config.task.container.image
    await _check_platform(call, image)
    if (await call.body()).raw("Entrypoint") == [] and not config.task.container.args:
        config = await _with_image_command(call, config)
    try:
        created = await call.client.containers.create(config, name=call.query("name"), pull=Pull.NEVER)
    except SwarmError as error:
        if error.code is Code.ALREADY_EXISTS:
            raise ApiError(409, await _name_conflict_message(call, error)) from error
        if error.code is Code.NOT_FOUND:
            raise not_found_error(error, image) from error
        raise
    return json_response({"Id": container_ids.to_docker_id(created.id), "Warnings": list(request.warnings)}, 201)


def not_found_error(error: SwarmError, image: str) -> ApiError:
    """Convert a NOT_FOUND from container creation: 404 for a missing image, which makes the CLI pull it, else 400."""
    return (
        ApiError(404, f"No such image: {with_tag(image)}") if error.about == "image" else ApiError(400, error.message)
    )


async def _with_image_command(call: ApiCall, config: ContainerConfig) -> ContainerConfig:
    """Set the arguments to the image's `Cmd`. In Docker, an entrypoint of `[]` keeps that `Cmd`,
    while `[""]` does not.
    """
    container = config.task.container
    with replace_error(Code.NOT_FOUND, 404, f"No such image: {with_tag(container.image)}"):
        found = JsonObject(json.loads((await call.client.images.get(container.image)).config)).get_object("config")
    container = msgspec.structs.replace(container, args=found.get_strings("Cmd"))
    return msgspec.structs.replace(config, task=msgspec.structs.replace(config.task, container=container))


async def _check_platform(call: ApiCall, image: str) -> None:
    """Raise 404 if the local image is for a different platform than requested, so that the client
    pulls the right one.
    """
    wanted = call.query("platform")
    if not wanted:
        return
    with replace_error(Code.NOT_FOUND, 404, f"No such image: {with_tag(image)}"):
        found = json.loads((await call.client.images.get(image)).config)
    actual = Platform(*(found.get(name) or "" for name in ("os", "architecture", "variant")))
    if rank_platform(parse_platform(wanted), actual) is None:
        raise ApiError(
            404,
            f"image with reference {image} was found but does not match the specified platform: "
            f"wanted {wanted}, actual: {actual}",
        )


@contextmanager
def _not_found_as_bad_request() -> Iterator[None]:
    """Turn not-found errors into 400, because on a 404 from create the CLI pulls the image and retries."""
    try:
        yield
    except ApiError as error:
        raise ApiError(400 if error.status == 404 else error.status, error.message) from error
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise
        raise ApiError(400, error.message) from error


async def _parse_create_request(call: ApiCall) -> ContainerCreateRequest:
    """Parse a create request.

    On a socket that is restricted to one project, also check that the request is allowed, and add the project's label.
    """
    body, project, is_legacy_api = await call.body(), call.project, call.version < ENDPOINT_MAC_API_VERSION
    unsupported = await asyncio.to_thread(cgroup_support.unsupported_limits)
    if project is None:
        return parse_container_request(body, unsupported, is_old=is_legacy_api)
    project.check_options(body)
    request = parse_container_request(project.with_label(body), unsupported, is_old=is_legacy_api)
    project.check(request.config)
    for attachment in request.config.task.networks:
        if attachment.target == HOST:
            raise ApiError(403, "the host network is not allowed on this socket: its profile is project")
        if not is_network_mode(attachment.target):
            await resolve_network(call, attachment.target)
    for mount in request.config.task.container.mounts:
        if mount.type is MountType.VOLUME and mount.source:
            await ensure_project_volume(call, mount.source)
        is_project_bind = mount.type is MountType.BIND and mount.source != project.socket
        if is_project_bind and await asyncio.to_thread(os.path.islink, mount.source):
            raise ApiError(403, f"{mount.source} cannot be mounted on this socket: it is a symbolic link")
    return request._replace(config=msgspec.structs.replace(request.config, volume_labels=project.labels))


def _create_bind_source(directory: str) -> None:
    """Create the source directory of a bind mount if it is missing, as Docker does."""
    try:
        Path(directory).mkdir(parents=True, exist_ok=True)
    except FileExistsError:
        pass  # it is a file
    except OSError as error:
        raise ApiError(400, f"cannot create directory {directory}: {(error.strerror or str(error)).lower()}") from error


async def _name_conflict_message(call: ApiCall, error: SwarmError) -> str:
    """Return Docker's name conflict message, from which clients parse the ID of the existing container."""
    name = call.query("name").removeprefix("/")
    for container in await call.client.containers.list(every=True):
        if container.name == name:
            return (
                f'Conflict. The container name "/{name}" is already in use by container '
                f'"{container_ids.to_docker_id(container.id)}". You have to remove (or rename) that container to be '
                "able to reuse that name."
            )
    return error.message


async def start(call: ApiCall) -> web.Response:
    ref = await call.path_container()
    match (await call.client.containers.get(ref)).state.status:
        case ContainerStatus.RUNNING:
            return empty_response(304)
        case ContainerStatus.PAUSED:
            raise ApiError(409, "cannot start a paused container, try unpause instead")
    try:
        await call.client.containers.start(ref)
    except SwarmError as error:
        if error.reason in COMMAND_REASONS:
            raise ApiError(400, start_error_message(error.message, error.reason)) from error
        raise
    return empty_response()


async def stop(call: ApiCall) -> web.Response:
    ref = await call.path_container()
    if (await call.client.containers.get(ref)).state.is_over:
        return empty_response(304)
    await call.client.containers.stop(ref, timeout_s=_stop_timeout_s(call), signal=call.query("signal"))
    return empty_response()


def _stop_timeout_s(call: ApiCall) -> float | None:
    seconds = call.query_int("t")
    return None if seconds is None else float(seconds)


async def restart(call: ApiCall) -> web.Response:
    await call.client.containers.restart(
        await call.path_container(), timeout_s=_stop_timeout_s(call), signal=call.query("signal")
    )
    return empty_response()


async def kill(call: ApiCall) -> web.Response:
    ref = await call.path_container()
    if not (await call.client.containers.get(ref)).state.pid:
        name = call.path_param("id")
        raise ApiError(409, f"cannot kill container: {name}: container {name} is not running")
    await call.client.containers.kill(ref, call.query("signal"))
    return empty_response()


async def pause(call: ApiCall) -> web.Response:
    await call.client.containers.pause(await call.path_container())
    return empty_response()


async def unpause(call: ApiCall) -> web.Response:
    await call.client.containers.unpause(await call.path_container())
    return empty_response()


async def rename(call: ApiCall) -> web.Response:
    ref, name = await call.path_container(), call.query("name").removeprefix("/")
    if (await call.client.containers.get(ref)).name == name:
        raise ApiError(400, "Renaming a container with the same name as its current name")
    await call.client.containers.rename(ref, name)
    return empty_response()


async def update(call: ApiCall) -> web.Response:
    body = await call.body()
    container = await call.client.containers.get(await call.path_container())
    policy = body.get_object("RestartPolicy")
    rule = parse_restart_policy(policy) if policy.get_str("Name") else None
    changed = with_limits(container.config, body)
    await call.client.containers.update(container.id, rule, config=changed if changed != container.config else None)
    return json_response(
        {"Warnings": list(limit_warnings(body, await asyncio.to_thread(cgroup_support.unsupported_limits)))}
    )


async def remove(call: ApiCall) -> web.Response:
    ref = await call.path_container()
    container = await call.client.containers.get(ref)
    if container.state.status in ACTIVE_STATUSES and not call.query_bool("force"):
        raise ApiError(
            409,
            f'cannot remove container "/{container.name}": container is {enum_name(container.state.status)}: stop the '
            "container before "
            "removing or force remove",
        )
    await call.client.containers.remove(ref, force=call.query_bool("force"), volumes=call.query_bool("v"))
    return empty_response()


async def prune(call: ApiCall) -> web.Response:
    selection = call.prune_filters(call.filters(PRUNE_FILTERS))
    removed, errors = await prune_containers(call.client.containers, selection, is_visible=call.is_visible)
    for error in errors:
        if error.code is not Code.FAILED_PRECONDITION:
            raise error
    deleted = [container_ids.to_docker_id(container.id) for container in removed]
    reclaimed = sum(container.written_bytes or 0 for container in removed)
    return json_response({"ContainersDeleted": deleted, "SpaceReclaimed": reclaimed})


async def changes(call: ApiCall) -> web.Response:
    found = await call.client.containers.diff(await call.path_container())
    return json_response([{"Path": change.path, "Kind": _CHANGE_KINDS[change.kind]} for change in found])


async def commit(call: ApiCall) -> web.Response:
    name, tag = call.query("repo"), call.query("tag")
    image_id = await call.client.containers.commit(
        await call.resolve_container(call.query("container")),
        replace_tag(name, tag) if name else "",
        author=call.query("author"),
        message=call.query("comment"),
        changes=(
            *commit_instructions(await call.body()),
            *(line for text in call.request.query.getall("changes", []) for line in text.splitlines() if line),
        ),
        running=not call.query_bool("pause", default=True),
    )
    return json_response({"Id": image_id}, 201)
