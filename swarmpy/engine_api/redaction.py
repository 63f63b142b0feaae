"""The allow-list of what restricted sockets show, by route.

A field that is not listed is omitted, so a new field stays hidden until it is added here. Where a value may hold a
password or a program's output, the field keeps its type and the value is masked. The rules for a service's spec are
derived from `swarmpy/model/spec/fields.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from swarmpy.model.spec.fields import Sensitivity, fields_of, nested_structs, sensitivities
from swarmpy.model.spec.service_spec import Healthcheck, Mount, ServiceSpec, TaskSpec

MASK: Final = "…"

View = Callable[[Any], Any]
"""Returns the visible part of a JSON value."""


def _fields(unmasked: str, **nested: View) -> View:
    """Return a redaction function for an object, or a list of objects, that keeps only the listed fields.

    The space-separated fields in `unmasked` stay unchanged. Those in `nested` pass through their own redaction
    function.
    """
    views = {**dict.fromkeys(unmasked.split(), _unmasked), **nested}

    def view(value: Any) -> Any:
        if isinstance(value, list):
            return [view(item) for item in value]
        if not isinstance(value, Mapping):
            return None
        return {name: views[name](item) for name, item in value.items() if name in views}

    return view


def _by_name(view: View) -> View:
    """Return a redaction function that applies `view` to each value of an object whose keys are user-chosen names."""
    return lambda value: value and {name: view(item) for name, item in value.items()}


def _unmasked(value: Any) -> Any:
    return value


def _masked(value: Any) -> Any:
    """Mask a text, the items of a list, or the values of an object."""
    if isinstance(value, Mapping):
        return {name: _masked(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_masked(item) for item in value]
    return value and MASK


def _names_only(env: Any) -> Any:
    return env and [f"{str(pair).partition('=')[0]}={MASK}" for pair in env]


def _program_only(command: Any) -> Any:
    """Keep the first word of a command, which is a list or a line, and mask its arguments."""
    if isinstance(command, list):
        return [*map(_program_only, command[:1]), *_masked(command[1:])]
    if not isinstance(command, str):
        return None
    program, _, arguments = command.partition(" ")
    return MASK if "=" in program else f"{program} {MASK}" if arguments else program


def _process_rows(rows: Any) -> Any:
    return rows and [[*row[:-1], _program_only(row[-1])] for row in rows]


def _action(action: str) -> str:
    """Mask the command's arguments in an event action such as `exec_start: COMMAND`."""
    kind, colon, detail = action.partition(": ")
    return action if kind == "health_status" or not colon else f"{kind}: {_program_only(detail)}"


_MASKS: Final[Mapping[Sensitivity, View]] = {
    Sensitivity.PRIVATE: _masked,
    Sensitivity.SECRET: _masked,
    Sensitivity.PROGRAM: _program_only,
    Sensitivity.PROBE: _program_only,
    Sensitivity.ENVIRONMENT: _names_only,
}


def _spec_view(struct: type, **others: View) -> View:
    """Return the redaction function for the JSON of a struct in a service spec.

    `others` has the redaction functions for JSON keys that are not fields of the struct.
    """
    views = others
    for field in fields_of(struct):
        nested, names = nested_structs(struct).get(field.name), field.json.split()
        if sensitivities(struct, field) == {Sensitivity.PUBLIC}:
            views |= dict.fromkeys(names, _unmasked)
        elif nested is None:
            views |= dict.fromkeys(names, _MASKS[field.sensitivity])
        elif field.sensitivity is Sensitivity.PUBLIC:
            views |= dict.fromkeys(names, _spec_view(nested))
    return _by_path(views)


def _by_path(views: Mapping[str, View]) -> View:
    """Return a redaction function that keeps only the keys of `views`.

    A key may be a path, such as `DNSConfig.Search`.
    """
    below: dict[str, dict[str, View]] = {}
    for path, view in views.items():
        name, _, rest = path.partition(".")
        below.setdefault(name, {})[rest] = view
    return _fields(
        "", **{name: subtree[""] if set(subtree) == {""} else _by_path(subtree) for name, subtree in below.items()}
    )


