"""What the parts of a spec need from their node: its files, devices, kernel privileges, ports and host names."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from swarmpy.model.allowlist.exceptions import AUTO_PORT, ExceptionKind, NeededException, is_clean_path
from swarmpy.model.cluster.node import RUNC
from swarmpy.model.networking.network import ADDRESS_FIELDS, HOST, NetworkSpec
from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.spec.kernel import CAPABILITY_PREFIX, DEFAULT_CAPABILITIES, DOMAIN_NAME, capability_name
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Isolation,
    LogDriver,
    Mount,
    NetworkAttachment,
    PortSpec,
    Resources,
    TaskSpec,
)
from swarmpy.model.states import MountType, NamespaceMode, NetworkDriver, Runtime
from swarmpy.model.storage.volume import LOCAL

_LOCAL_LOG_DRIVERS: Final = ("", "json-file", "local", "none")
"""Log drivers that cannot make the node write to a destination of the user's choice."""
_PRIORITY_ULIMITS: Final = ("nice", "rtprio")
"""Raising these ulimits lets a task take CPU time from the node's own processes, as CAP_SYS_NICE does."""


def task_needs(task: TaskSpec) -> Iterator[NeededException]:
    if task.runtime is not Runtime.CONTAINER:
        yield NeededException("runtime", "a plain process on the node", ExceptionKind.PROCESS)


def container_needs(container: ContainerSpec) -> Iterator[NeededException]:
    """Yield the exceptions that a container needs for its capabilities, ulimits, OOM score and sysctls.

    Docker's default capabilities need no exception, so that a hardened spec can drop all and add some back.
    """
    for number, text in enumerate(container.cap_add):
        if (capability := capability_name(text)) not in DEFAULT_CAPABILITIES:
            name = capability.removeprefix(CAPABILITY_PREFIX)
            yield NeededException(f"cap_add[{number}]", f"the capability {name}", ExceptionKind.CAP, name)
    for number, limit in enumerate(container.ulimits):
        if limit.name in _PRIORITY_ULIMITS and limit.hard:
            yield NeededException(f"ulimits[{number}]", f"the ulimit {limit.name}", ExceptionKind.CAP, "SYS_NICE")
    if container.oom_score_adj < 0:
        yield NeededException("oom_score_adj", "a negative OOM score adjustment", ExceptionKind.CAP, "SYS_RESOURCE")
    yield from sysctl_needs(container)


def sysctl_needs(container: ContainerSpec) -> Iterator[NeededException]:
    for name in sorted(container.sysctls.keys() - {DOMAIN_NAME}):
        yield NeededException(f"sysctls[{name!r}]", f"setting sysctls ({name})", ExceptionKind.SYSCTL, name)


def isolation_needs(isolation: Isolation) -> Iterator[NeededException]:
    for field, what in (
        ("privileged", "privileged mode"),
        ("device_rules", "adding device rules"),
        ("seccomp", "a custom seccomp profile"),
        ("apparmor", "a custom AppArmor profile"),
    ):
        if value := getattr(isolation, field):
            yield NeededException(field, what, ExceptionKind.PRIVILEGED, detail=str(value))
    for field in ("pid", "ipc", "uts", "cgroup"):
        if getattr(isolation, field) is NamespaceMode.HOST:
            yield NeededException(field, f"the host {field} namespace", ExceptionKind.PRIVILEGED)
    for number, device in enumerate(isolation.devices):
        yield NeededException(
            f"devices[{number}]", f"using host devices ({device.source})", ExceptionKind.DEVICE, device.source
        )
    if isolation.runtime not in ("", RUNC):
        yield NeededException("runtime", f"the runtime {isolation.runtime}", ExceptionKind.RUNTIME, isolation.runtime)


def mount_needs(mount: Mount) -> Iterator[NeededException]:
    """Yield the allow-list exceptions that a mount needs.

    Even the `local` driver needs an exception if it has options, which can mount any directory or device of the node.
    """
    if mount.driver not in ("", LOCAL) or mount.driver_options:
        what, options = "a volume with a custom driver or driver options", str(sorted(mount.driver_options.items()))
        yield NeededException("", what, ExceptionKind.VOLUME_DRIVER, mount.driver or LOCAL, detail=options)
    if mount.options.get("propagation", "rprivate") not in ("private", "rprivate"):
        yield NeededException("options['propagation']", "mount propagation", ExceptionKind.PRIVILEGED)
    if mount.type not in (MountType.VOLUME, MountType.TMPFS):
        is_read_only = mount.read_only and mount.options.get("recursive") != "writable"
        need = NeededException(
            "", f"a bind mount of {mount.source}", ExceptionKind.BIND_READ_ONLY if is_read_only else ExceptionKind.BIND
        )
        hint = "" if is_clean_path(mount.source) else "write the path without placeholders, `..` or extra slashes"
        yield need._replace(value=mount.source, hint=hint)


def log_driver_needs(driver: LogDriver) -> Iterator[NeededException]:
    if driver.name not in _LOCAL_LOG_DRIVERS:
        yield NeededException("name", f"the log driver {driver.name}", ExceptionKind.LOG_DRIVER, driver.name)


def resource_needs(resources: Resources) -> Iterator[NeededException]:
    """Yield the exception that each generic resource needs, because such resources (GPUs) are devices of the node."""
    for name in sorted(resources.generic):
        yield NeededException("generic", f"the resource {name}", ExceptionKind.RESOURCE, name)


def attachment_needs(attachment: NetworkAttachment) -> Iterator[NeededException]:
    """Yield a need for the `privileged` exception if a task joins the host network.

    The exception `network=*` is not enough, because such a task can use any port and reach the node's local services.
    """
    if attachment.target == HOST:
        yield NeededException("", "the host network", ExceptionKind.PRIVILEGED)


def port_needs(port: PortSpec) -> Iterator[NeededException]:
    if port.published:
        yield NeededException("", f"publishing port {port.published}", ExceptionKind.PORT, str(port.published))
    elif port.publish:
        yield NeededException("", "publishing a port with an automatic number", ExceptionKind.PORT, AUTO_PORT)


def route_needs(route: RouteSpec) -> Iterator[NeededException]:
    for host in route.hosts:
        yield NeededException("", f"a route for {host}", ExceptionKind.HOST, host)
    if route.is_wildcard and route.tls is TlsMode.ACME:
        yield NeededException("", f"ordering a certificate for {route.host}", ExceptionKind.WILDCARD, route.host)


SERVICE_NEEDS: Final[Mapping[type, Callable[[Any], Iterator[NeededException]]]] = {
    TaskSpec: task_needs,
    ContainerSpec: container_needs,
    Isolation: isolation_needs,
    Mount: mount_needs,
    LogDriver: log_driver_needs,
    Resources: resource_needs,
    NetworkAttachment: attachment_needs,
    PortSpec: port_needs,
    RouteSpec: route_needs,
}
"""Maps struct types of a service spec to the function that finds the node access that such a struct needs."""


def network_needs(network: NetworkSpec) -> Iterator[NeededException]:
    if network.driver not in (NetworkDriver.OVERLAY, NetworkDriver.BRIDGE):
        yield NeededException("driver", "a network on the host's LAN")
    if network.config_only or network.config_from:
        yield NeededException("config_from", "a config-only or config-from network")
    if field := next((name for name in ADDRESS_FIELDS if getattr(network, name)), ""):
        yield NeededException(field, "choosing a network's addresses", ExceptionKind.SUBNETS)
