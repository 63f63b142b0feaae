"""Swarm node endpoints."""

from __future__ import annotations

from typing import Final

import msgspec
from aiohttp import web

from swarmpy.client import RootCertificate
from swarmpy.docker_json.filters import matches_labels
from swarmpy.docker_json.node import node_document, with_all_drivers
from swarmpy.engine_api import queries
from swarmpy.engine_api.call import ApiCall, empty_response, json_response
from swarmpy.engine_api.errors import replace_error
from swarmpy.errors import Code, invalid
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import Availability, NodeRole, enum_name
from swarmpy.util.suppress import suppress_code

FILTERS: Final = ("id", "label", "membership", "name", "node.label", "role")
_ACCEPTED: Final = "accepted"
_MEMBERSHIPS: Final = (_ACCEPTED, "pending")
"""Every node that has joined is accepted; none is ever pending."""


async def list_nodes(call: ApiCall) -> web.Response:
    filters, roots = call.filters(FILTERS), await _root_certificates(call)
    queries.check_filter_values("role", filters["role"], map(enum_name, NodeRole))
    queries.check_filter_values("membership", filters["membership"], _MEMBERSHIPS)
    if filters["membership"] and _ACCEPTED not in filters["membership"]:
        return json_response([])
    labels = (*filters["node.label"], *filters["label"])
    return json_response(
        [
            with_all_drivers(node_document(node, roots=roots))
            for node in await call.client.nodes.list()
            if queries.matches_prefix(node.id, filters["id"])
            and queries.matches_prefix(node.name, filters["name"])
            and (not filters["role"] or enum_name(node.role) in filters["role"])
            and matches_labels({**node.description.engine_labels, **node.spec.labels}, labels)
        ]
    )


async def _root_certificates(call: ApiCall) -> tuple[RootCertificate, ...]:
    """Return the cluster's root certificates, or none on a worker, which may not read them."""
    with suppress_code(Code.FAILED_PRECONDITION):
        return (await call.client.cluster.get()).roots
    return ()


async def _path_node(call: ApiCall) -> Node:
    ref = call.path_param("id")
    with replace_error(Code.NOT_FOUND, 404, f"node {ref} not found"):
        return await call.client.nodes.get(ref)


async def inspect(call: ApiCall) -> web.Response:
    return json_response(with_all_drivers(node_document(await _path_node(call), roots=await _root_certificates(call))))


async def update(call: ApiCall) -> web.Response:
    node, body, version = await _path_node(call), await call.body(), call.object_version("node")
    roles = {enum_name(role): role for role in NodeRole}
    availabilities = {enum_name(availability): availability for availability in Availability}
    role, availability = body.get_str("Role"), body.get_str("Availability")
    if role not in roles or availability not in availabilities:
        raise invalid("Role must be worker or manager, and Availability must be active, pause or drain")
    spec = msgspec.structs.replace(
        node.spec,
        name=body.get_str("Name"),
        labels=body.get_string_map("Labels"),
        role=roles[role],
        availability=availabilities[availability],
    )
    await call.client.nodes.update(msgspec.structs.replace(node, version=version), spec)
    return empty_response(200)


async def remove(call: ApiCall) -> web.Response:
    await call.client.nodes.remove((await _path_node(call)).id, force=call.query_bool("force"))
    return empty_response(200)
