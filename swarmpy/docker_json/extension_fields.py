"""Handling of swarmpy's own service fields, so that Docker clients neither trip over them nor erase them on update."""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce
from operator import attrgetter
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from swarmpy.docker_json.container_request import parse_isolation
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import INTERNAL_PUBLISH_MODE, Document
from swarmpy.docker_json.privileges import merge_privileges, privileges_document
from swarmpy.model.allowlist.changes import with_fields
from swarmpy.model.deploys.restrictions import keep_sources
from swarmpy.model.networking.endpoints import AppProtocol, Transport
from swarmpy.model.spec.fields import fields_by_path, fields_of
from swarmpy.model.spec.service_spec import (
    EXPLICIT_ROOT,
    EndpointSpec,
    FileReference,
    OmittedSettings,
    PortSpec,
    ServiceSpec,
    UpdateConfig,
)
from swarmpy.model.states import enum_name
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.update_defaults import omitted_paths
from swarmpy.parsing.ports import deduplicate_ports
from swarmpy.registry.reference import is_same_reference

S = TypeVar("S", bound=msgspec.Struct)

_PORT_FIELDS: Final = tuple(field.name for field in fields_of(PortSpec) if field.extension)
_DEFAULT_UPDATE_CONFIG: Final = UpdateConfig()
_DEFAULTED_PATHS: Final = ("update.order", "update.failure_action", "rollback.order")
_TCP, _HTTP = enum_name(Transport.TCP), enum_name(AppProtocol.HTTP)


def to_docker_spec(spec: Document) -> Document:
    """Rewrite a spec document's `Isolation` and ports into forms that Docker clients understand, and return it.

    It also ensures that `Image` is present, because clients expect it even for process services.
    """
    container = spec["TaskTemplate"]["ContainerSpec"]
    own = container.get("Isolation")
    privileges = privileges_document(parse_isolation(JsonObject(own))) if own else None
    container |= {"Isolation": "default", "Image": container.get("Image", "")}
    if privileges is not None:
        container["Privileges"] = privileges
    spec["EndpointSpec"]["Ports"] = published_ports(spec["EndpointSpec"]["Ports"])
    return spec


def published_ports(ports: Iterable[Document]) -> list[Document]:
    """Return only the published ports, with the protocol `http` shown as `tcp`.

    Java and Rust clients fail to decode a service list that contains an unknown protocol or publish mode.
    """
    return [
        {**port, "Protocol": _TCP if port["Protocol"] == _HTTP else port["Protocol"]}
        for port in ports
        if port["PublishMode"] != INTERNAL_PUBLISH_MODE
    ]


def mark_explicit_configs(requested: ServiceSpec, body: JsonObject) -> ServiceSpec:
    """Mark the update and rollback configs that the client sent explicitly although they equal the defaults."""
    update, rollback = (
        replace(config, is_said=config == _DEFAULT_UPDATE_CONFIG and bool(body.get_object(name)))
        for name, config in (("UpdateConfig", requested.update), ("RollbackConfig", requested.rollback))
    )
    return replace(requested, update=update, rollback=rollback)


def mark_omitted_settings(requested: ServiceSpec, body: JsonObject, service: Service | None = None) -> ServiceSpec:
    """Record which update and rollback settings the client has omitted, so that the swarm's defaults apply to them.

    Docker's clients send back the whole spec that they have read. So a default value that comes back unchanged still
    counts as omitted. An update or rollback config with only default values is hidden from clients, so its absence from
    the request changes nothing. `service` is None for a new service.
    """
    was_omitted = omitted_paths(service.spec) if service else ()
    omitted = {}
    for path in _DEFAULTED_PATHS:
        config, _, name = path.partition(".")
        is_sent = bool(body.get_object(fields_by_path()[config].json).get_str(fields_by_path()[path].json))
        is_omitted = not is_sent
        if service is not None and is_sent:
            is_omitted = path in was_omitted and _is_echo(path, requested, service)
            requested = with_fields(requested, service.spec, (path,)) if is_omitted else requested
        elif service is not None and getattr(service.spec, config) == _DEFAULT_UPDATE_CONFIG:
            is_omitted = path in was_omitted
        omitted[f"{config}_{name}"] = is_omitted
    before = service.spec.omitted if service else None
    if service is not None and before is None and not any(omitted.values()):
        return requested
    return replace(requested, omitted=replace(before or OmittedSettings(), **omitted))


def _is_echo(path: str, requested: ServiceSpec, service: Service) -> bool:
    """Return whether the client has only sent back the default value that it read from the service.

    The value counts as explicit if the same update changes the default, for example by publishing a port.
    """
    value = attrgetter(path)
    updated = replace(service, spec=replace(requested, omitted=service.spec.omitted))
    return bool(value(requested) == value(service.effective_spec) == value(updated.effective_spec))


