"""Handling of swarmpy's own service fields, so that Docker clients neither trip over them nor erase them on update."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from swarmpy.docker.container_request import asked_isolation
from swarmpy.docker.fields import Fields
from swarmpy.docker.parts import INTERNAL, Document
from swarmpy.docker.privileges import privileges_document, with_former
from swarmpy.model.endpoints import AppProtocol, Transport
from swarmpy.model.spec import EndpointSpec, FileReference, PortSpec, ServiceSpec, UpdateConfig
from swarmpy.model.states import word
from swarmpy.notation.ports import without_doubles

_CONTAINER: Final[Mapping[str, str]] = {
    "DrainTimeout": "drain_timeout_s",
    "Isolation": "isolation",
    "Readiness": "readiness",
}
_PORT: Final = ("address", "proxy_protocol", "app_protocol")
_USUAL: Final = UpdateConfig()
_TCP, _HTTP = word(Transport.TCP), word(AppProtocol.HTTP)


def for_docker(spec: Document) -> Document:
    """Rewrite a spec document's `Isolation` and ports into forms that Docker clients understand, and return it.

    It also ensures that `Image` is present, because clients expect it even for process services.
    """
    container = spec["TaskTemplate"]["ContainerSpec"]
    own = container.get("Isolation")
    privileges = privileges_document(asked_isolation(Fields(own))) if own else None
    container |= {"Isolation": "default", "Image": container.get("Image", "")}
    if privileges is not None:
        container["Privileges"] = privileges
    spec["EndpointSpec"]["Ports"] = published(spec["EndpointSpec"]["Ports"])
    return spec


def published(ports: Iterable[Document]) -> list[Document]:
    """Return only the published ports, with the protocol `http` shown as `tcp`.

    Java and Rust clients fail to decode a service list that contains an unknown protocol or publish mode.
    """
    return [
        {**port, "Protocol": _TCP if port["Protocol"] == _HTTP else port["Protocol"]}
        for port in ports
        if port["PublishMode"] != INTERNAL
    ]


def with_said(asked: ServiceSpec, body: Fields) -> ServiceSpec:
    """Mark the update and rollback configs that the client sent explicitly although they equal the defaults."""
    update, rollback = (
        replace(config, is_said=config == _USUAL and bool(body.fields(name)))
        for name, config in (("UpdateConfig", asked.update), ("RollbackConfig", asked.rollback))
    )
    return replace(asked, update=update, rollback=rollback)


def as_asked(document: Document, spec: ServiceSpec) -> Document:
    """Remove the defaults that the client did not set from a spec document, and return it.

    Docker fills in defaults only on request. Terraform and Ansible would treat them as drift to revert.
    """
    for name, config in (("UpdateConfig", spec.update), ("RollbackConfig", spec.rollback)):
        if config == _USUAL:
            del document[name]
    task, container = document["TaskTemplate"], document["TaskTemplate"]["ContainerSpec"]
    task["Resources"] = _filled({name: _filled(amounts) for name, amounts in task["Resources"].items()})
    task["Placement"] = _filled(task["Placement"])
    if check := container.get("Healthcheck"):
        container["Healthcheck"] = _filled(check)
    if not task["RestartPolicy"].get("Window"):
        task["RestartPolicy"].pop("Window", None)
    container.pop("DrainTimeout", None)
    for kind in ("Secret", "Config"):
        for reference in container.get(f"{kind}s", ()):
            reference.pop(f"{kind}Version", None)
    return document


def _filled(document: Document) -> Document:
    """Return a document without its empty fields."""
    return {name: value for name, value in document.items() if value}


def with_own_fields(asked: ServiceSpec, before: ServiceSpec, body: Fields) -> ServiceSpec:
    """Return the requested spec with swarmpy's own fields carried over from `before`.

    Args:
        body: the request body; fields that it sets explicitly are not carried over.
    """
    named = body.fields("TaskTemplate").fields("ContainerSpec")
    container, former = asked.task.container, before.task.container
    # A string in `Isolation` is Docker's Windows setting, not our object.
    said = {key for key in _CONTAINER if named.has(key) and not isinstance(named.raw(key), str)}
    kept = {field: getattr(former, field) for key, field in _CONTAINER.items() if key not in said}
    if "isolation" in kept:
        kept["isolation"] = with_former(former.isolation, named)
    container = replace(
        container,
        **kept,
        secrets=_with_versions(container.secrets, former.secrets),
        configs=_with_versions(container.configs, former.configs),
    )
    placement = asked.task.placement
    if not body.fields("TaskTemplate").fields("Placement").has("Strategy"):
        placement = replace(placement, strategy=before.task.placement.strategy)
    if not body.fields("TaskTemplate").fields("Placement").has("VolumeAffinity"):
        placement = replace(placement, volume_affinity=before.task.placement.volume_affinity)
    mode = asked.mode
    if mode.kind is before.mode.kind and not body.fields("Mode").has("Schedule"):
        mode = replace(mode, schedule=before.mode.schedule)
    return replace(
        asked,
        task=replace(asked.task, container=container, placement=placement),
        mode=mode,
        endpoint=_endpoint(asked.endpoint, before.endpoint, body.fields("EndpointSpec")),
    )


def _with_versions(asked: tuple[FileReference, ...], before: tuple[FileReference, ...]) -> tuple[FileReference, ...]:
    """Keep the secret or config versions of existing references. Docker clients send none, which
    would mean the newest.
    """
    former = {(one.source, one.target): one for one in before}
    return tuple(_with_version(one, former.get((one.source, one.target))) for one in asked)


def _with_version(asked: FileReference, former: FileReference | None) -> FileReference:
    if former is None or asked.payload not in ("", former.payload):
        return asked
    return replace(asked, payload=former.payload, is_template=former.is_template)


def _endpoint(asked: EndpointSpec, before: EndpointSpec, body: Fields) -> EndpointSpec:
    ports = _with_former(asked.ports, [port for port in before.ports if port.publish])
    if all(row.text("PublishMode") != INTERNAL for row in body.rows("Ports")):
        for place, port in enumerate(before.ports):
            if not port.publish:
                ports.insert(place, port)
    return replace(asked, ports=without_doubles(ports))


def _with_former(asked: Iterable[PortSpec], former: list[PortSpec]) -> list[PortSpec]:
    """Carry over the port fields that Docker clients cannot express, even if the published port has changed."""
    ports, found = list(asked), dict[int, PortSpec]()
    for key in (_number, _target):
        for place, port in enumerate(ports):
            same = next((one for one in former if key(one) == key(port)), None)
            if same is not None and place not in found:
                former.remove(same)
                found[place] = same
    for place, same in found.items():
        kept = {name: getattr(ports[place], name) or getattr(same, name) for name in _PORT}
        ports[place] = replace(ports[place], **kept)
    return ports


def _number(port: PortSpec) -> tuple[object, ...]:
    return port.published, *_target(port)


def _target(port: PortSpec) -> tuple[object, ...]:
    return port.target, port.transport, port.mode
