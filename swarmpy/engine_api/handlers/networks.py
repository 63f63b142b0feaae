"""Network endpoints, for predefined, node-local and swarm networks."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any, Final

import structlog
from aiohttp import web
from msgspec.structs import replace

from swarmpy.client.known_networks import (
    containers_here,
    create_network,
    dangling_networks,
    find_network,
    known_networks,
    remove_network,
    with_addresses,
)
from swarmpy.client.selection import TaskFilter
from swarmpy.docker_json.container_network import mac_address, network_names, request_with_endpoint
from swarmpy.docker_json.filters import matches_labels, matches_name
from swarmpy.docker_json.fragments import to_cidr
from swarmpy.docker_json.network import NetworkView, members_document, network_document, with_ignored_settings
from swarmpy.docker_json.network_request import (
    ENDPOINT_MAC_API_VERSION,
    attachment_warnings,
    is_local,
    network_warnings,
    parse_endpoint_settings,
    parse_network_request,
)
from swarmpy.engine_api import container_ids, queries
from swarmpy.engine_api.call import ApiCall, empty_response, json_response
from swarmpy.engine_api.errors import ApiError, replace_error
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.network import BRIDGE, NONE, PREDEFINED
from swarmpy.model.spec.container import Container, ContainerNetwork
from swarmpy.model.spec.labels import PRUNE_FILTERS
from swarmpy.reasons import Reason
from swarmpy.util.suppress import suppress_code

_log = structlog.get_logger()
FILTERS: Final = ("dangling", "driver", "id", "label", "name", "scope", "type")

_POOL_OVERLAP_MESSAGE: Final = "invalid pool request: Pool overlaps with other one on this address space"
"""Docker's error message for an overlapping subnet. Programs recognize it and retry with another subnet."""


async def list_networks(call: ApiCall) -> web.Response:
    filters = call.filters(FILTERS)
    kinds = {"custom": False, "builtin": True}
    requested = queries.parse_bool_filter("dangling", filters["dangling"])
    for value in filters["type"]:
        if value not in kinds:
            raise ApiError(400, f"invalid filter 'type={value}': must be {' or '.join(kinds)}")
    known = await known_networks(call.client)
    dangling = set() if requested is None else await dangling_networks(call.client, known)
    return json_response(
        [
            _document(view)
            for view in known
            if queries.matches_prefix(view.id, filters["id"])
            and matches_name(view.name, filters["name"])
            and (not filters["driver"] or view.driver in filters["driver"])
            and (not filters["scope"] or view.scope in filters["scope"])
            and (not filters["type"] or view.is_predefined in {kinds.get(value) for value in filters["type"]})
            and (requested is None or (view.id in dangling) is requested)
            and matches_labels(view.spec.labels, filters["label"])
            and (view.is_predefined or call.is_visible(view.spec.labels))
        ]
    )


def _document(view: NetworkView) -> dict[str, Any]:
    """Return a network's JSON document.

    As in Docker, a local network with a user-defined subnet shows its gateway only if the user has set that too.
    """
    document = with_ignored_settings(network_document(view), view.spec)
    if view.is_own and view.spec.subnet and not view.spec.gateway:
        for row in document["IPAM"]["Config"]:
            row.pop("Gateway", None)
    return document


async def _path_network(call: ApiCall) -> NetworkView:
    return await resolve_network(call, call.path_param("id"))


async def resolve_network(call: ApiCall, ref: str) -> NetworkView:
    """Find a network by ID or name. A socket that is restricted to one project cannot find other projects' networks."""
    scope = call.query("scope")
    known = [
        view
        for view in await known_networks(call.client)
        if scope in ("", "local", "swarm")  # no network has the third scope, `global`
        and not (scope == "swarm" and view.is_own)
        and not (scope == "local" and view.scope != scope)
        and (view.is_predefined or call.is_visible(view.spec.labels))
    ]
    return find_network(known, ref)


async def inspect(call: ApiCall) -> web.Response:
    view = await with_addresses(call.client, await _path_network(call))
    document = _document(view)
    document["Containers"] = {
        container_ids.to_docker_id(container.id): _endpoint(container, attachment)
        for container in await containers_here(call.client)
        for attachment in container.networks
        if attachment.id == view.id and call.is_visible(container.config.task.container.labels)
    }
    if call.query_bool("verbose") and view.scope == "swarm" and call.project is None:
        document |= await _members(call, view.id)
    return json_response(document)


async def _members(call: ApiCall, network_id: str) -> dict[str, Any]:
    """Return a network's `Services` and `Peers` fields; nothing on a worker that may not read the cluster's state."""
    try:
        listed = await call.client.services.list()
    except SwarmError as error:
        if error.code is not Code.FAILED_PRECONDITION:
            raise
        return {}
    services = [row.service for row in listed if network_id in (on.target for on in row.service.spec.task.networks)]
    ids = tuple(service.id for service in services)
    tasks = await call.client.tasks.list(TaskFilter(service_ids=ids)) if ids else []
    return members_document(network_id, services, tasks, await call.client.nodes.list())


