"""Swarm service endpoints, including service logs."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Mapping
from typing import Any, Final

import msgspec
from aiohttp import web

from swarmpy.client.selection import NetworkFilter
from swarmpy.client.service_results import ServiceStatus, ServiceWriteResult
from swarmpy.docker_json.extension_fields import (
    mark_explicit_configs,
    mark_omitted_settings,
    preserve_extension_fields,
    published_ports,
    to_docker_spec,
    without_defaults,
)
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.filters import matches_labels
from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.service import service_document
from swarmpy.docker_json.service_request import adjustment_warnings, parse_service_request, service_warnings
from swarmpy.engine_api import queries
from swarmpy.engine_api.call import ApiCall, empty_response, json_response
from swarmpy.engine_api.errors import ApiError, replace_error
from swarmpy.engine_api.handlers.images import AUTH_HEADER
from swarmpy.engine_api.output import LogQuery, content_type
from swarmpy.engine_api.profiles import SocketAccessProfile
from swarmpy.engine_api.registry_auth import parse_image_auth
from swarmpy.engine_api.service_updates import (
    keep_autoscaled_replicas,
    restricted_update,
    with_allowed_changes,
    with_replicas_in_force,
)
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.secret_variables import reference_texts, secret_variables, variable_reference
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.states import enum_name
from swarmpy.model.workload.service import RegistryAuth, Service
from swarmpy.registry.names import generate_service_name
from swarmpy.util.template.optional_fields import with_zero_values

FILTERS: Final = ("id", "label", "mode", "name", "runtime")
_RESTRICTED_UPDATE_MESSAGE: Final = "only image, replicas and ForceUpdate of a service may be changed on this socket"
_CLIENT_PINNING_API_VERSION: Final = (1, 30)
"""From this API version on, clients resolve the digest of a service's image themselves."""
_ALLOWED_PARAM_VALUES: Final = {"rollback": ("none", "previous"), "registryAuthFrom": ("spec", "previous-spec")}
"""The valid values of a service update's query parameters.

`registryAuthFrom` has no effect, because credentials are stored per registry.
"""


async def list_services(call: ApiCall) -> web.Response:
    filters = call.filters(FILTERS)
    rows, subnets = [], await _subnets(call)
    known = call.engine.documents
    for listed in await call.client.services.list():
        service = listed.service
        if (
            queries.matches_prefix(service.id, filters["id"])
            and queries.matches_prefix(service.name, filters["name"])
            and matches_labels(service.spec.labels, filters["label"])
            and (not filters["mode"] or enum_name(service.spec.mode.kind) in filters["mode"])
        ):
            status = _status(listed.status) if call.query_bool("status") else {}
            rows.append({**known.get(service, subnets, _document), **status})
    return json_response(rows)


async def _subnets(call: ApiCall, ids: tuple[str, ...] = ()) -> dict[str, str]:
    return {network.id: network.subnet for network in await call.client.networks.list(NetworkFilter(ids=ids))}


def _document(service: Service, subnets: Mapping[str, str]) -> Document:
    """Return a service's document with its specs as the client submitted them, without added defaults."""
    document = _document_with_defaults(service, subnets)
    for name, spec in (("Spec", service.spec), ("PreviousSpec", service.previous_spec)):
        if spec is not None:
            document[name] = without_defaults(document[name], spec)
    return document


def _document_with_defaults(service: Service, subnets: Mapping[str, str]) -> Document:
    """Return a service's document with all defaults filled in."""
    document = service_document(with_replicas_in_force(service), subnets)
    endpoint = document["Endpoint"]
    endpoint["Ports"], endpoint["Spec"]["Ports"] = (
        published_ports(endpoint["Ports"]),
        published_ports(endpoint["Spec"]["Ports"]),
    )
    for name in {"Spec", "PreviousSpec"} & document.keys():
        spec = document[name]
        document[name] = to_docker_spec({**spec, "TaskTemplate": with_zero_values(spec["TaskTemplate"])})
    return document


def _status(status: ServiceStatus) -> dict[str, Any]:
    counts = {"RunningTasks": status.running, "DesiredTasks": status.desired, "CompletedTasks": status.completed}
    return {"ServiceStatus": counts}


async def _path_service(call: ApiCall) -> Service:
    ref = call.path_param("id")
    with replace_error(Code.NOT_FOUND, 404, f"service {ref} not found"):
        return (await call.client.services.get(ref)).service


async def inspect(call: ApiCall) -> web.Response:
    document = _document_with_defaults if call.query_bool("insertDefaults") else _document
    service = await _path_service(call)
    network_ids = tuple(vip.network_id for vip in service.endpoint.vips)
    return json_response(document(service, await _subnets(call, network_ids) if network_ids else {}))


async def create(call: ApiCall) -> web.Response:
    body = await call.body()
    spec = mark_explicit_configs(mark_omitted_settings(parse_service_request(body), body), body)
    if not spec.name:
        spec = msgspec.structs.replace(
            spec, name=generate_service_name(spec.task.container.image, secrets.token_hex(3))
        )
    await _refuse_reference_texts(call, spec, ServiceSpec())
    auth = parse_image_auth(call.request.headers.get(AUTH_HEADER, ""), spec.task.container.image)
    spec, unpinned = await _pin_image(call, spec, auth)
    with replace_error(Code.ALREADY_EXISTS, 409, f"service {spec.name} already exists"):
        written = await call.client.services.create(spec, auth=auth)
    return json_response({"ID": written.service.id, "Warnings": _warnings(body, written, unpinned)}, 201)


