"""Parsing of Engine API container create requests. The `container` module converts the other way."""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Mapping, Set
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.health_request import health_warnings, parse_healthcheck
from swarmpy.docker_json.limits_request import limit_warnings, with_limits
from swarmpy.docker_json.mount_request import parse_request_mounts
from swarmpy.docker_json.network_request import attachment_warnings, parse_endpoint_settings, parse_links
from swarmpy.docker_json.shared_memory import SHAREABLE, SHM
from swarmpy.errors import invalid
from swarmpy.model.logs.log_options import drop_ignored_options
from swarmpy.model.networking import network
from swarmpy.model.networking.network import CONTAINER
from swarmpy.model.spec.container import ContainerConfig, HostConfig, PortBinding, RestartRule
from swarmpy.model.spec.kernel import DOMAIN_NAME
from swarmpy.model.spec.service_spec import (
    SHM_BYTES,
    ContainerSpec,
    DeviceMapping,
    Isolation,
    LogDriver,
    Mount,
    NetworkAttachment,
    TaskSpec,
    Ulimit,
)
from swarmpy.model.states import MountType, NamespaceMode
from swarmpy.model.validate.sizes import MAX_BINDINGS
from swarmpy.parsing.bindings import RESTART_POLICIES, parse_binding
from swarmpy.parsing.gpus import GpuRequest, build_gpu_request, with_gpus
from swarmpy.parsing.pairs import normalize_host_entry
from swarmpy.parsing.privileges import device_mapping, parse_security_option
from swarmpy.parsing.ulimits import build_ulimit

_NO_LOG: Final = "none"
_TERMINAL_CELLS: Final = range(65_536)
_UNSET: Final[tuple[object, ...]] = (None, 0, -1, "", False, {}, [])
_IPV4_EQUIVALENTS: Final = {"::": "", "::1": "127.0.0.1"}
"""The IPv4 equivalents of the IPv6 wildcard and loopback addresses."""
NO_ENTRYPOINT: Final = ("",)
_DEFAULT_NETWORKS: Final = frozenset({"", "default", network.BRIDGE})
_IGNORED_FIELDS: Final[Mapping[str, str]] = {
    "Annotations": "a runtime annotation",
    "BlkioDeviceReadBps": "a device I/O limit",
    "BlkioDeviceReadIOps": "a device I/O limit",
    "BlkioDeviceWriteBps": "a device I/O limit",
    "BlkioDeviceWriteIOps": "a device I/O limit",
    "BlkioWeightDevice": "a device I/O weight",
    "Cgroup": "the cgroup of another container",
    "CgroupParent": "a parent cgroup",
    "CpuCount": "a CPU limit for Windows",
    "CpuPercent": "a CPU limit for Windows",
    "CpuRealtimePeriod": "a real-time CPU limit",
    "CpuRealtimeRuntime": "a real-time CPU limit",
    "IOMaximumBandwidth": "an I/O limit for Windows",
    "IOMaximumIOps": "an I/O limit for Windows",
    "KernelMemory": "a kernel memory limit",
    "KernelMemoryTCP": "a kernel memory limit",
    "StorageOpt": "a storage driver option",
    "UsernsMode": "a user namespace",
}
"""`HostConfig` fields that are stored and echoed but have no effect. Setting one adds a warning to the response."""


class ContainerCreateRequest(NamedTuple):
    """A parsed container create request.

    `make` lists the bind mount sources to create if they are missing. `there` lists the sources that must exist.
    """

    config: ContainerConfig
    warnings: tuple[str, ...]
    make: tuple[str, ...]
    there: tuple[str, ...]


def parse_container_request(
    body: JsonObject, unsupported: Container[str] = (), *, is_old: bool = False
) -> ContainerCreateRequest:
    """Parse the body of `POST /containers/create`.

    Args:
        unsupported: the limits that the machine's cgroups do not support.
        is_old: whether the client's API version is older than `ENDPOINT_MAC_API_VERSION`.

    Raises:
        SwarmError: INVALID_ARGUMENT or NOT_SUPPORTED, naming the field.
    """
    host = body.get_object("HostConfig")
    found = parse_request_mounts(body, host, is_old=is_old)
    spec = _parse_container_spec(body, host, found.mounts)
    for request in host.get_objects("DeviceRequests"):
        spec = with_gpus(spec, _parse_gpus(request))
    log = host.get_object("LogConfig")
    task = TaskSpec(
        container=spec,
        networks=_parse_networks(body, host, is_legacy_api=is_old),
        log_driver=parse_log_driver(log.get_str("Type"), log.get_string_map("Config")),
    )
    _check_host(host)
    width, height = parse_console_size(host) or (0, 0)
    restart = parse_restart_policy(host.get_object("RestartPolicy"))
    if host.get_bool("AutoRemove") and restart != RestartRule():
        raise invalid("can't create 'AutoRemove' container with restart policy")
    config = ContainerConfig(
        task=task,
        ports=_parse_port_bindings(body, host),
        publish_all=host.get_bool("PublishAllPorts"),
        restart=restart,
        auto_remove=host.get_bool("AutoRemove"),
        volumes_from=host.get_strings("VolumesFrom"),
        declared_volumes=found.declared,
        volume_driver=found.driver,
        open_stdin=body.get_bool("OpenStdin"),
        stdin_once=body.get_bool("StdinOnce"),
        given=json.dumps(dict(body.document), separators=(",", ":")),
        fitting=HostConfig(
            pid_of=_namespace_container(host, "PidMode"),
            ipc_of=_namespace_container(host, "IpcMode"),
            terminal_width=width,
            terminal_height=height,
        ),
    )
    config = with_limits(config, host)
    warnings = _warnings(body, host, unsupported)
    return ContainerCreateRequest(config, warnings, found.make, found.there)


