"""The `Config` and `HostConfig` sections of a container document."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarmpy.docker_json.container_network import (
    bindings_document,
    links_document,
    network_mode,
    original_request,
    with_protocol,
)
from swarmpy.docker_json.container_summary import container_labels, hidden_mount_targets
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import (
    Document,
    healthcheck_document,
    isolation_document,
    mount_document,
    ulimits_document,
)
from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.docker_json.limits_request import limits_document
from swarmpy.docker_json.mount_request import parse_mount_entry
from swarmpy.docker_json.shared_memory import SHAREABLE
from swarmpy.model.cluster.node import RUNC
from swarmpy.model.networking.network import CONTAINER
from swarmpy.model.spec.container import Container, HostConfig, RestartKind
from swarmpy.model.spec.kernel import DOMAIN_NAME
from swarmpy.model.spec.service_spec import Healthcheck, Mount
from swarmpy.model.states import MountType, enum_name
from swarmpy.util.template.optional_fields import FreeFormMapping, OmitEmptyDocument

_IGNORED_FIELDS: Final[Mapping[str, object]] = {
    **dict.fromkeys(("Cgroup", "CgroupParent", "ContainerIDFile", "Isolation"), ""),
    **dict.fromkeys(("UsernsMode",), ""),
    **dict.fromkeys(("CpuCount", "CpuPercent"), 0),
    **dict.fromkeys(("CpuRealtimePeriod", "CpuRealtimeRuntime", "IOMaximumBandwidth", "IOMaximumIOps"), 0),
    **dict.fromkeys(("KernelMemory", "KernelMemoryTCP"), 0),
    **dict.fromkeys(("BlkioDeviceReadBps", "BlkioDeviceReadIOps", "BlkioDeviceWriteBps", "BlkioDeviceWriteIOps"), None),
    **dict.fromkeys(("BlkioWeightDevice", "DeviceRequests", "MaskedPaths"), None),
    **dict.fromkeys(("ReadonlyPaths", "StorageOpt", "VolumesFrom"), None),
    "ConsoleSize": [0, 0],
}
"""`HostConfig` fields that have no effect, each with the value that Docker shows when the field is unset.

If the client has set a field, the client's value is shown instead.
"""
_NULLS: Final[Mapping[str, object]] = {
    "Links": [],
    **{name: [] for name, unset in _IGNORED_FIELDS.items() if unset is None},
}
"""The values that `--format` templates see for fields that are null."""


def config_document(container: Container) -> Document:
    """Return `Config`, with the image's defaults for anything that the user did not set."""
    spec, image, config = container.config.task.container, container.inherited, container.config
    given = original_request(container)
    bound = (f"{binding.target}/{enum_name(binding.transport)}" for binding in config.ports)
    ports = {*map(with_protocol, (*image.ports, *given.get_object_map("ExposedPorts"))), *bound}
    volumes = (
        *image.volumes,
        *config.declared_volumes,
        *(m.target for m in _short_syntax_mounts(container) if not m.source),
    )
    return OmitEmptyDocument(
        {
            "Hostname": container.hostname or spec.hostname or default_task_hostname(container.id),
            "Domainname": spec.sysctls.get(DOMAIN_NAME, ""),
            "User": spec.user or image.user,
            "AttachStdin": config.stdin_once,
            "AttachStdout": given.raw("AttachStdout") is True,
            "AttachStderr": given.raw("AttachStderr") is True,
            "Tty": spec.tty,
            "OpenStdin": config.open_stdin,
            "StdinOnce": config.stdin_once,
            "Env": _env(container),
            "Cmd": list(spec.args or (() if spec.command else image.args)),
            "Image": given.get_str("Image") or spec.image,
            "Volumes": FreeFormMapping.fromkeys(sorted(volumes), {}) or None,
            "WorkingDir": spec.workdir or image.workdir,
            "Entrypoint": list(filter(None, spec.command or image.entrypoint)),
            "OnBuild": None,
            "Labels": container_labels(container),
            "StopSignal": spec.stop_signal or image.stop_signal,
            "StopTimeout": round(spec.stop_grace_period_s),
            "Healthcheck": _healthcheck(spec.healthcheck, image.healthcheck),
        },
        {"Volumes": FreeFormMapping(), "OnBuild": []},
        ExposedPorts=FreeFormMapping.fromkeys(sorted(ports), {}),
    )


def _env(container: Container) -> list[str]:
    own = container.config.task.container.env
    names = {entry.partition("=")[0] for entry in own}
    return [*own, *(entry for entry in container.inherited.env if entry.partition("=")[0] not in names)]


def _healthcheck(own: Healthcheck | None, image: Healthcheck | None) -> Document | None:
    if own is None or image is None:
        return healthcheck_document(own or image)
    fields = {name: getattr(own, name) or getattr(image, name) for name in Healthcheck.__struct_fields__}
    return healthcheck_document(Healthcheck(**fields))


def _echo_port_bindings(given: JsonObject) -> Document:
    """Return `PortBindings` as the client sent them; an empty address (all addresses) stays empty."""
    requested = given.get_object("PortBindings")
    rows = {target: requested.get_objects(target) for target in requested.document}
    return FreeFormMapping(
        {
            target: [{"HostIp": row.get_str("HostIp"), "HostPort": row.get_str("HostPort")} for row in bindings]
            for target, bindings in rows.items()
        }
    )


