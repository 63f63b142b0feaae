"""Parsing of service specs in Engine API requests. The `service` module converts the other way.

Documents from `service` round-trip without loss, including the fields that Docker does not have.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from swarmpy.docker_json.container_request import log_warnings, parse_isolation, parse_log_driver, parse_ulimits
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import INTERNAL_PUBLISH_MODE
from swarmpy.docker_json.health_request import health_warnings, parse_healthcheck
from swarmpy.docker_json.mount_request import parse_mount_entry
from swarmpy.docker_json.plain_fields import with_plain_json
from swarmpy.docker_json.privileges import ignored_privileges, with_privileges
from swarmpy.docker_json.service_extensions import (
    parse_autoscaling_document,
    parse_backup_document,
    parse_rollout_document,
    parse_route_document,
)
from swarmpy.docker_json.spec_adjustments import adjust_spec
from swarmpy.errors import invalid
from swarmpy.model.cluster.constraints import normalize_preference
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    FileReference,
    NetworkAttachment,
    Placement,
    PortSpec,
    Resources,
    RestartPolicy,
    Schedule,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import EndpointMode, ModeKind, Runtime
from swarmpy.model.validate.ports import MAX_PORTS
from swarmpy.parsing.ports import build_port_specs, deduplicate_ports
from swarmpy.util.units import human_bytes

_ARCHITECTURES: Final = {"amd64": "x86_64", "aarch64": "arm64"}
_MAX_ADDRESS_CHARACTERS: Final = 256
_PROXY_PROTOCOLS: Final[Mapping[int, str]] = {0: "off", 1: "v1", 2: "v2"}


def parse_service_request(body: JsonObject) -> ServiceSpec:
    """Parse the body of a service create or update request, adjusted as `spec_adjustments` describes.

    Raises:
        SwarmError: INVALID_ARGUMENT, naming the field.
    """
    return adjust_spec(_parse_unadjusted(body)).spec


def adjustment_warnings(body: JsonObject) -> list[str]:
    """Return a warning for each adjustment that `parse_service_request` makes."""
    return adjust_spec(_parse_unadjusted(body)).warnings


def _parse_unadjusted(body: JsonObject) -> ServiceSpec:
    spec = ServiceSpec(
        name=body.get_str("Name"),
        task=_parse_task(body.get_object("TaskTemplate"), body.get_objects("Networks")),
        mode=_parse_mode(body.get_object("Mode")),
        update=_parse_update_config(body, "UpdateConfig"),
        rollback=_parse_update_config(body, "RollbackConfig"),
        endpoint=_parse_endpoint(body.get_object("EndpointSpec")),
        routes=tuple(map(parse_route_document, body.get_objects("Routes"))),
        release=parse_rollout_document(body.get_object("Release")),
        autoscaling=parse_autoscaling_document(body.get_object("Autoscaling")),
        backup=parse_backup_document(body.get_object("Backup")),
    )
    return with_plain_json(spec, body)


def service_warnings(body: JsonObject) -> list[str]:
    """Return a warning for each requested service setting that has no effect."""
    template = body.get_object("TaskTemplate")
    found = [
        f"a driver option on network {row.get_str('Target')} has no effect here"
        for row in template.get_objects("Networks") or body.get_objects("Networks")
        if row.get_string_map("DriverOpts")
    ]
    found += [
        f"{preference} has no effect here: tasks can only be spread over node labels"
        for preference in _parse_preferences(template.get_object("Placement"))
        if not normalize_preference(preference)
    ]
    driver = template.get_object("LogDriver")
    found += log_warnings(driver.get_str("Name"), driver.get_string_map("Options"))
    found += [
        f"port {row.get_int('TargetPort')}/sctp is ignored: SCTP is not supported"
        for row in body.get_object("EndpointSpec").get_objects("Ports")
        if _is_sctp(row)
    ]
    found += _memory_warnings(template.get_object("Resources"))
    found += _ignored_resources(template.get_object("Resources"))
    found += health_warnings(template.get_object("ContainerSpec").get_object("Healthcheck"))
    return found + [f"{name} has no effect here" for name in ignored_privileges(template.get_object("ContainerSpec"))]


def _parse_task(template: JsonObject, networks: tuple[JsonObject, ...]) -> TaskSpec:
    """Parse `TaskTemplate`. `networks` is the top-level `Networks` field that older clients use."""
    resources, driver = template.get_object("Resources"), template.get_object("LogDriver")
    return TaskSpec(
        runtime=template.get_choice("Runtime", Runtime.CONTAINER),
        container=_parse_container(template.get_object("ContainerSpec")),
        limits=_parse_resources(resources.get_object("Limits")),
        reservations=_parse_reservations(resources),
        restart=with_plain_json(RestartPolicy(), template.get_object("RestartPolicy")),
        placement=_parse_placement(template.get_object("Placement")),
        networks=tuple(
            with_plain_json(NetworkAttachment(""), row) for row in template.get_objects("Networks") or networks
        ),
        log_driver=parse_log_driver(driver.get_str("Name"), driver.get_string_map("Options")),
        force_update=template.get_int("ForceUpdate"),
    )


def _parse_container(spec: JsonObject) -> ContainerSpec:
    isolation = JsonObject({}) if isinstance(spec.raw("Isolation"), str) else spec.get_object("Isolation")
    container = ContainerSpec(
        healthcheck=parse_healthcheck(spec.get_object("Healthcheck")),
        readiness=parse_healthcheck(spec.get_object("Readiness")),
        primary=parse_healthcheck(spec.get_object("Primary")),
        hosts=tuple(entry for line in spec.get_strings("Hosts") for entry in _parse_hosts_line(line)),
        mounts=tuple(map(parse_mount_entry, spec.get_objects("Mounts"))),
        secrets=tuple(_parse_file_reference(row, "Secret") for row in spec.get_objects("Secrets")),
        configs=tuple(_parse_file_reference(row, "Config") for row in spec.get_objects("Configs")),
        ulimits=parse_ulimits(spec),
        oom_score_adj=spec.get_int("OomScoreAdj"),
        isolation=with_privileges(parse_isolation(isolation), spec),
    )
    return with_plain_json(container, spec)


def _parse_file_reference(row: JsonObject, kind: str) -> FileReference:
    """Parse a secret or config reference; `kind` is "Secret" or "Config"."""
    file, defaults = row.get_object("File"), FileReference("")
    source, version = row.get_str(f"{kind}Name") or row.get_str(f"{kind}ID"), row.get_int(f"{kind}Version")
    target = file.get_str("Name")
    return FileReference(
        source=source,
        target="" if target == source else target,
        uid=file.get_str("UID") or defaults.uid,
        gid=file.get_str("GID") or defaults.gid,
        mode=file.get_int("Mode", defaults.mode),
        payload=f"{row.get_str(f'{kind}ID')}.{version}" if version else "",
        archive_part=row.get_int("ArchivePart"),
    )


def _parse_hosts_line(line: str) -> list[str]:
    """Return `NAME:ADDRESS` for each name in a line of a hosts file, `ADDRESS NAME...`, which Docker's clients send."""
    address, *names = line.split() or [line]
    if len(address) > _MAX_ADDRESS_CHARACTERS:  # it would be copied for every name
        raise invalid(f"Hosts: {address[:_MAX_ADDRESS_CHARACTERS]!r}... is not an IP address")
    return [f"{name}:{address}" for name in names] or [line]