_HEALTHCHECK: Final = _spec_view(Healthcheck)
_MOUNT: Final = _spec_view(Mount, Consistency=_unmasked)
_CONFIG: Final = _fields(
    "Hostname Domainname User AttachStdin AttachStdout AttachStderr Tty OpenStdin StdinOnce Image Volumes WorkingDir "
    "Labels StopSignal StopTimeout ExposedPorts ArgsEscaped",
    Env=_names_only,
    Entrypoint=_program_only,
    Cmd=_masked,
    Shell=_program_only,
    OnBuild=_masked,
    Healthcheck=_HEALTHCHECK,
)
_HOST_CONFIG: Final = _fields(
    "Binds NetworkMode PortBindings RestartPolicy AutoRemove PublishAllPorts CapAdd CapDrop Dns DnsOptions DnsSearch "
    "ExtraHosts GroupAdd OomScoreAdj ReadonlyRootfs Ulimits Init Sysctls Links Tmpfs Runtime Privileged Devices "
    "DeviceCgroupRules SecurityOpt ShmSize PidMode IpcMode UTSMode CgroupnsMode UsernsMode Cgroup CgroupParent "
    "ContainerIDFile Isolation VolumeDriver VolumesFrom ConsoleSize MaskedPaths ReadonlyPaths DeviceRequests "
    "NanoCpus CpuShares CpuPeriod CpuQuota CpusetCpus CpusetMems CpuCount CpuPercent CpuRealtimePeriod "
    "CpuRealtimeRuntime Memory MemoryReservation MemorySwap MemorySwappiness KernelMemory KernelMemoryTCP "
    "OomKillDisable PidsLimit BlkioWeight BlkioWeightDevice BlkioDeviceReadBps BlkioDeviceReadIOps "
    "BlkioDeviceWriteBps BlkioDeviceWriteIOps IOMaximumBandwidth IOMaximumIOps",
    LogConfig=_fields("Type", Config=_masked),
    StorageOpt=_masked,
    Mounts=_MOUNT,
)
_ADDRESSES: Final = "EndpointID Gateway IPAddress IPPrefixLen IPv6Gateway GlobalIPv6Address GlobalIPv6PrefixLen"
_NETWORK_SETTINGS: Final = _fields(
    f"{_ADDRESSES} MacAddress Bridge HairpinMode LinkLocalIPv6Address LinkLocalIPv6PrefixLen SecondaryIPAddresses "
    "SecondaryIPv6Addresses SandboxID SandboxKey Ports",
    Networks=_by_name(
        _fields(f"{_ADDRESSES} MacAddress NetworkID IPAMConfig Links Aliases DNSNames GwPriority", DriverOpts=_masked)
    ),
)
_MOUNT_POINT: Final = _fields("Type Name Source Destination Driver Mode RW Propagation")
_CONTAINER: Final = _fields(
    "Id Created Image ResolvConfPath HostnamePath HostsPath LogPath Name RestartCount Driver Platform MountLabel "
    "ProcessLabel AppArmorProfile ExecIDs GraphDriver SizeRw SizeRootFs Service",
    Path=_program_only,
    Args=_masked,
    State=_fields(
        "Status Running Paused Restarting OOMKilled Dead Pid ExitCode StartedAt FinishedAt",
        Error=_masked,
        Health=_fields("Status FailingStreak", Log=_fields("Start End ExitCode", Output=_masked), Output=_masked),
    ),
    Config=_CONFIG,
    HostConfig=_HOST_CONFIG,
    NetworkSettings=_NETWORK_SETTINGS,
    Mounts=_MOUNT_POINT,
)
_CONTAINER_SUMMARY: Final = _fields(
    "Id Names Image ImageID Created Ports Labels State Status SizeRw SizeRootFs",
    Command=_program_only,
    HostConfig=_HOST_CONFIG,
    NetworkSettings=_NETWORK_SETTINGS,
    Mounts=_MOUNT_POINT,
)
_EXEC: Final = _fields(
    "ID Running ExitCode OpenStdin OpenStderr OpenStdout CanRemove ContainerID DetachKeys Pid",
    ProcessConfig=_fields("tty privileged user", entrypoint=_program_only, arguments=_masked),
)
_IMAGE: Final = _fields(
    "Id RepoTags RepoDigests Parent Created DockerVersion Author Architecture Variant Os Size VirtualSize StoredSize "
    "GraphDriver RootFS Containers Metadata Container",
    Comment=_masked,
    Config=_CONFIG,
    ContainerConfig=_CONFIG,
)
_IMAGE_SUMMARY: Final = _fields(
    "Id ParentId RepoTags RepoDigests Created Size SharedSize VirtualSize Labels Containers"
)
_VOLUME: Final = _fields("CreatedAt Driver Labels Mountpoint Name Scope UsageData", Options=_masked)
_NETWORK: Final = _fields(
    "Name Id Created Version Scope Driver EnableIPv4 EnableIPv6 Internal Attachable Ingress ConfigFrom ConfigOnly "
    "Containers Labels Problem",
    IPAM=_fields("Driver Config", Options=_masked),
    Options=_masked,
)
_OBJECT: Final = "ID Version CreatedAt UpdatedAt"
SERVICE_SPEC_VIEW: Final = _spec_view(ServiceSpec)
# The status messages of updates and job runs, and the errors of tasks, are sensitive: they quote the last output of a
# program or of its health check.
_SERVICE: Final = _fields(
    f"{_OBJECT} SpecVersion Endpoint ServiceStatus",
    Spec=SERVICE_SPEC_VIEW,
    PreviousSpec=SERVICE_SPEC_VIEW,
    UpdateStatus=_fields("State StartedAt CompletedAt", Message=_masked),
    JobStatus=_fields(
        "JobIteration LastExecution LastSuccess NextExecution Missed Message",
        Runs=_fields("Iteration SpecVersion StartedAt State DueAt EndedAt", Message=_masked),
    ),
)
_TASK: Final = _fields(
    f"{_OBJECT} Name Labels ServiceID SpecVersion Slot NodeID DesiredState PendingReason JobIteration "
    "NetworksAttachments",
    DesiredReason=_masked,
    Spec=_spec_view(TaskSpec),
    Status=_fields(
        "Timestamp State Message Ready HostPorts ExitCode PID PortStatus ContainerStatus",
        Err=_masked,
        NotReadyReason=_masked,
    ),
)
_NODE: Final = _fields(f"{_OBJECT} Spec Description Status ManagerStatus")
_CONFIG_OR_SECRET: Final = _fields(f"{_OBJECT} DataVersion", Spec=_fields("Name Labels Templating", Data=lambda _: ""))
_INFO: Final = _fields(
    "ID Containers ContainersRunning ContainersPaused ContainersStopped Images Driver DriverStatus Plugins MemoryLimit "
    "PidsLimit SwapLimit CpuCfsPeriod CpuCfsQuota CPUShares CPUSet OomKillDisable IPv4Forwarding BridgeNfIptables "
    "BridgeNfIp6tables Debug NFd NGoroutines NEventsListener IndexServerAddress RegistryConfig NoProxy SystemTime "
    "GenericResources LoggingDriver CgroupDriver CgroupVersion KernelVersion OperatingSystem OSVersion OSType "
    "Architecture NCPU MemTotal Name Labels ExperimentalBuild ServerVersion Runtimes DefaultRuntime DockerRootDir "
    "LiveRestoreEnabled Isolation InitBinary ContainerdCommit RuncCommit InitCommit SecurityOptions Warnings",
    HttpProxy=_masked,
    HttpsProxy=_masked,
    Swarm=_fields(
        "NodeID NodeAddr LocalNodeState ControlAvailable Error RemoteManagers Nodes Managers",
        Cluster=_fields(f"{_OBJECT} Spec TLSInfo RootRotationInProgress DataPathPort DefaultAddrPool SubnetSize"),
    ),
)
_PLUGIN: Final = _fields("Id Name Enabled PluginReference Settings Config")
EVENT_VIEW: Final = _fields("Type Actor scope time timeNano id from", Action=_action, status=_action)

