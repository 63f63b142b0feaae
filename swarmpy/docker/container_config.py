"""The `Config` and `HostConfig` sections of a container document."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarmpy.docker.container_network import (
    bindings_document,
    given_fields,
    links_document,
    network_mode,
    with_protocol,
)
from swarmpy.docker.container_summary import labels_of, said_elsewhere
from swarmpy.docker.fields import Fields
from swarmpy.docker.limits_request import limits_document
from swarmpy.docker.mount_request import asked_mount
from swarmpy.docker.optional_fields import Sparse, UserKeyedDict
from swarmpy.docker.parts import Document, healthcheck_document, isolation_document, mount_document, ulimits_document
from swarmpy.docker.shared_memory import SHAREABLE
from swarmpy.docker_names import task_host
from swarmpy.model.container import Container, Fitting, RestartKind
from swarmpy.model.kernel import DOMAIN_NAME
from swarmpy.model.network import CONTAINER
from swarmpy.model.node import RUNC
from swarmpy.model.spec import Healthcheck, Mount
from swarmpy.model.states import MountType, word

_WITHOUT_EFFECT: Final[Mapping[str, object]] = {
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
"""`HostConfig` fields that have no effect, with Docker's unset values. A value from the client is echoed back."""
_NULLS: Final[Mapping[str, object]] = {
    "Links": [],
    **{name: [] for name, unset in _WITHOUT_EFFECT.items() if unset is None},
}
"""The values that `--format` templates see for fields that are null."""


def config_document(one: Container) -> Document:
    """Return `Config`, with the image's defaults for anything that the user did not set."""
    spec, image, config = one.config.task.container, one.inherited, one.config
    given = given_fields(one)
    bound = (f"{binding.target}/{word(binding.transport)}" for binding in config.ports)
    ports = {*map(with_protocol, (*image.ports, *given.named("ExposedPorts"))), *bound}
    volumes = (*image.volumes, *config.declared_volumes, *(m.target for m in _bound(one) if not m.source))
    return Sparse(
        {
            "Hostname": one.hostname or spec.hostname or task_host(one.id),
            "Domainname": spec.sysctls.get(DOMAIN_NAME, ""),
            "User": spec.user or image.user,
            "AttachStdin": config.stdin_once,
            "AttachStdout": given.raw("AttachStdout") is True,
            "AttachStderr": given.raw("AttachStderr") is True,
            "Tty": spec.tty,
            "OpenStdin": config.open_stdin,
            "StdinOnce": config.stdin_once,
            "Env": _env(one),
            "Cmd": list(spec.args or (() if spec.command else image.args)),
            "Image": given.text("Image") or spec.image,
            "Volumes": UserKeyedDict.fromkeys(sorted(volumes), {}) or None,
            "WorkingDir": spec.workdir or image.workdir,
            "Entrypoint": list(filter(None, spec.command or image.entrypoint)),
            "OnBuild": None,
            "Labels": labels_of(one),
            "StopSignal": spec.stop_signal or image.stop_signal,
            "StopTimeout": round(spec.stop_grace_period_s),
            "Healthcheck": _healthcheck(spec.healthcheck, image.healthcheck),
        },
        {"Volumes": UserKeyedDict(), "OnBuild": []},
        ExposedPorts=UserKeyedDict.fromkeys(sorted(ports), {}),
    )


def _env(one: Container) -> list[str]:
    own = one.config.task.container.env
    names = {entry.partition("=")[0] for entry in own}
    return [*own, *(entry for entry in one.inherited.env if entry.partition("=")[0] not in names)]


def _healthcheck(own: Healthcheck | None, image: Healthcheck | None) -> Document | None:
    if own is None or image is None:
        return healthcheck_document(own or image)
    fields = {name: getattr(own, name) or getattr(image, name) for name in Healthcheck.__struct_fields__}
    return healthcheck_document(Healthcheck(**fields))


def _bindings(given: Fields) -> Document:
    """Return `PortBindings` as the client sent them; an empty address (all addresses) stays empty."""
    asked = given.fields("PortBindings")
    rows = {target: asked.rows(target) for target in asked.document}
    return UserKeyedDict(
        {
            target: [{"HostIp": at.text("HostIp"), "HostPort": at.text("HostPort")} for at in places]
            for target, places in rows.items()
        }
    )


