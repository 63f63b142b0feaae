"""What a service has beyond Docker's: clients that know only Docker's fields neither see it nor lose it. Pure."""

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
    """Have a spec's document say nothing but what Docker's clients know, in `Isolation` and of ports; return it.

    They look for an image in each, of which a service of processes has none.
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
    """Return those ports that are published, by the protocols that Docker has.

    Clients in Java and Rust cannot read a list of services with another word in it.
    """
    return [
        {**port, "Protocol": _TCP if port["Protocol"] == _HTTP else port["Protocol"]}
        for port in ports
        if port["PublishMode"] != INTERNAL
    ]


def with_said(asked: ServiceSpec, body: Fields) -> ServiceSpec:
    """Return the spec that a client asks for, knowing what it has written down though that is as usual."""
    update, rollback = (
        replace(config, is_said=config == _USUAL and bool(body.fields(name)))
        for name, config in (("UpdateConfig", asked.update), ("RollbackConfig", asked.rollback))
    )
    return replace(asked, update=update, rollback=rollback)


def as_asked(document: Document, spec: ServiceSpec) -> Document:
    """Leave out of a spec's document the parts that nobody has asked for; return it.

    Docker's engine fills them in only for who asks for that. Terraform and Ansible take them for changes to be undone.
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
    """Return the spec that a client asks for, with what it cannot know of as it was.

    Args:
        body: the client's; what it names itself is as it says.
    """
    named = body.fields("TaskTemplate").fields("ContainerSpec")
    container, former = asked.task.container, before.task.container
    # A word under `Isolation` is Docker's, about Windows.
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
    """Return references with the versions that they had: none is said, and none means the newest."""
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
    """Return ports with what a client cannot say of them as it was: also of one that has another number now."""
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