_SELINUX_PREFIXES: Final = ("label=", "label:")
"""Prefixes of SELinux security options. Docker accepts them on machines without SELinux too."""


def _warnings(body: JsonObject, host: JsonObject, unsupported: Container[str]) -> tuple[str, ...]:
    """Return a warning for each requested setting that has no effect."""
    endpoints = body.get_object("NetworkingConfig").get_object_map("EndpointsConfig")
    found = [
        f"{what} (HostConfig.{name}) has no effect here"
        for name, what in _IGNORED_FIELDS.items()
        if host.raw(name) not in _UNSET
    ]
    if host.has("MaskedPaths") or host.has("ReadonlyPaths"):
        found.append("custom masked and read-only paths (HostConfig.MaskedPaths, ReadonlyPaths) have no effect here")
    if any(
        option.startswith(_SELINUX_PREFIXES) and option[6:] != "disable" for option in host.get_strings("SecurityOpt")
    ):
        found.append("SELinux labels (HostConfig.SecurityOpt) have no effect here")
    on_bridge = (
        body if host.get_str("NetworkMode") in _DEFAULT_NETWORKS else endpoints.get(network.BRIDGE, JsonObject({}))
    )
    if endpoints.get(network.BRIDGE, JsonObject({})).get_object("IPAMConfig").get_str("IPv4Address"):
        found.append(
            "a static IP address (IPAMConfig) has no effect on the default bridge network: use a user-defined network"
        )
    if on_bridge.get_str("MacAddress"):
        found.append(
            "a MAC address (MacAddress) has no effect on the default bridge network: use a user-defined network"
        )
    bindings = host.get_object("PortBindings")
    for target in bindings.document:
        host_bindings = bindings.get_objects(target)
        if host_bindings and _is_ipv6_only(host_bindings):
            found.append(
                f"port {target} is {_ipv6_fallback_text({binding.get_str('HostIp') for binding in host_bindings})}"
            )
    found += limit_warnings(host, unsupported)
    found += health_warnings(body.get_object("Healthcheck"))
    log = host.get_object("LogConfig")
    found += log_warnings(log.get_str("Type"), log.get_string_map("Config"))
    return (*found, *(text for name, endpoint in endpoints.items() for text in attachment_warnings(name, endpoint)))


def log_warnings(name: str, options: Mapping[str, str]) -> list[str]:
    """Return a warning for each log option that is ignored or changed; `name` is the log driver."""
    if name == _NO_LOG:
        return ["log options have no effect with log driver none"] if options else []
    return [f"log option {option} {message}" for option, message in drop_ignored_options(options)[1].items()]


def _check_host(host: JsonObject) -> None:
    """Validate the fields of `HostConfig` that are only stored: a malformed one would break `inspect` in clients."""
    host.get_string_map("StorageOpt")
    if "" in host.get_string_map("Annotations"):
        raise invalid("HostConfig.Annotations: an annotation needs a name")
    if (isolation := host.get_str("Isolation")).casefold() not in ("", "default"):
        raise invalid(f"HostConfig.Isolation: {isolation!r} is not available on Linux: leave it out")


def parse_console_size(fields: JsonObject) -> tuple[int, int] | None:
    """Return `ConsoleSize`, which is [height, width], as (width, height); None if it is unset."""
    size = fields.get_list("ConsoleSize") or [0, 0]
    if len(size) != 2:
        raise invalid("ConsoleSize must be [height, width]")
    return validate_terminal_size(size[1], size[0]) if any(size) else None


