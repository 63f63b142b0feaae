"""The rules of the `project` profile: access only to objects with the project's label, and none to the host.

The checks use `swarmpy.model.allowlist`, so a newly added container option is rejected until it is listed there.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from swarmpy.docker_json.fields import JsonObject
from swarmpy.engine_api.errors import ApiError
from swarmpy.model.allowlist import node_access
from swarmpy.model.allowlist.exceptions import ExceptionKind, Exceptions
from swarmpy.model.allowlist.fields import SPEC_FIELDS, AllowList, Fields, find_needs
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.container import ContainerConfig, HostConfig, PortBinding, RestartRule
from swarmpy.model.spec.fields import Deployer, fields_of
from swarmpy.model.spec.service_spec import ContainerSpec, NetworkAttachment, TaskSpec

PROJECT_ROUTES: Final = (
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
"""The allowed route prefixes. Images are shared between projects, so they can be pulled but not modified."""
_SERVICES_ONLY: Final = ("readiness", "primary", "secrets", "configs")
_CONTAINER_FIELDS: Final = {
    *(row.name for row in fields_of(ContainerSpec) if row.deployer is Deployer.FREE and row.name not in _SERVICES_ONLY),
    *("image", "hostname", "labels", "ulimits"),
}
"""The container fields in which a project socket may set any value.

These are the fields that are unrestricted for users with the deployer role, and four that are checked for deployers but
need no check here.
"""
PROJECT_FIELDS: Final[AllowList] = {
    **SPEC_FIELDS,
    ContainerConfig: Fields(
        "task ports publish_all restart auto_remove open_stdin stdin_once given fitting volumes_from declared_volumes",
        refused="volume_driver volume_labels",
    ),
    HostConfig: Fields(
        "cpu_shares cpu_period_us cpu_quota_us cpus memory_nodes swap_bytes swappiness blkio_weight",
        refused="no_oom_kill pid_of ipc_of terminal_width terminal_height",
    ),
    PortBinding: Fields("target port transport address last"),
    RestartRule: Fields("kind most"),
    TaskSpec: Fields(
        "container limits networks log_driver", refused="runtime reservations restart placement force_update"
    ),
    ContainerSpec: Fields(
        " ".join(_CONTAINER_FIELDS),
        checked="sysctls",
        refused=" ".join({*ContainerSpec.__struct_fields__} - {*_CONTAINER_FIELDS, "sysctls"}),
        needs=node_access.sysctl_needs,
    ),
    NetworkAttachment: Fields(
        "aliases address links mac_address driver_options", checked="target", needs=node_access.attachment_needs
    ),
}
"""The allow-list for users with the deployer role, extended to standalone containers."""
_ALLOWED_SECURITY_OPTIONS: Final = ("no-new-privileges", "no-new-privileges:true", "no-new-privileges=true")


@dataclass(frozen=True, slots=True)
class ProjectSocketScope:
    """The scope of an API socket that is restricted to one project: the objects that have the project's label.

    `label` is `KEY=VALUE`. Containers may mount the direct children of `directory`, and the project's own API `socket`.
    """

    label: str
    directory: str = ""
    socket: str = ""

    def owns(self, labels: Mapping[str, str]) -> bool:
        """Return whether an object with these labels belongs to the project."""
        key, _, value = self.label.partition("=")
        return labels.get(key) == value

    @property
    def labels(self) -> dict[str, str]:
        key, _, value = self.label.partition("=")
        return {key: value}

    def with_label(self, body: JsonObject) -> JsonObject:
        """Return a create request's body with the project's label added."""
        others = {name: given for name, given in body.document.items() if name.casefold() != "labels"}
        return JsonObject({**others, "Labels": {**body.get_string_map("Labels"), **self.labels}})

    def check_options(self, body: JsonObject) -> None:
        """Reject disallowed security options before they are parsed, because an option can name a host file.

        Raises:
            ApiError: 403.
        """
        for option in body.get_object("HostConfig").get_strings("SecurityOpt"):
            if option not in _ALLOWED_SECURITY_OPTIONS:
                raise _forbidden(f"the security option {option[:40]}")

    def check(self, config: ContainerConfig) -> None:
        """Reject a container that gets any access to the host. The caller must check its networks and volumes.

        Raises:
            ApiError: 403, naming what is not allowed.
        """
        self._check(config)

    def check_network(self, spec: NetworkSpec) -> None:
        """Reject a network on the host's LAN, and one that provides or uses a shared network configuration.

        Raises:
            ApiError: 403.
        """
        self._check(spec)

    def _check(self, spec: ContainerConfig | NetworkSpec) -> None:
        paths = (self.socket, self.directory and posixpath.join(self.directory, "*"))
        exceptions = Exceptions([ExceptionKind.SUBNETS, *(f"{ExceptionKind.BIND}={path}" for path in paths if path)])
        for need in exceptions.unmet(find_needs(spec, PROJECT_FIELDS)):
            if need.kind not in (ExceptionKind.BIND, ExceptionKind.BIND_READ_ONLY):
                raise _forbidden(need.what)
            where = (
                f"only direct subdirectories of {self.directory} are allowed"
                if self.directory
                else "no host directories are allowed"
            )
            raise ApiError(403, f"{need.value} cannot be mounted on this socket: {where}")


def _forbidden(what: str) -> ApiError:
    return ApiError(403, f"{what} is not allowed on this socket: its profile is project")


def project_from_settings(row: Mapping[str, Any]) -> ProjectSocketScope | None:
    """Return the `ProjectSocketScope` for a socket's settings from swarmpyd, or None if the socket has
    another profile.
    """
    label = str(row.get("label") or "")
    return ProjectSocketScope(label, str(row.get("folder") or ""), str(row["path"])) if label else None