def _parse_resources(fields: JsonObject) -> Resources:
    resources = Resources(pids=max(0, fields.get_int("Pids")), generic=_parse_generic_resources(fields))
    return with_plain_json(resources, fields)


def _parse_reservations(resources: JsonObject) -> Resources:
    """Parse the reservations, capping reserved memory at the memory limit."""
    found, limit = (
        _parse_resources(resources.get_object("Reservations")),
        resources.get_object("Limits").get_int("MemoryBytes"),
    )
    return replace(found, memory_bytes=min(found.memory_bytes, limit)) if limit > 0 else found


def _memory_warnings(resources: JsonObject) -> list[str]:
    """Return a warning if the memory reservation was capped at the limit."""
    requested, reserved = (
        resources.get_object("Reservations").get_int("MemoryBytes"),
        _parse_reservations(resources).memory_bytes,
    )
    if requested == reserved:
        return []
    amounts = f"the memory reservation is lowered from {human_bytes(requested)} to the limit of {human_bytes(reserved)}"
    return [f"{amounts}: a task cannot use more"]


def _ignored_resources(resources: JsonObject) -> list[str]:
    """Return warnings for swap settings, and for reservations of a particular device."""
    named = (
        row.get_object("NamedResourceSpec")
        for row in resources.get_object("Reservations").get_objects("GenericResources")
    )
    return [
        *(
            f"{resource.get_str('Kind')}={resource.get_str('Value')} reserves any one {resource.get_str('Kind')}: "
            "a service cannot choose a resource by name; use a placement constraint"
            for resource in named
            if resource
        ),
        *(f"Resources.{name} has no effect here" for name in ("SwapBytes", "MemorySwappiness") if resources.has(name)),
    ]