def validate_terminal_size(width: object, height: object) -> tuple[int, int]:
    """Return (width, height) if a terminal can have that size.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    if isinstance(width, int) and isinstance(height, int) and width in _TERMINAL_CELLS and height in _TERMINAL_CELLS:
        return width, height
    raise invalid(f"invalid terminal size: height and width must be integers from 0 to {_TERMINAL_CELLS[-1]}")


def _shm_mounts(host: JsonObject, mounts: Iterable[Mount]) -> tuple[Mount, ...]:
    """Return the `/dev/shm` mount for shareable IPC. It is a tmpfs volume, so that other containers
    can mount it too.
    """
    if host.get_str("IpcMode") != SHAREABLE or any(mount.target == SHM for mount in mounts):
        return ()
    options = {"type": "tmpfs", "device": "tmpfs", "o": f"size={host.get_int('ShmSize') or SHM_BYTES},mode=1777"}
    return (Mount(type=MountType.VOLUME, target=SHM, options={"nocopy": "true"}, driver_options=options),)


def _namespace_container(host: JsonObject, name: str) -> str:
    """Return NAME if the field `name` is `container:NAME`, else an empty string."""
    return host.get_str(name).removeprefix(CONTAINER) if host.get_str(name).startswith(CONTAINER) else ""


def _parse_container_spec(body: JsonObject, host: JsonObject, mounts: tuple[Mount, ...]) -> ContainerSpec:
    domain = body.get_str("Domainname")
    return ContainerSpec(
        image=body.get_str("Image"),
        command=_parse_entrypoint(body),
        args=body.get_strings("Cmd"),
        env=body.get_strings("Env"),
        workdir=body.get_str("WorkingDir"),
        user=body.get_str("User"),
        groups=host.get_strings("GroupAdd"),
        hostname=body.get_str("Hostname"),
        labels=body.get_string_map("Labels"),
        tty=body.get_bool("Tty"),
        init=host.get_bool("Init"),
        read_only=host.get_bool("ReadonlyRootfs"),
        stop_signal=body.get_str("StopSignal"),
        stop_grace_period_s=float(body.get_int("StopTimeout", 10)),
        drain_timeout_s=0.0,
        healthcheck=parse_healthcheck(body.get_object("Healthcheck")),
        hosts=tuple(map(normalize_host_entry, host.get_strings("ExtraHosts"))),
        dns=host.get_strings("Dns"),
        dns_search=host.get_strings("DnsSearch"),
        dns_options=host.get_strings("DnsOptions"),
        mounts=(*mounts, *_shm_mounts(host, mounts)),
        cap_add=host.get_strings("CapAdd"),
        cap_drop=host.get_strings("CapDrop"),
        sysctls={**({DOMAIN_NAME: domain} if domain else {}), **host.get_string_map("Sysctls")},
        ulimits=parse_ulimits(host),
        oom_score_adj=host.get_int("OomScoreAdj"),
        isolation=parse_isolation(host, joins=True),
    )


def parse_restart_policy(policy: JsonObject) -> RestartRule:
    """Parse a restart policy such as `{"Name": "on-failure", "MaximumRetryCount": 3}`."""
    name = policy.get_str("Name") or "no"
    if name not in RESTART_POLICIES:
        raise invalid(f"invalid restart policy: unknown policy '{name}'; use one of {', '.join(RESTART_POLICIES)}")
    return RestartRule(kind=RESTART_POLICIES[name], most=policy.get_int("MaximumRetryCount"))


def parse_ulimits(fields: JsonObject) -> tuple[Ulimit, ...]:
    return tuple(
        build_ulimit(row.get_str("Name"), str(row.get_int("Soft")), str(row.get_int("Hard")))
        for row in fields.get_objects("Ulimits")
    )


def _parse_entrypoint(body: JsonObject) -> tuple[str, ...]:
    """Parse `Entrypoint`: null inherits the image's, and an empty string or list clears it."""
    args = body.get_strings("Entrypoint")
    return NO_ENTRYPOINT if body.has("Entrypoint") and not any(args) else args


def parse_log_driver(name: str, options: Mapping[str, str]) -> LogDriver:
    """Return a log driver with only its effective options. As in Docker, the `none` driver accepts any options."""
    return LogDriver(name=name, options={} if name == _NO_LOG else drop_ignored_options(options)[0])


def _parse_port_bindings(body: JsonObject, host: JsonObject) -> tuple[PortBinding, ...]:
    """Return the ports to publish. With `PublishAllPorts`, exposed ports are published on free host ports too."""
    found: list[PortBinding] = []
    exposed = dict.fromkeys(body.get_object_map("ExposedPorts") if host.get_bool("PublishAllPorts") else ())
    bindings = host.get_object("PortBindings")
    for target in {**exposed, **bindings.document}:
        host_bindings = list(bindings.get_objects(target)) or [JsonObject({})]
        if not _is_ipv6_only(host_bindings):  # clients send an IPv6 binding alongside the IPv4 one
            host_bindings = [binding for binding in host_bindings if ":" not in binding.get_str("HostIp")]
        for binding in host_bindings:
            address = _IPV4_EQUIVALENTS.get(binding.get_str("HostIp"), binding.get_str("HostIp"))
            if ":" not in address:
                found += parse_binding(":".join((*([address] if address else []), binding.get_str("HostPort"), target)))
            if len(found) > MAX_BINDINGS:  # one entry can be a whole range
                raise invalid(f"PortBindings: at most {MAX_BINDINGS} ports are allowed")
    return tuple(found)