async def update(call: ApiCall) -> web.Response:
    stored = await _path_service(call)
    service = msgspec.structs.replace(stored, version=call.object_version("service"))
    for name, known in _ALLOWED_PARAM_VALUES.items():
        if call.query(name) not in ("", *known):
            raise ApiError(400, f"unsupported {name} value {call.query(name)!r}: must be {' or '.join(known)}")
    if call.query("rollback") == "previous":
        if service.previous_spec is None:
            raise ApiError(
                400, f"rpc error: code = FailedPrecondition desc = {service.id} does not have a previous spec"
            )
        previous = service.previous_spec
        if call.profile is not SocketAccessProfile.FULL and with_allowed_changes(service.spec, previous) != previous:
            raise ApiError(403, f"the previous spec differs in other fields: {_RESTRICTED_UPDATE_MESSAGE}")
        written = await call.client.services.rollback(service)
        return json_response({"Warnings": list(written.warnings) or None})
    body = await call.body()
    if call.profile is SocketAccessProfile.FULL:
        requested = preserve_extension_fields(parse_service_request(body), service.spec, body)
        spec = mark_explicit_configs(mark_omitted_settings(requested, body, service), body)
    elif (restricted := restricted_update(body, service.editable_spec)) is not None:
        spec = with_allowed_changes(service.spec, restricted)
    else:
        raise ApiError(403, _RESTRICTED_UPDATE_MESSAGE)
    if spec.name != service.name:
        raise ApiError(501, "rpc error: code = Unimplemented desc = renaming services is not supported")
    if spec.mode.kind is not service.spec.mode.kind:
        raise ApiError(501, "rpc error: code = Unimplemented desc = service mode change is not allowed")
    await _refuse_reference_texts(call, spec, service.spec)
    auth = parse_image_auth(call.request.headers.get(AUTH_HEADER, ""), spec.task.container.image)
    spec, unpinned = await _pin_image(call, spec, auth)
    spec, ignored = keep_autoscaled_replicas(stored, spec, service.version)
    written = await call.client.services.update(service, spec, auth=auth)
    return json_response({"Warnings": _warnings(body, written, [*unpinned, *ignored])})


async def _refuse_reference_texts(call: ApiCall, spec: ServiceSpec, before: ServiceSpec) -> None:
    """Refuse a new environment variable with the value `secret://NAME` in a stack's service, if that secret exists.

    The task would get that text, not the secret. Only the stack file shows whether the value is meant as a reference. A
    warning would not help, because `docker stack deploy` prints no warnings for new services.
    """
    stack, earlier = spec.labels.get(STACK_LABEL), before.task.container
    texts = reference_texts(entry for entry in spec.task.container.env if entry not in earlier.env)
    known = {secret.name for secret in await call.client.secrets.list()} if stack and texts else set()
    for variable, name in texts.items():
        if variable in secret_variables(earlier) or known & {name, f"{stack}_{name}"}:
            target = variable_reference(name, variable).target
            raise ApiError(
                400,
                f"Docker's clients send {variable}=secret://{name} as plain text: use `swarmpy stack deploy`, or "
                f"remove the variable and give the service the secret with the target {target}",
            )


async def _pin_image(call: ApiCall, spec: ServiceSpec, auth: RegistryAuth | None) -> tuple[ServiceSpec, list[str]]:
    """Pin the spec's image to a digest, if the client is too old to do so. Also return a warning if that fails."""
    image = spec.task.container.image
    if call.version >= _CLIENT_PINNING_API_VERSION or not image or "@" in image:
        return spec, []
    try:
        pinned = await call.client.images.resolve(image, auth=auth)
    except SwarmError as error:
        return spec, [f"the digest of {image} is unknown, so nodes may run different versions of it: {error.message}"]
    container = msgspec.structs.replace(spec.task.container, image=pinned)
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container)), []


def _warnings(body: JsonObject, written: ServiceWriteResult, others: list[str]) -> list[str] | None:
    return [*adjustment_warnings(body), *service_warnings(body), *written.warnings, *others] or None


async def remove(call: ApiCall) -> web.Response:
    service = await _path_service(call)
    await call.client.services.remove(service.id)
    return empty_response(200)


async def logs(call: ApiCall) -> web.StreamResponse:
    service = await _path_service(call)
    return await send_logs(call, service, service.id)


async def send_logs(call: ApiCall, service: Service, ref: str) -> web.StreamResponse:
    """Stream the logs of a service or of one of its tasks; `ref` is the service or task ID."""
    query = LogQuery.parse(call)
    tty = service.spec.task.container.tty
    found = call.client.logs(ref, follow=query.follow, tail=query.tail, since=query.since, until=query.until)
    async with call.stream(content_type(call.version, tty=tty)) as response, contextlib.aclosing(found) as batches:
        async for batch in batches:
            wanted = (line for line in batch.lines if query.wants(stderr=line.stderr))
            await response.write(b"".join(query.encode_line(line, service.id, tty=tty) for line in wanted))
        return response