def without_defaults(document: Document, spec: ServiceSpec) -> Document:
    """Remove the defaults that the client did not set from a spec document, and return it.

    Docker fills in defaults only on request. Terraform and Ansible would treat them as drift to revert.
    """
    for name, config in (("UpdateConfig", spec.update), ("RollbackConfig", spec.rollback)):
        if config == _DEFAULT_UPDATE_CONFIG:
            del document[name]
    task, container = document["TaskTemplate"], document["TaskTemplate"]["ContainerSpec"]
    task["Resources"] = _without_empty({name: _without_empty(amounts) for name, amounts in task["Resources"].items()})
    task["Placement"] = _without_empty(task["Placement"])
    if check := container.get("Healthcheck"):
        container["Healthcheck"] = _without_empty(check)
    if not task["RestartPolicy"].get("Window"):
        task["RestartPolicy"].pop("Window", None)
    container.pop("DrainTimeout", None)
    for kind in ("Secret", "Config"):
        for reference in container.get(f"{kind}s", ()):
            reference.pop(f"{kind}Version", None)
    return document


def _without_empty(document: Document) -> Document:
    """Return a document without its empty fields."""
    return {name: value for name, value in document.items() if value}


def preserve_extension_fields(requested: ServiceSpec, before: ServiceSpec, body: JsonObject) -> ServiceSpec:
    """Return the requested spec with swarmpy's own fields carried over from `before`.

    Args:
        body: the request body; fields that it sets explicitly are not carried over.
    """
    container_fields = body.get_object("TaskTemplate").get_object("ContainerSpec")
    kept = _keep_omitted_extensions(requested, before, body)
    container, previous = kept.task.container, before.task.container
    # A string in `Isolation` is Docker's Windows setting, not our object.
    if isinstance(container_fields.raw("Isolation"), str | None):
        container = replace(container, isolation=merge_privileges(previous.isolation, container_fields))
    container = replace(
        container,
        # Docker's clients rewrite the image reference in every update, even when scaling. Keep the old spelling of the
        # same image, or all tasks would be replaced.
        image=previous.image if is_same_reference(container.image, previous.image) else container.image,
        secrets=_with_versions(container.secrets, previous.secrets),
        configs=_with_versions(container.configs, previous.configs),
    )
    return replace(
        kept,
        task=replace(kept.task, container=container),
        mode=kept.mode if requested.mode.kind is before.mode.kind else requested.mode,
        endpoint=_merge_endpoint(kept.endpoint, before.endpoint, body.get_object("EndpointSpec")),
    )


def _keep_omitted_extensions(requested: S, before: S, body: JsonObject) -> S:
    """Return `requested`, with the value from `before` for each swarmpy-only field that `body` omits.

    Nested structs are handled too, but not structs inside lists.
    """
    changes = {}
    for field in fields_of(type(requested)):
        new, old = getattr(requested, field.name), getattr(before, field.name)
        path = field.json.partition(" ")[0].split(".")
        if field.extension:
            changes[field.name] = new if reduce(JsonObject.get_object, path[:-1], body).has(path[-1]) else old
        elif isinstance(new, msgspec.Struct) and old is not None:
            changes[field.name] = _keep_omitted_extensions(new, old, reduce(JsonObject.get_object, path, body))
    return replace(requested, **changes)


def _with_versions(
    requested: tuple[FileReference, ...], before: tuple[FileReference, ...]
) -> tuple[FileReference, ...]:
    """Keep the secret or config versions of existing references.

    Docker clients send no version, and a missing version would select the newest.
    """
    previous = {(file.source, file.target or file.source): file for file in before}
    return tuple(_with_version(file, previous.get((file.source, file.target or file.source))) for file in requested)


def _with_version(requested: FileReference, previous: FileReference | None) -> FileReference:
    if previous is None:
        return requested
    requested = replace(requested, archive_part=requested.archive_part or previous.archive_part)
    if (requested.uid, requested.gid, previous.uid) == ("0", "0", EXPLICIT_ROOT):  # the client sends back what it read
        requested = replace(requested, uid=EXPLICIT_ROOT)
    if requested.payload not in ("", previous.payload):
        return requested
    return replace(requested, payload=previous.payload, is_template=previous.is_template)


def _merge_endpoint(requested: EndpointSpec, before: EndpointSpec, body: JsonObject) -> EndpointSpec:
    ports = _merge_ports(requested.ports, [port for port in before.ports if port.publish])
    if all(row.get_str("PublishMode") != INTERNAL_PUBLISH_MODE for row in body.get_objects("Ports")):
        for index, port in enumerate(before.ports):
            if not port.publish:
                ports.insert(index, port)
    return replace(requested, ports=keep_sources(before.ports, deduplicate_ports(ports)))


def _merge_ports(requested: Iterable[PortSpec], previous: list[PortSpec]) -> list[PortSpec]:
    """Carry over the port fields that Docker clients cannot express, even if the published port has changed."""
    ports, found = list(requested), dict[int, PortSpec]()
    for key in (_published_key, _target_key):
        for index, port in enumerate(ports):
            same = next((other for other in previous if key(other) == key(port)), None)
            if same is not None and index not in found:
                previous.remove(same)
                found[index] = same
    for index, same in found.items():
        kept = {name: getattr(ports[index], name) or getattr(same, name) for name in _PORT_FIELDS}
        ports[index] = replace(ports[index], **kept)
    return ports


def _published_key(port: PortSpec) -> tuple[object, ...]:
    return port.published, *_target_key(port)


def _target_key(port: PortSpec) -> tuple[object, ...]:
    return port.target, port.transport, port.mode