def _ipv6_fallback_text(addresses: Set[str]) -> str:
    """Return the end of the warning about a port that was requested only on these IPv6 addresses."""
    if "::" in addresses:
        return "also published on IPv4"
    return "published on 127.0.0.1 instead of ::1" if "::1" in addresses else "not published: specify an IPv4 address"


def _is_ipv6_only(host_bindings: Iterable[JsonObject]) -> bool:
    return all(":" in binding.get_str("HostIp") for binding in host_bindings)


def _parse_networks(body: JsonObject, host: JsonObject, *, is_legacy_api: bool) -> tuple[NetworkAttachment, ...]:
    """Return the networks to attach: the one in `NetworkMode` first, then the others in `EndpointsConfig`."""
    if body.get_bool("NetworkDisabled"):
        return (NetworkAttachment(target=network.NONE),)
    mode = host.get_str("NetworkMode")
    endpoints = body.get_object("NetworkingConfig").get_object_map("EndpointsConfig")
    names = [name for name in (mode, *endpoints) if name not in _DEFAULT_NETWORKS]
    if not names and (links := parse_links(host)):
        return (NetworkAttachment(target=network.BRIDGE, links=links),)
    if network.is_exclusive_mode(mode):
        return (NetworkAttachment(target=mode),)
    found = [
        parse_endpoint_settings(name, endpoints.get(name, JsonObject({})), is_old=is_legacy_api)
        for name in dict.fromkeys(names)
    ]
    if found and not found[0].mac_address:  # old clients set the MAC address on the container
        found[0] = msgspec.structs.replace(found[0], mac_address=body.get_str("MacAddress"))
    return tuple(found)


def parse_isolation(host: JsonObject, *, joins: bool = False) -> Isolation:
    """Parse the isolation settings of a `HostConfig`, or of the `Isolation` object that `service inspect` shows.

    Args:
        joins: whether to accept `container:NAME` namespace modes, which the caller stores in `HostConfig`.
    """
    fields: dict[str, Any] = {}
    for option in host.get_strings("SecurityOpt"):
        name, _, value = option.partition("=")
        if name == "seccomp" and value.startswith("{"):  # clients send the profile itself
            fields["seccomp"] = value
        elif not option.startswith(_SELINUX_PREFIXES):
            fields.update(parse_security_option(option, Path("/")))
    shm_bytes = host.get_int("ShmSize")
    return msgspec.structs.replace(
        Isolation(
            privileged=host.get_bool("Privileged"),
            devices=tuple(map(_parse_device, host.get_objects("Devices"))),
            device_rules=host.get_strings("DeviceCgroupRules"),
            shm_bytes=0 if shm_bytes == SHM_BYTES else shm_bytes,
            pid=_parse_namespace_mode(host, "PidMode", allow_container_mode=joins),
            ipc=_parse_namespace_mode(host, "IpcMode", allow_container_mode=joins),
            uts=_parse_namespace_mode(host, "UTSMode"),
            cgroup=_parse_namespace_mode(host, "CgroupnsMode"),
            runtime=host.get_str("Runtime"),
        ),
        **fields,
    )


def _parse_device(row: JsonObject) -> DeviceMapping:
    source = row.get_str("PathOnHost")
    return device_mapping(source, row.get_str("PathInContainer"), row.get_str("CgroupPermissions") or "rwm")


def _parse_gpus(request: JsonObject) -> GpuRequest:
    """Parse a GPU device request. Its capabilities are alternative sets, of which the first is used."""
    capabilities: object = next(iter(request.get_list("Capabilities")), [])
    if not isinstance(capabilities, list):
        raise invalid("HostConfig.DeviceRequests: Capabilities must be a list of lists of strings")
    number, ids = request.get_int("Count"), request.get_strings("DeviceIDs")
    return build_gpu_request(request.get_str("Driver"), number, ids, tuple(map(str, capabilities)))


def _parse_namespace_mode(host: JsonObject, name: str, *, allow_container_mode: bool = False) -> NamespaceMode:
    word = host.get_str(name)
    if word in ("", SHAREABLE) or (allow_container_mode and word.startswith(CONTAINER)):
        return NamespaceMode.DEFAULT
    known = {mode.name.lower(): mode for mode in NamespaceMode if mode is not NamespaceMode.DEFAULT}
    if word not in known:
        raise invalid(f"HostConfig.{name}: {word!r} is not supported: use one of {', '.join(known)}")
    return known[word]
