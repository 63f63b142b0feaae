"""A container that a user started on one node: what was asked for, and what has become of it."""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.endpoints import Transport
from swarmpy.model.network import CONTAINER
from swarmpy.model.spec import Healthcheck, Mount, NetworkAttachment, TaskSpec


class ContainerStatus(enum.IntEnum):
    """Docker's words for what a container does. RESTARTING: it has ended and waits for its next run."""

    CREATED = 0
    RUNNING = 1
    PAUSED = 2
    RESTARTING = 3
    REMOVING = 4
    EXITED = 5


GOES_ON: Final = (ContainerStatus.RUNNING, ContainerStatus.PAUSED, ContainerStatus.RESTARTING)
"""Of these Docker says that they run: they are listed, and removed by force alone."""


class HealthState(enum.IntEnum):
    """What the health check says; NONE where there is none, or nothing runs."""

    NONE = 0
    STARTING = 1
    HEALTHY = 2
    UNHEALTHY = 3


class RestartKind(enum.IntEnum):
    """When a container that has ended runs again."""

    NO = 0
    ON_FAILURE = 1
    ALWAYS = 2
    UNLESS_STOPPED = 3


class RestartRule(Model, frozen=True):
    """`most` is the number of restarts in a row after failures, 0 for no limit; it means something for ON_FAILURE."""

    kind: RestartKind = RestartKind.NO
    most: int = 0


class PortBinding(Model, frozen=True):
    """A port of this machine that leads to a container's port.

    `address` empty is every address of the machine; `port` 0 is a free one of the node's choice. With `last` it is one
    that is free when the container starts, from `port` to that.
    """

    target: int
    port: int = 0
    transport: Transport = Transport.TCP
    address: str = ""
    last: int = 0


class ContainerNetwork(Model, frozen=True):
    """A network of the cluster that a container is on, its address there, and what it is called beside its name."""

    id: str
    name: str = ""
    address: str = ""
    aliases: tuple[str, ...] = ()
    subnet: str = ""
    gateway: str = ""


class Inherited(Model, frozen=True):
    """What the image of a container says, which holds where its user says nothing.

    `ports` are such as `80/tcp`; `volumes` are directories.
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


class Fitting(Model, frozen=True):
    """How a single container fits into its node, beyond what services can say. What is 0 or empty is as usual.

    `cpus` and `memory_nodes` are lists such as `0-2,4`. `swap_bytes` is memory and swap together, -1 for no limit.
    `pid_of` and `ipc_of` are containers whose processes and shared memory it has for its own.
    `terminal_width` and `terminal_height` are the initial size of its terminal, in cells.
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


USUAL: Final = Fitting()


class ContainerConfig(Model, frozen=True):
    """What the user asked for. `publish_all` binds each port that the image exposes to a free one.

    `open_stdin` keeps a standard input for who attaches; with `stdin_once` it ends with the first who did. `given` is
    the JSON with which a client of the Docker Engine API asked for the container, empty for others: it is given back as
    it came, with what means nothing here.

    `volumes_from` are `CONTAINER[:ro|:rw]`, whose mounts the node adds to the container's. `declared_volumes` are the
    paths of the mounts given as `-v /path`, which give way to those, as an image's VOLUME does. `volume_driver` is the
    driver of the image's volumes, and `volume_labels` go on all anonymous volumes.
    """

    task: TaskSpec
    ports: tuple[PortBinding, ...] = ()
    publish_all: bool = False
    restart: RestartRule = RestartRule()
    auto_remove: bool = False
    open_stdin: bool = False
    stdin_once: bool = False
    given: str = ""
    fitting: Fitting = USUAL
    volumes_from: tuple[str, ...] = ()
    declared_volumes: tuple[str, ...] = ()
    volume_driver: str = ""
    volume_labels: dict[str, str] = {}

    def beside(self, container_id: str) -> ContainerConfig:
        """Return what is asked for, in the network of this container."""
        joined = (NetworkAttachment(target=f"{CONTAINER}{container_id}"),)
        return msgspec.structs.replace(self, task=msgspec.structs.replace(self.task, networks=joined))


class CheckResult(Model, frozen=True):
    """One answer to a health check, with wall times in seconds; `exit_code` is -1 where there was none in time."""

    started_at: float
    ended_at: float
    exit_code: int = 0
    output: str = ""


class ContainerState(Model, frozen=True):
    """What a container does. Times are wall seconds, 0 before they are known.

    `exit_code` is 128 + n after signal n; None until it has ended once. `checks` are the last answers to the health
    check, and `failed_checks` are those in a row that count against it.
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
        """Whether nothing runs, and nothing will by itself."""
        return self.status in (ContainerStatus.CREATED, ContainerStatus.EXITED)


class Container(Model, frozen=True):
    """A container of a node. `service_id` and `service` are those of a service's task, empty for one of a user.

    `image_id` is the digest of the image's configuration. `command` is what runs, the image's defaults filled in;
    `ports` are the bindings in force; `address` is where the node reaches it, and `gateway` where it reaches the node;
    `networks` are those of the cluster. `mounts` are those of the image, too; volumes without a name have the node's.
    `written_bytes` is None unless it was asked for. `hostname` is the name inside it, empty before its first start.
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
    inherited: Inherited = Inherited()
    gateway: str = ""
    hostname: str = ""

    @property
    def is_left_over(self) -> bool:
        """Whether nothing runs, and neither will by itself nor by a service that has yet to start it."""
        return self.state.is_over and (not self.service_id or bool(self.state.finished_at))
