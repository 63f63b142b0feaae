"""Document fragments shared by several object types: resources, ports, health checks, mounts and isolation."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

from swarmpy import units
from swarmpy.docker.optional_fields import Sparse, in_order
from swarmpy.model.endpoints import PublishMode, ServicePort
from swarmpy.model.spec import SHM_BYTES, Healthcheck, Isolation, Mount, PortSpec, Resources, Ulimit
from swarmpy.model.states import MountType, word
from swarmpy.model.volume import LOCAL
from swarmpy.notation.ports import protocol_word

Document: TypeAlias = dict[str, Any]
INTERNAL: Final = "none"
"""The publish mode of a port that is reached by the service's name only."""


def nanos(duration_s: float) -> int:
    return round(duration_s * 1_000_000_000)


def with_mask(address: str, subnet: str) -> str:
    """Return an address in CIDR notation with its subnet's prefix length, or `/32` if the subnet is unknown."""
    return f"{address}/{subnet.rpartition('/')[2] or 32}"


def resources(resources: Resources, generic: Sequence[Document] | None = None) -> Document:
    """Return a resources document. `generic` overrides the default list of generic resource counts."""
    return Sparse(
        NanoCPUs=resources.nano_cpus,
        MemoryBytes=resources.memory_bytes,
        Pids=resources.pids,
        GenericResources=generic_rows(resources) if generic is None else list(generic),
    )


def generic_rows(resources: Resources) -> list[Document]:
    """Return the generic resources as `DiscreteResourceSpec` entries."""
    amounts = in_order(resources.generic).items()
    return [{"DiscreteResourceSpec": {"Kind": kind, "Value": amount}} for kind, amount in amounts]


def port_document(port: ServicePort) -> Document:
    return Sparse(
        {
            "Protocol": protocol_word(port),
            "TargetPort": port.target,
            "PublishMode": INTERNAL if _is_internal(port) else word(port.mode),
        },
        Name=port.name,
        PublishedPort=port.published,
        Address=port.address,
        ProxyProtocol=port.proxy_protocol,
    )


def _is_internal(port: ServicePort) -> bool:
    """Return whether a port is unpublished. An allocated ingress port is published exactly if it has a number."""
    if isinstance(port, PortSpec):
        return not port.publish
    return not port.published and port.mode is PublishMode.INGRESS


CHECK_OPTIONS: Final = {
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
    return Sparse(
        Test=list(check.test),
        Interval=nanos(check.interval_s),
        Timeout=nanos(check.timeout_s),
        Retries=check.retries,
        StartPeriod=nanos(check.start_period_s),
        StartInterval=nanos(check.start_interval_s),
    )


def ulimits_document(ulimits: Iterable[Ulimit]) -> list[Document]:
    return [{"Name": one.name, "Soft": one.soft, "Hard": one.hard} for one in ulimits]


RECURSIVE: Final = {
    "disabled": "NonRecursive",
    "writable": "ReadOnlyNonRecursive",
    "readonly": "ReadOnlyForceRecursive",
}
"""Maps each value of a mount's `recursive` option to its `BindOptions` flag."""


def mount_document(mount: Mount) -> Document:
    """Return a mount's document. The extra field `Options` holds all options under their `--mount` names."""
    options = dict(mount.options)
    is_plain = not mount.driver and not mount.driver_options
    driver = None if is_plain else Sparse({"Name": mount.driver or LOCAL}, Options=in_order(mount.driver_options))
    return Sparse(
        {"Type": word(mount.type), "Target": mount.target},
        Source=mount.source,
        ReadOnly=mount.read_only,
        Options=in_order(mount.options),
        BindOptions=Sparse(
            Propagation=options.get("propagation", "") if mount.type is MountType.BIND else "",
            **{flag: options.get("recursive") == value for value, flag in RECURSIVE.items()},
        ),
        VolumeOptions=Sparse(
            NoCopy=options.get("nocopy") == "true",
            Subpath=options.get("subpath", ""),
            Labels=in_order(mount.labels),
            DriverConfig=driver,
        ),
        TmpfsOptions=_tmpfs_options(options) if mount.type is MountType.TMPFS else None,
    )


def _tmpfs_options(options: dict[str, str]) -> Document:
    """Return `TmpfsOptions`. Options without a dedicated field, such as a percentage size, go in the `Options` list."""
    size, mode = options.get("size", ""), options.get("mode", "")
    is_share = size.endswith("%")
    rest = {name: value for name, value in options.items() if name != "mode" and (name != "size" or is_share)}
    return Sparse(
        SizeBytes=units.parse_memory_bytes(size) if size and not is_share else 0,
        Mode=int(mode, 8) if mode else 0,
        Options=[[name] if value in ("", "true") else [name, value] for name, value in in_order(rest).items()],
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
        **{name: word(mode) if mode else "" for name, mode in modes.items()},
    }
