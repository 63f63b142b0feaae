"""What the profile `project` allows: objects that have its label, made with nothing of the node. Pure.

What is not known to be harmless is refused, so that nothing new is allowed by being forgotten here.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from swarmpy.docker.fields import Fields
from swarmpy.engine_api.errors import ApiError
from swarmpy.model.container import ContainerConfig, Fitting
from swarmpy.model.kernel import DOMAIN_NAME
from swarmpy.model.network import NetworkSpec
from swarmpy.model.node import RUNC
from swarmpy.model.spec import ContainerSpec, Isolation, Mount, TaskSpec
from swarmpy.model.states import MountType, NamespaceMode

ROUTES: Final = (
    "/_ping",
    "/version",
    "/info",
    "/auth",
    "/events",
    "/containers",
    "/exec",
    "/volumes",
    "/networks",
    "/images/json",
    "/images/create",
    "/images/{name:.+}/json",
    "/images/{name:.+}/history",
)
"""What a path begins with; images are shared by all, so that they can be pulled and not changed."""
_HARMLESS: Final[Mapping[type, Collection[str]]] = {
    ContainerConfig: (
        "task",
        "ports",
        "publish_all",
        "restart",
        "auto_remove",
        "open_stdin",
        "stdin_once",
        "given",
        "fitting",
        "volumes_from",
        "declared_volumes",
    ),
    Fitting: (
        "cpu_shares",
        "cpu_period_us",
        "cpu_quota_us",
        "cpus",
        "memory_nodes",
        "swap_bytes",
        "swappiness",
        "blkio_weight",
    ),
    TaskSpec: ("container", "limits", "networks", "log_driver"),
    ContainerSpec: (
        "image",
        "command",
        "args",
        "env",
        "workdir",
        "user",
        "groups",
        "hostname",
        "labels",
        "tty",
        "init",
        "read_only",
        "stop_signal",
        "stop_grace_period_s",
        "drain_timeout_s",
        "healthcheck",
        "hosts",
        "dns",
        "dns_search",
        "dns_options",
        "mounts",
        "cap_drop",
        "sysctls",
        "ulimits",
        "isolation",
        "open_stdin",
    ),
    Isolation: ("no_new_privileges", "shm_bytes", "pid", "ipc", "uts", "cgroup", "runtime"),
}
_SECURITY: Final = ("no-new-privileges", "no-new-privileges:true", "no-new-privileges=true")
_LOG_DRIVERS: Final = ("", "json-file", "local", "none")
"""Those that write to no place of the user's choice."""


@dataclass(frozen=True, slots=True)
class Project:
    """`label` is `KEY=VALUE`. Directories right in `folder` may be mounted, and `socket`, by which the project asks."""

    label: str
    folder: str = ""
    socket: str = ""

    def has(self, labels: Mapping[str, str]) -> bool:
        """Tell whether an object with these labels is the project's."""
        key, _, value = self.label.partition("=")
        return labels.get(key) == value

    @property
    def labels(self) -> dict[str, str]:
        key, _, value = self.label.partition("=")
        return {key: value}

    def labelled(self, body: Fields) -> Fields:
        """Return the body of a request with the project's label on what it makes."""
        others = {name: given for name, given in body.document.items() if name.casefold() != "labels"}
        return Fields({**others, "Labels": {**body.pairs("Labels"), **self.labels}})

    def check_options(self, body: Fields) -> None:
        """Refuse security options before they are read: one may name a file of the node.

        Raises:
            ApiError: 403.
        """
        for option in body.fields("HostConfig").texts("SecurityOpt"):
            if option not in _SECURITY:
                raise _refused(f"the security option {option[:40]}")

    def check(self, config: ContainerConfig) -> None:
        """Refuse a container that is given anything of the node. Its networks and volumes are for the caller to check.

        Raises:
            ApiError: 403, with what is not allowed.
        """
        task = config.task
        isolation = task.container.isolation
        for one, usual in (
            (isolation, Isolation()),
            (task.container, ContainerSpec()),
            (task, TaskSpec()),
            (config, ContainerConfig(task=task)),
            (config.fitting, Fitting()),
        ):
            _check_fields(one, usual)
        for name in ("pid", "ipc", "uts", "cgroup"):
            if getattr(isolation, name) is NamespaceMode.HOST:
                raise _refused(f"the node's {name} namespace")
        if isolation.runtime not in ("", RUNC):
            raise _refused(f"the runtime {isolation.runtime}")
        if task.log_driver.name not in _LOG_DRIVERS:
            raise _refused(f"the log driver {task.log_driver.name}")
        if not task.container.sysctls.keys() <= {DOMAIN_NAME}:
            raise _refused("sysctls")
        for mount in task.container.mounts:
            self._check_mount(mount)

    def check_network(self, spec: NetworkSpec) -> None:
        """Refuse a network that is the node's own, and what the node would go by for networks of others.

        Raises:
            ApiError: 403.
        """
        if spec.is_lan:
            raise _refused("the node's LAN")
        if spec.config_only or spec.config_from:
            raise _refused("a configuration of networks")

    def _check_mount(self, mount: Mount) -> None:
        if mount.driver or mount.driver_options:
            raise _refused("a volume with a driver or options of its own")
        if mount.type is MountType.BIND:
            if mount.options.get("propagation", "rprivate") not in ("private", "rprivate"):
                raise _refused("a mount that is passed on")
            if not self.may_mount(mount.source):
                where = f"only directories right in {self.folder} may be" if self.folder else "no directory may be"
                raise ApiError(403, f"{mount.source} cannot be mounted on this socket: {where}")

    def may_mount(self, source: str) -> bool:
        """Tell whether a path of the node may be mounted.

        Not what lies deeper: a container that has the directory could put a link there that leads out of it.
        """
        if source == self.socket:
            return True
        parent, name = posixpath.split(source)
        return bool(self.folder) and parent == self.folder and name not in ("", ".", "..")


def _check_fields(one: msgspec.Struct, usual: msgspec.Struct) -> None:
    for name in one.__struct_fields__:
        if name not in _HARMLESS[type(one)] and getattr(one, name) != getattr(usual, name):
            raise _refused(name.replace("_", " "))


def _refused(what: str) -> ApiError:
    return ApiError(403, f"{what} is not allowed on this socket: its profile is project")


def settings(row: Mapping[str, Any]) -> Project | None:
    """Return the project of a socket, as swarmpyd tells it; None for sockets of other profiles."""
    label = str(row.get("label") or "")
    return Project(label, str(row.get("folder") or ""), str(row["path"])) if label else None
