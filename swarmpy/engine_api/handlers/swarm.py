"""Swarm endpoints: init, join, leave, inspect, update and unlock."""

from __future__ import annotations

from typing import Final

import msgspec
from aiohttp import web

from swarmpy.client.results import NodeInfo
from swarmpy.docker_json.cluster import cluster_document, parse_cluster_spec
from swarmpy.docker_json.fields import JsonObject
from swarmpy.engine_api.call import ApiCall, empty_response, json_response
from swarmpy.engine_api.errors import NOT_IN_A_SWARM, ApiError, replace_error, translate_error
from swarmpy.errors import Code, SwarmError, not_supported
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.states import Availability, NodeRole, enum_name
from swarmpy.reasons import Reason

_ALREADY_IN_SWARM: Final = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.'
)
_ANY_ADDRESS: Final = "0.0.0.0"


async def inspect(call: ApiCall) -> web.Response:
    found = await call.client.cluster.get()
    tokens = (await call.client.cluster.join_tokens()).tokens
    secrets = {"Worker": tokens.worker, "Manager": tokens.manager}
    return json_response({**cluster_document(found.cluster, found.roots), "JoinTokens": secrets})


async def init(call: ApiCall) -> web.Response:
    body = await call.body()
    availabilities = {enum_name(availability): availability for availability in Availability}
    info = await call.client.node.info()
    if body.get_bool("ForceNewCluster") and info.cluster_id:  # without an existing cluster this is a normal init
        return json_response(await _force_new_cluster(call, body, info))
    spec = parse_cluster_spec(body.get_object("Spec"), ClusterSpec())
    pools = body.get_strings("DefaultAddrPool")
    spec = msgspec.structs.replace(
        spec,
        data_path_port=body.get_int("DataPathPort"),
        default_addr_pools=pools,
        default_addr_mask=body.get_int("SubnetSize") or 24,
    )
    try:
        result = await call.client.node.init(
            spec,
            use_mesh=None,  # Docker has no such flag, and its users have opened only Docker's ports
            advertise_addr=body.get_str("AdvertiseAddr"),
            listen_addr=_listen_addr(body.get_str("ListenAddr")),
            data_path_addr=body.get_str("DataPathAddr"),
            availability=availabilities.get(body.get_str("Availability"), Availability.ACTIVE),
        )
    except SwarmError as error:
        raise _translate_already_joined(error) from error
    return json_response(result.node_id)


async def _force_new_cluster(call: ApiCall, body: JsonObject, info: NodeInfo) -> str:
    """Force a new cluster with this node as its only manager; return the node's ID.

    If this node is already the only manager and is healthy, only the settings are updated, because Ansible sends
    `force: true` on every run.
    """
    addr = body.get_str("AdvertiseAddr")
    if _is_only_manager(info) and (not addr or info.managers[0] in (addr, f"{addr}:2377")):
        cluster = (await call.client.cluster.get()).cluster
        await call.client.cluster.update(cluster, parse_cluster_spec(body.get_object("Spec"), cluster.spec))
        return info.node_id
    listen_addr = _listen_addr(body.get_str("ListenAddr"))
    return (await call.client.node.force_new_cluster(advertise_addr=addr, listen_addr=listen_addr)).node_id


def _is_only_manager(info: NodeInfo) -> bool:
    return info.role is NodeRole.MANAGER and info.state == "connected" and len(info.managers) == 1


def _listen_addr(text: str) -> str:
    """Return the manager's listen address. Docker's default, 0.0.0.0, becomes empty so that the node chooses."""
    return "" if text.startswith(_ANY_ADDRESS) else text


def _translate_already_joined(error: SwarmError) -> Exception:
    return ApiError(503, _ALREADY_IN_SWARM) if error.reason is Reason.ALREADY_IN_SWARM else error


async def join(call: ApiCall) -> web.Response:
    body = await call.body()
    remotes = body.get_strings("RemoteAddrs")
    if not remotes:
        raise ApiError(400, "at least one RemoteAddr is required to join")
    try:
        await call.client.node.join(
            remotes[0] if ":" in remotes[0] else f"{remotes[0]}:2377",
            body.get_str("JoinToken"),
            advertise_addr=body.get_str("AdvertiseAddr"),
            listen_addr=_listen_addr(body.get_str("ListenAddr")),
            data_path_addr=body.get_str("DataPathAddr"),
        )
    except SwarmError as error:
        raise _translate_already_joined(error) from error
    return empty_response(200)


async def leave(call: ApiCall) -> web.Response:
    if not (await call.client.node.info()).cluster_id:
        raise ApiError(503, "This node is not part of a swarm")
    try:
        await call.client.node.leave(force=call.query_bool("force"))
    except SwarmError as error:
        if error.code is not Code.FAILED_PRECONDITION:
            raise
        raise ApiError(503, translate_error(error).message) from error
    return empty_response(200)


async def update(call: ApiCall) -> web.Response:
    body = await call.body()
    cluster = (await call.client.cluster.get()).cluster
    based_on = msgspec.structs.replace(cluster, version=call.object_version("swarm"))
    if body.get_str("Name", cluster.spec.name) != cluster.spec.name:
        raise ApiError(400, f'swarm spec must be named "{cluster.spec.name}"')
    await call.client.cluster.update(based_on, parse_cluster_spec(body, cluster.spec))
    await _rotate_root(call, body.get_object("CAConfig"), cluster)
    if call.query_bool("rotateManagerUnlockKey"):
        await call.client.cluster.rotate_unlock_key()
    for name, role in (("rotateWorkerToken", NodeRole.WORKER), ("rotateManagerToken", NodeRole.MANAGER)):
        if call.query_bool(name):
            await call.client.cluster.rotate_join_token(role)
    return empty_response(200)


async def _rotate_root(call: ApiCall, ca_config: JsonObject, before: Cluster) -> None:
    """Rotate the root CA if the request has a new certificate or a different `ForceRotate` counter.

    The counter is stored, so repeating a request with the same value does nothing.
    """
    if ca_config.raw("ExternalCAs"):
        raise not_supported("an external CA")
    cert_pem, key_pem = ca_config.get_str("SigningCACert"), ca_config.get_str("SigningCAKey")
    rotations = ca_config.get_int("ForceRotate") or before.root_ca.rotations
    if cert_pem or key_pem or rotations != before.root_ca.rotations:
        await call.client.cluster.rotate_root(cert_pem=cert_pem, key_pem=key_pem, rotations=rotations)


async def unlock_key(call: ApiCall) -> web.Response:
    if not (await call.client.node.info()).cluster_id:
        raise ApiError(503, NOT_IN_A_SWARM)
    return json_response({"UnlockKey": (await call.client.cluster.unlock_keys()).unlock_key})


async def unlock(call: ApiCall) -> web.Response:
    body = await call.body()
    if not (await call.client.node.info()).cluster_id:
        raise ApiError(503, "This node is not part of a swarm")
    with replace_error(Code.PERMISSION_DENIED, 401, "swarm could not be unlocked: invalid key provided"):
        await call.client.node.unlock(body.get_str("UnlockKey"))
    return empty_response(200)