def host_config(container: Container) -> Document:
    """Return `HostConfig`. Unset optional fields are null, because a zero sent back by a client would be a setting."""
    config, task, spec = container.config, container.config.task, container.config.task.container
    given = original_request(container).get_object("HostConfig")
    bound, hidden = _short_syntax_mounts(container), hidden_mount_targets(container)
    # Earlier releases stored the field without validating it.
    annotations = given.raw("Annotations") if isinstance(given.raw("Annotations"), dict) else {}
    log_options = given.get_object("LogConfig").get_string_map("Config") or task.log_driver.options
    document = {
        **{name: given.raw(name) if given.has(name) else unset for name, unset in _IGNORED_FIELDS.items()},
        "Binds": list(given.get_strings("Binds"))
        if config.given
        else [_format_bind(mount) for mount in bound if mount.source],
        "LogConfig": {"Type": task.log_driver.name or "json-file", "Config": FreeFormMapping(log_options)},
        "NetworkMode": network_mode(container),
        "PortBindings": _echo_port_bindings(given) if given.has("PortBindings") else bindings_document(config.ports),
        "RestartPolicy": {"Name": _RESTART_POLICY_NAMES[config.restart.kind], "MaximumRetryCount": config.restart.most},
        "AutoRemove": config.auto_remove,
        "VolumeDriver": given.get_str("VolumeDriver") or config.volume_driver,
        "PublishAllPorts": config.publish_all,
        "CapAdd": list(spec.cap_add),
        "CapDrop": list(spec.cap_drop),
        "Dns": list(spec.dns),
        "DnsOptions": list(spec.dns_options),
        "DnsSearch": list(spec.dns_search),
        "ExtraHosts": list(spec.hosts),
        "GroupAdd": list(spec.groups),
        "OomScoreAdj": spec.oom_score_adj,
        "ReadonlyRootfs": spec.read_only,
        **limits_document(config),
        "Ulimits": ulimits_document(spec.ulimits),
        "Init": spec.init or given.raw("Init"),
        "Sysctls": FreeFormMapping({name: value for name, value in spec.sysctls.items() if name != DOMAIN_NAME}),
        "Links": links_document(container),
        "Mounts": [_echo_mount(row) for row in given.get_objects("Mounts")]
        if config.given
        else [mount_document(m) for m in spec.mounts if m not in bound and m.target not in hidden],
        **isolation_document(spec.isolation),
        **({"SecurityOpt": list(options)} if (options := given.get_strings("SecurityOpt")) else {}),
        "Runtime": spec.isolation.runtime or RUNC,
        **_shared_namespace_modes(config.host_config, given),
    }
    return OmitEmptyDocument(
        document, _NULLS, Tmpfs=FreeFormMapping(given.get_string_map("Tmpfs")), Annotations=FreeFormMapping(annotations)
    )


def _shared_namespace_modes(settings: HostConfig, given: JsonObject) -> dict[str, str]:
    """Return `PidMode` and `IpcMode` for namespaces that belong to another container or are shareable."""
    others = {"PidMode": settings.pid_of, "IpcMode": settings.ipc_of}
    modes = {name: f"{CONTAINER}{other}" for name, other in others.items() if other}
    return {"IpcMode": SHAREABLE, **modes} if given.get_str("IpcMode") == SHAREABLE else modes


_RESTART_POLICY_NAMES: Final = {kind: enum_name(kind) for kind in RestartKind}


def _short_syntax_mounts(container: Container) -> list[Mount]:
    """Return the mounts that `-v` syntax can express and that the client did not list in `Mounts`.

    They are shown in `Binds`, or in `Volumes` if they are anonymous.
    """
    rows = {row.get_str("Target") for row in original_request(container).get_object("HostConfig").get_objects("Mounts")}
    return [
        mount
        for mount in container.config.task.container.mounts
        if _fits_short_syntax(mount) and mount.target not in rows
    ]


def _echo_mount(row: JsonObject) -> Document:
    """Return a mount exactly as the client sent it, because clients compare it with their request.

    `--format` templates can still read the fields that the client omitted.
    """
    known = mount_document(parse_mount_entry(row))
    return OmitEmptyDocument(row.document, {**known, **(known.empty if isinstance(known, OmitEmptyDocument) else {})})


def _fits_short_syntax(mount: Mount) -> bool:
    has_extra_options = mount.labels or mount.driver_options or {"subpath", "recursive"} & {*mount.options}
    return mount.type is not MountType.TMPFS and not has_extra_options


def _format_bind(mount: Mount) -> str:
    """Format a mount in `-v` syntax: `/srv:/data:ro`."""
    options = [
        *(["ro"] if mount.read_only else []),
        *([mount.options["propagation"]] if "propagation" in mount.options else []),
        *(["nocopy"] if mount.options.get("nocopy") == "true" else []),
    ]
    return ":".join((mount.source, mount.target, *([",".join(options)] if options else [])))
