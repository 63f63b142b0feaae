"""Document fragments shared by several object types: resources, ports, health checks, mounts and isolation."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

from swarmpy.model.networking.endpoints import PublishMode, ServicePort
from swarmpy.model.spec.service_spec import SHM_BYTES, Healthcheck, Isolation, Mount, PortSpec, Resources, Ulimit
from swarmpy.model.states import MountType, enum_name
from swarmpy.model.storage.volume import LOCAL
from swarmpy.parsing.ports import protocol_name
from swarmpy.util import units
from swarmpy.util.template.optional_fields import OmitEmptyDocument, sorted_by_key

Document: TypeAlias = dict[str, Any]
INTERNAL_PUBLISH_MODE: Final = "none"
"""The publish mode of a port that is reached by the service's name only."""


def to_nanoseconds(duration_s: float) -> int:
    return round(duration_s * 1_000_000_000)


def to_cidr(address: str, subnet: str) -> str:
    """Return an address in CIDR notation with its subnet's prefix length, or `/32` if the subnet is unknown."""
    return f"{address}/{subnet.rpartition('/')[2] or 32}"


def resources_document(resources: Resources, generic: Sequence[Document] | None = None) -> Document:
    """Return a resources document. `generic` overrides the default list of generic resource counts."""
    return OmitEmptyDocument(
        NanoCPUs=resources.nano_cpus,
        MemoryBytes=resources.memory_bytes,
        Pids=resources.pids,
        GenericResources=generic_rows(resources) if generic is None else list(generic),
    )


def generic_rows(resources: Resources) -> list[Document]:
    """Return the generic resources as `DiscreteResourceSpec` entries."""
    amounts = sorted_by_key(resources.generic).items()
    return [{"DiscreteResourceSpec": {"Kind": kind, "Value": amount}} for kind, amount in amounts]


def port_document(port: ServicePort) -> Document:
    return OmitEmptyDocument(
        {
            "Protocol": protocol_name(port),
            "TargetPort": port.target,
            "PublishMode": INTERNAL_PUBLISH_MODE if _is_internal(port) else enum_name(port.mode),
        },
        Name=port.name,
        PublishedPort=port.published,
        Address=port.address,
        ProxyProtocol=port.proxy_protocol,
        Allow=list(port.allow),
    )


def _is_internal(port: ServicePort) -> bool:
    """Return whether a port is unpublished. An allocated ingress port is published exactly if it has a number."""
    if isinstance(port, PortSpec):
        return not port.publish
    return not port.published and port.mode is PublishMode.INGRESS


HEALTHCHECK_OPTIONS: Final = {
    "Interval": "--interval",
    "Timeout": "--timeout",
    "StartPeriod": "--start-period",
    "StartInterval": "--start-interval",
    "Retries": "--retries",
}
"""Health check fields and their Dockerfile options. All but `Retries` are durations."""


def healthcheck_document(check: Healthcheck | None) -> Document | None:
    if check is None:
        return None
    return OmitEmptyDocument(
        Test=list(check.test),
        Interval=to_nanoseconds(check.interval_s),
        Timeout=to_nanoseconds(check.timeout_s),
        Retries=check.retries,
        StartPeriod=to_nanoseconds(check.start_period_s),
        StartInterval=to_nanoseconds(check.start_interval_s),
    )


def ulimits_document(ulimits: Iterable[Ulimit]) -> list[Document]:
    return [{"Name": ulimit.name, "Soft": ulimit.soft, "Hard": ulimit.hard} for ulimit in ulimits]


RECURSIVE_BIND_FLAGS: Final = {
    "disabled": "NonRecursive",
    "writable": "ReadOnlyNonRecursive",
    "readonly": "ReadOnlyForceRecursive",
}
"""Maps each value of a mount's `recursive` option to its `BindOptions` flag."""


def mount_document(mount: Mount) -> Document:
    """Return a mount's document. The extra field `Options` holds all options under their `--mount` names."""
    options = dict(mount.options)
    has_default_driver = not mount.driver and not mount.driver_options
    driver = (
        None
        if has_default_driver
        else OmitEmptyDocument({"Name": mount.driver or LOCAL}, Options=sorted_by_key(mount.driver_options))
    )
    return OmitEmptyDocument(
        {"Type": enum_name(mount.type), "Target": mount.target},
        Source=mount.source,
        ReadOnly=mount.read_only,
        Options=sorted_by_key(mount.options),
        BindOptions=OmitEmptyDocument(
            Propagation=options.get("propagation", "") if mount.type is MountType.BIND else "",
            **{flag: options.get("recursive") == value for value, flag in RECURSIVE_BIND_FLAGS.items()},
        ),
        VolumeOptions=OmitEmptyDocument(
            NoCopy=options.get("nocopy") == "true",
            Subpath=options.get("subpath", ""),
            Labels=sorted_by_key(mount.labels),
            DriverConfig=driver,
        ),
        TmpfsOptions=_tmpfs_options(options) if mount.type is MountType.TMPFS else None,
    )


def _tmpfs_options(options: dict[str, str]) -> Document:
    """Return `TmpfsOptions`. Options without a dedicated field, such as a percentage size, go in the `Options` list."""
    size, mode = options.get("size", ""), options.get("mode", "")
    is_percentage = size.endswith("%")
    rest = {name: value for name, value in options.items() if name != "mode" and (name != "size" or is_percentage)}
    return OmitEmptyDocument(
        SizeBytes=units.parse_memory_bytes(size) if size and not is_percentage else 0,
        Mode=int(mode, 8) if mode else 0,
        Options=[[name] if value in ("", "true") else [name, value] for name, value in sorted_by_key(rest).items()],
    )


def isolation_document(isolation: Isolation) -> Document:
    """Return a container's isolation settings as `HostConfig` fields."""
    options = {"seccomp": isolation.seccomp, "apparmor": isolation.apparmor}
    modes = {
        "PidMode": isolation.pid,
        "IpcMode": isolation.ipc,
        "UTSMode": isolation.uts,
        "CgroupnsMode": isolation.cgroup,
    }
    return {
        "Privileged": isolation.privileged,
        "Devices": [
            {"PathOnHost": d.source, "PathInContainer": d.target or d.source, "CgroupPermissions": d.access}
            for d in isolation.devices
        ],
        "DeviceCgroupRules": list(isolation.device_rules),
        "SecurityOpt": [
            *(["no-new-privileges"] if isolation.no_new_privileges else []),
            *(f"{name}={value}" for name, value in options.items() if value),
        ],
        "ShmSize": isolation.shm_bytes or SHM_BYTES,
        "Runtime": isolation.runtime,
        **{name: enum_name(mode) if mode else "" for name, mode in modes.items()},
    }