SHARED_VIEWS: Final[Mapping[str, View]] = {
    "/version": _unmasked,
    "/info": _INFO,
    "/images/json": _IMAGE_SUMMARY,
    "/images/{name:.+}/json": _IMAGE,
    "/images/{name:.+}/history": _fields("Id Created Tags Size", CreatedBy=_program_only, Comment=_masked),
}
"""Redaction functions for node-wide data, by route.

They also apply to a socket that is restricted to one project, although such a socket sees its own objects in full.
"""

VIEWS: Final[Mapping[str, View]] = {
    **SHARED_VIEWS,
    "/system/df": _fields(
        "LayersSize BuilderSize",
        Images=_IMAGE_SUMMARY,
        Containers=_CONTAINER_SUMMARY,
        Volumes=_VOLUME,
        BuildCache=_fields("ID Type Size InUse Shared CreatedAt LastUsedAt UsageCount"),
    ),
    "/plugins": _PLUGIN,
    "/plugins/{name:.+}/json": _PLUGIN,
    "/containers/json": _CONTAINER_SUMMARY,
    "/containers/{id}/json": _CONTAINER,
    "/containers/{id}/top": _fields("Titles", Processes=_process_rows),
    "/containers/{id}/changes": _fields("Path Kind"),
    "/containers/{id}/stats": _unmasked,  # counters only
    "/exec/{id}/json": _EXEC,
    "/images/search": _fields("name description star_count is_official is_automated"),
    "/distribution/{name:.+}/json": _fields("Descriptor Platforms"),
    "/volumes": _fields("Warnings", Volumes=_VOLUME),
    "/volumes/{name:.+}": _VOLUME,
    **dict.fromkeys(("/networks", "/networks/", "/networks/{id}"), _NETWORK),
    **dict.fromkeys(("/nodes", "/nodes/{id}"), _NODE),
    **dict.fromkeys(("/services", "/services/{id}"), _SERVICE),
    "/services/{id}/update": _fields("Warnings"),
    **dict.fromkeys(("/tasks", "/tasks/{id}"), _TASK),
    **dict.fromkeys(("/configs", "/configs/{id}", "/secrets", "/secrets/{id}"), _CONFIG_OR_SECRET),
}

EMPTY_VIEW: Final = _fields("")
