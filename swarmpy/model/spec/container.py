"""Configuration and state of standalone containers, which a user starts on one node."""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.networking.network import CONTAINER
from swarmpy.model.spec.service_spec import Healthcheck, Mount, NetworkAttachment, TaskSpec
from swarmpy.model.states import MountType


class ContainerStatus(enum.IntEnum):
    """Docker's container states. RESTARTING means that the container has exited and is waiting to be restarted."""

    CREATED = 0
    RUNNING = 1
    PAUSED = 2
    RESTARTING = 3
    REMOVING = 4
    EXITED = 5


ACTIVE_STATUSES: Final = (ContainerStatus.RUNNING, ContainerStatus.PAUSED, ContainerStatus.RESTARTING)
"""States that Docker treats as running: such containers are listed by default and need force to be removed."""


class HealthState(enum.IntEnum):
    """A container's health status. NONE if it has no health check or is not running."""

    NONE = 0
    STARTING = 1
    HEALTHY = 2
    UNHEALTHY = 3


class RestartKind(enum.IntEnum):
    """Docker's container restart policies."""

    NO = 0
    ON_FAILURE = 1
    ALWAYS = 2
    UNLESS_STOPPED = 3


class RestartRule(Model, frozen=True):
    """A container's restart policy. `most` limits consecutive restarts for ON_FAILURE; 0 is unlimited."""

    kind: RestartKind = RestartKind.NO
    most: int = 0


class PortBinding(Model, frozen=True):
    """A host port that is forwarded to a container port.

    An empty `address` means all host addresses, and `port` 0 lets the node pick a free port. If `last` is set, a free
    port between `port` and `last` is picked when the container starts.
    """

    target: int
    port: int = 0
    transport: Transport = Transport.TCP
    address: str = ""
    last: int = 0


class ContainerNetwork(Model, frozen=True):
    """A container's address and aliases on a cluster network."""

    id: str
    name: str = ""
    address: str = ""
    aliases: tuple[str, ...] = ()
    subnet: str = ""
    gateway: str = ""


class InheritedConfig(Model, frozen=True):
    """Defaults from a container's image, which apply unless the user overrides them.

    `ports` have the form `80/tcp`; `volumes` are directory paths.
    """

    entrypoint: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    labels: dict[str, str] = {}
    user: str = ""
    workdir: str = ""
    stop_signal: str = ""
    ports: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    healthcheck: Healthcheck | None = None


class HostConfig(Model, frozen=True):
    """Host config options that only standalone containers have. 0 or empty selects the default.

    `cpus` and `memory_nodes` are lists such as `0-2,4`. `swap_bytes` is memory plus swap, -1 for no limit. `pid_of` and
    `ipc_of` name the containers whose PID and IPC namespaces it joins. `terminal_width` and `terminal_height` are the
    initial terminal size, in cells.
    """

    cpu_shares: int = 0
    cpu_period_us: int = 0
    cpu_quota_us: int = 0
    cpus: str = ""
    memory_nodes: str = ""
    swap_bytes: int = 0
    swappiness: int | None = None
    no_oom_kill: bool = False
    blkio_weight: int = 0
    pid_of: str = ""
    ipc_of: str = ""
    terminal_width: int = 0
    terminal_height: int = 0


DEFAULT_HOST_CONFIG: Final = HostConfig()


class ContainerConfig(Model, frozen=True):
    """The user's configuration of a container. `publish_all` binds every exposed port to a free host port.

    `open_stdin` keeps stdin open for attached clients; with `stdin_once` it closes when the first one detaches. `given`
    is the original JSON of a Docker Engine API create request, and otherwise empty. That JSON is returned verbatim,
    including unsupported fields.

    `volumes_from` are `CONTAINER[:ro|:rw]`, whose mounts the node adds to the container's. `declared_volumes` are the
    paths given as `-v /path`; like an image's VOLUME, they are overridden by `volumes_from`. `volume_driver` is the
    driver of the image's volumes, and `volume_labels` are set on all anonymous volumes.
    """

    task: TaskSpec
    ports: tuple[PortBinding, ...] = ()
    publish_all: bool = False
    restart: RestartRule = RestartRule()
    auto_remove: bool = False
    open_stdin: bool = False
    stdin_once: bool = False
    given: str = ""
    fitting: HostConfig = DEFAULT_HOST_CONFIG
    volumes_from: tuple[str, ...] = ()
    declared_volumes: tuple[str, ...] = ()
    volume_driver: str = ""
    volume_labels: dict[str, str] = {}

    @property
    def host_config(self) -> HostConfig:
        """The container's host config. The field is named `fitting`, and cannot be renamed: it is stored and public."""
        return self.fitting

    def beside(self, container_id: str) -> ContainerConfig:
        """Return a copy of the config that joins the network namespace of the given container."""
        joined = (NetworkAttachment(target=f"{CONTAINER}{container_id}"),)
        return msgspec.structs.replace(self, task=msgspec.structs.replace(self.task, networks=joined))


class CheckResult(Model, frozen=True):
    """The result of one health check. Times are Unix timestamps; `exit_code` is -1 after a timeout."""

    started_at: float
    ended_at: float
    exit_code: int = 0
    output: str = ""


class ContainerState(Model, frozen=True):
    """A container's runtime state. Times are Unix timestamps, 0 until known.

    `exit_code` is 128 + n after signal n, and None until the first exit. `checks` are the latest health check results;
    `failed_checks` counts the consecutive failures toward becoming unhealthy.
    """

    status: ContainerStatus = ContainerStatus.CREATED
    pid: int = 0
    exit_code: int | None = None
    error: str = ""
    oom_killed: bool = False
    started_at: float = 0.0
    finished_at: float = 0.0
    health: HealthState = HealthState.NONE
    health_output: str = ""
    failed_checks: int = 0
    checks: tuple[CheckResult, ...] = ()

    @property
    def is_over(self) -> bool:
        """Whether the container is stopped and will not restart by itself."""
        return self.status in (ContainerStatus.CREATED, ContainerStatus.EXITED)


class Container(Model, frozen=True):
    """A container on a node. `service_id` and `service` are set only if it runs a service's task.

    `image_id` is the digest of the image config. `command` is the effective command, with the image's defaults applied,
    and `ports` are the active bindings. `address` is the container's IP address as seen from the node, and `gateway`
    the node's as seen from the container. `networks` lists cluster networks. `mounts` includes the image's volumes, and
    anonymous volumes have their generated names. `written_bytes` is None unless requested. `hostname` is empty before
    the first start.
    """

    id: str
    name: str
    config: ContainerConfig
    created_at: float = 0.0
    image_id: str = ""
    command: tuple[str, ...] = ()
    state: ContainerState = ContainerState()
    restart_count: int = 0
    ports: tuple[PortBinding, ...] = ()
    address: str = ""
    mounts: tuple[Mount, ...] = ()
    log_path: str = ""
    service_id: str = ""
    service: str = ""
    written_bytes: int | None = None
    networks: tuple[ContainerNetwork, ...] = ()
    inherited: InheritedConfig = InheritedConfig()
    gateway: str = ""
    hostname: str = ""

    @property
    def volume_mounts(self) -> list[Mount]:
        return [mount for mount in self.mounts if mount.type is MountType.VOLUME]

    @property
    def is_left_over(self) -> bool:
        """Whether the container is stopped for good: it will not restart, and no service is about to start it."""
        return self.state.is_over and (not self.service_id or bool(self.state.finished_at))