def host_config(one: Container) -> Document:
    """Return `HostConfig`. Unset optional fields are null, because a zero sent back by a client would be a setting."""
    config, task, spec = one.config, one.config.task, one.config.task.container
    given = given_fields(one).fields("HostConfig")
    bound, elsewhere = _bound(one), said_elsewhere(one)
    # Earlier releases stored the field without validating it.
    annotations = given.raw("Annotations") if isinstance(given.raw("Annotations"), dict) else {}
    log_options = given.fields("LogConfig").pairs("Config") or task.log_driver.options
    document = {
        **{name: given.raw(name) if given.has(name) else unset for name, unset in _WITHOUT_EFFECT.items()},
        "Binds": list(given.texts("Binds")) if config.given else [_bind(mount) for mount in bound if mount.source],
        "LogConfig": {"Type": task.log_driver.name or "json-file", "Config": UserKeyedDict(log_options)},
        "NetworkMode": network_mode(one),
        "PortBindings": _bindings(given) if given.has("PortBindings") else bindings_document(config.ports),
        "RestartPolicy": {"Name": _RULES[config.restart.kind], "MaximumRetryCount": config.restart.most},
        "AutoRemove": config.auto_remove,
        "VolumeDriver": given.text("VolumeDriver") or config.volume_driver,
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
        "Sysctls": UserKeyedDict({name: value for name, value in spec.sysctls.items() if name != DOMAIN_NAME}),
        "Links": links_document(one),
        "Mounts": [_as_given(row) for row in given.rows("Mounts")]
        if config.given
        else [mount_document(m) for m in spec.mounts if m not in bound and m.target not in elsewhere],
        **isolation_document(spec.isolation),
        **({"SecurityOpt": list(options)} if (options := given.texts("SecurityOpt")) else {}),
        "Runtime": spec.isolation.runtime or RUNC,
        **_joined(config.fitting, given),
    }
    return Sparse(document, _NULLS, Tmpfs=UserKeyedDict(given.pairs("Tmpfs")), Annotations=UserKeyedDict(annotations))


def _joined(fitting: Fitting, given: Fields) -> dict[str, str]:
    """Return `PidMode` and `IpcMode` for namespaces that belong to another container or are shareable."""
    others = {"PidMode": fitting.pid_of, "IpcMode": fitting.ipc_of}
    modes = {name: f"{CONTAINER}{other}" for name, other in others.items() if other}
    return {"IpcMode": SHAREABLE, **modes} if given.text("IpcMode") == SHAREABLE else modes


_RULES: Final = {kind: word(kind) for kind in RestartKind}


def _bound(one: Container) -> list[Mount]:
    """Return the mounts that `-v` syntax can express and that the client did not list in `Mounts`.

    They are shown in `Binds`, or in `Volumes` if they are anonymous.
    """
    rows = {row.text("Target") for row in given_fields(one).fields("HostConfig").rows("Mounts")}
    return [mount for mount in one.config.task.container.mounts if _is_plain(mount) and mount.target not in rows]


def _as_given(row: Fields) -> Document:
    """Return a mount exactly as the client sent it, because clients diff it. Templates can still
    read the other fields.
    """
    known = mount_document(asked_mount(row))
    return Sparse(row.document, {**known, **(known.empty if isinstance(known, Sparse) else {})})


def _is_plain(mount: Mount) -> bool:
    is_more = mount.labels or mount.driver_options or {"subpath", "recursive"} & {*mount.options}
    return mount.type is not MountType.TMPFS and not is_more


def _bind(mount: Mount) -> str:
    """Format a mount in `-v` syntax: `/srv:/data:ro`."""
    options = [
        *(["ro"] if mount.read_only else []),
        *([mount.options["propagation"]] if "propagation" in mount.options else []),
        *(["nocopy"] if mount.options.get("nocopy") == "true" else []),
    ]
    return ":".join((mount.source, mount.target, *([",".join(options)] if options else [])))