def _parse_generic_resources(fields: JsonObject) -> dict[str, int]:
    """Return the count of generic resources by kind; each named resource counts as one."""
    found: dict[str, int] = {}
    for row in fields.get_objects("GenericResources"):
        amount, named = row.get_object("DiscreteResourceSpec"), row.get_object("NamedResourceSpec")
        kind = (amount or named).get_str("Kind")
        found[kind] = found.get(kind, 0) + (amount.get_int("Value") if amount else 1)
    return found


def _parse_placement(fields: JsonObject) -> Placement:
    placement = Placement(
        preferences=tuple(filter(None, map(normalize_preference, _parse_preferences(fields)))),
        platforms=tuple(map(_parse_platform, fields.get_objects("Platforms"))),
    )
    return with_plain_json(placement, fields)


def _parse_preferences(placement: JsonObject) -> list[str]:
    return [
        preference
        if isinstance(preference, str)
        else f"spread={JsonObject(preference).get_object('Spread').get_str('SpreadDescriptor')}"
        for preference in placement.get_list("Preferences")
    ]


def _parse_platform(row: JsonObject) -> str:
    """Return a platform as nodes report it. Clients may use either the image's or the kernel's architecture name."""
    arch = row.get_str("Architecture").lower()
    return "/".join(filter(None, (row.get_str("OS").lower() or "linux", _ARCHITECTURES.get(arch, arch))))


def _parse_mode(fields: JsonObject) -> ServiceMode:
    """Parse the service mode. The default is replicated with one replica."""
    if sum(map(fields.has, ("Replicated", "Global", "ReplicatedJob", "GlobalJob"))) > 1:
        raise invalid("Mode: must specify only one service mode")
    if fields.has("Global"):
        return ServiceMode(kind=ModeKind.GLOBAL)
    if fields.has("GlobalJob"):
        return ServiceMode(
            kind=ModeKind.GLOBAL_JOB,
            schedule=_parse_schedule(fields.get_object("Schedule")),
            timeout_s=fields.get_seconds("Timeout"),
        )
    if fields.has("ReplicatedJob"):
        job = fields.get_object("ReplicatedJob")
        total = job.get_int("TotalCompletions", 1)
        return ServiceMode(
            kind=ModeKind.REPLICATED_JOB,
            total_completions=total,
            max_concurrent=job.get_int("MaxConcurrent", total),
            schedule=_parse_schedule(fields.get_object("Schedule")),
            timeout_s=fields.get_seconds("Timeout"),
        )
    return ServiceMode(replicas=fields.get_object("Replicated").get_int("Replicas", 1))


def _parse_schedule(fields: JsonObject) -> Schedule | None:
    cron = fields.get_str("Cron")
    if not cron:
        return None
    defaults = Schedule(cron=cron)
    return Schedule(
        cron=cron,
        timezone=fields.get_str("Timezone"),
        concurrency=fields.get_choice("Concurrency", defaults.concurrency),
        history=fields.get_int("HistoryLimit", defaults.history),
    )


def _parse_update_config(body: JsonObject, name: str) -> UpdateConfig:
    """Parse an update or rollback config.

    Without the config, tasks are replaced one at a time. With a config that omits `Parallelism`, all are replaced at
    once.
    """
    defaults = UpdateConfig()
    if not body.has(name):
        return defaults
    config = with_plain_json(UpdateConfig(parallelism=0), body.get_object(name))
    return replace(config, monitor_s=config.monitor_s or defaults.monitor_s)


def _parse_endpoint(fields: JsonObject) -> EndpointSpec:
    if len(fields.get_list("Ports")) > MAX_PORTS:
        raise invalid(f"EndpointSpec.Ports: at most {MAX_PORTS} ports are allowed")
    ports: list[PortSpec] = []
    for row in fields.get_objects("Ports"):
        if _is_sctp(row):
            continue
        mode = row.get_str("PublishMode").lower()
        specs = build_port_specs(
            target=str(row.get_int("TargetPort")),
            published=str(row.get_int("PublishedPort")),
            protocol=row.get_str("Protocol").lower() or "tcp",
            mode="host" if mode == "host" else "ingress",  # Docker treats unknown modes as ingress
            name=row.get_str("Name"),
            address=row.get_str("Address"),
            proxy_protocol=_PROXY_PROTOCOLS.get(row.get_int("ProxyProtocol"), "off"),
            allow=row.get_strings("Allow"),
        )
        if mode == INTERNAL_PUBLISH_MODE:
            specs = tuple(
                PortSpec(p.target, transport=p.transport, app_protocol=p.app_protocol, publish=False) for p in specs
            )
        ports += specs
    return EndpointSpec(mode=fields.get_choice("Mode", EndpointMode.VIP), ports=deduplicate_ports(ports))


def _is_sctp(port: JsonObject) -> bool:
    return port.get_str("Protocol").lower() == "sctp"