def _endpoint(container: Container, attachment: ContainerNetwork) -> dict[str, Any]:
    return {
        "Name": container.name,
        "EndpointID": container_ids.to_docker_id(container.id),
        "MacAddress": mac_address(container, attachment),
        "IPv4Address": to_cidr(attachment.address, attachment.subnet) if attachment.address else "",
        "IPv6Address": "",
    }


async def create(call: ApiCall) -> web.Response:
    body = await call.body()
    if call.project is not None:
        body = call.project.with_label(body)
        if not is_local(body):
            raise ApiError(403, "swarm-scoped networks are not allowed on this socket: its profile is project")
    spec = parse_network_request(body)
    if call.project is not None:
        call.project.check_network(spec)
    try:
        with replace_error(Code.ALREADY_EXISTS, 409, f"network with name {spec.name} already exists"):
            created = await create_network(call.client, spec, is_own=is_local(body))
    except SwarmError as error:
        if error.reason is not Reason.SUBNET_OVERLAP:
            raise
        raise ApiError(403, f"{_POOL_OVERLAP_MESSAGE}: {error.message}") from error
    return json_response({"Id": created.id, "Warning": "; ".join(network_warnings(body))}, 201)


async def remove(call: ApiCall) -> web.Response:
    view = await _path_network(call)
    if view.name in PREDEFINED:
        raise ApiError(403, f"{view.name} is a pre-defined network and cannot be removed")
    try:
        await remove_network(call.client, view)
    except SwarmError as error:
        if error.code is Code.FAILED_PRECONDITION:
            status = 403 if error.about == "container" else 400
            raise ApiError(status, f"error while removing network: {error.message}") from error
        raise
    return empty_response()


async def connect(call: ApiCall) -> web.Response:
    view, body = await _path_network(call), await call.body()
    endpoint = body.get_object("EndpointConfig")
    for warning in attachment_warnings(view.name, endpoint):  # the response has no field for warnings
        _log.warning("endpoint_setting_ignored", container=body.get_str("Container"), reason=warning)
    requested = parse_endpoint_settings(view.id, endpoint, is_old=call.version < ENDPOINT_MAC_API_VERSION)
    if view.id == BRIDGE and requested.address:  # on this message, update tools retry without the address
        raise ApiError(400, "user specified IP address is supported on user defined networks only")
    container = await call.resolve_container(body.get_str("Container"))
    if await _is_none_network_noop(call, container, view):
        return empty_response(200)
    with _translate_already_attached(body.get_str("Container"), view):
        connected = await call.client.containers.connect(
            container,
            requested.target,
            requested.aliases,
            address=requested.address,
            links=requested.links,
            mac_address=requested.mac_address,
        )
    if (given := request_with_endpoint(connected, view.name, endpoint)) != connected.config.given:
        await call.client.containers.update(container, config=replace(connected.config, given=given))
    return empty_response(200)


async def _is_none_network_noop(call: ApiCall, container: str, view: NetworkView) -> bool:
    """Return whether `view` is the `none` network and the container is on that network only.

    Connecting or disconnecting the container is then a no-op.
    """
    return view.id == NONE and network_names(await call.client.containers.get(container)) == [NONE]


def _translate_already_attached(container: str, view: NetworkView) -> AbstractContextManager[None]:
    """Report a duplicate attachment with the status and message that Docker uses for the network's scope."""
    if view.scope == "swarm":
        return replace_error(Code.ALREADY_EXISTS, 409, f"{container} is already attached to network {view.name}")
    return replace_error(
        Code.ALREADY_EXISTS, 403, f"endpoint with name {container} already exists in network {view.name}"
    )


async def disconnect(call: ApiCall) -> web.Response:
    view, body = await _path_network(call), await call.body()
    container = await call.resolve_container(body.get_str("Container"))
    if not await _is_none_network_noop(call, container, view):
        await call.client.containers.disconnect(container, view.id)
    return empty_response(200)


async def prune(call: ApiCall) -> web.Response:
    """Remove unused networks, skipping any that are in use or already gone."""
    requested = call.prune_filters(call.filters(PRUNE_FILTERS))
    removed = []
    for view in await known_networks(call.client):
        if (
            view.network is None
            or view.spec.config_only
            or not call.is_visible(view.spec.labels)
            or not requested.takes(view.spec.labels, view.network.created_at)
        ):
            continue
        with suppress_code(Code.FAILED_PRECONDITION, Code.NOT_FOUND):
            await remove_network(call.client, view)
            removed.append(view.name)
    return json_response({"NetworksDeleted": removed})
