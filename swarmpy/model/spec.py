"""What a user asks for: the spec of a service, in the shape of the Docker Engine API's ServiceSpec."""

from collections.abc import Iterable
from typing import Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.endpoints import ServicePort
from swarmpy.model.network import CONTAINER, PREDEFINED
from swarmpy.model.states import (
    ConcurrencyPolicy,
    EndpointMode,
    FailureAction,
    ModeKind,
    MountType,
    NamespaceMode,
    PlacementStrategy,
    RestartCondition,
    Runtime,
    UpdateOrder,
    VolumeAffinity,
)

STACK_LABEL: Final = "com.docker.stack.namespace"
TESTS: Final = ("CMD", "CMD-SHELL", "NONE", "HTTP", "TCP")
"""Words that the test of a health check begins with; Docker checks nothing with another one."""


class Healthcheck(Model, frozen=True):
    """How a task is asked whether it is well.

    `test` is `("NONE",)`, `("CMD", argv...)`, `("CMD-SHELL", line)`, `("HTTP", ":<target port>/<path>")` or
    `("TCP", ":<target port>")`. HTTP is healthy from 200 to 399. A probe passes in `timeout_s`; `retries` failures in a
    row after `start_period_s` make the task unhealthy. What is empty or 0 is as the image has it, or else usual.
    """

    test: tuple[str, ...] = ()
    interval_s: float = 0.0
    timeout_s: float = 0.0
    retries: int = 0
    start_period_s: float = 0.0
    start_interval_s: float = 0.0


TMPFS_NUMBERS: Final = ("uid", "gid", "nr_inodes")
TMPFS_SWITCHES: Final = ("exec", "suid", "dev")
"""What a file system in memory does without unless its option is `true`."""


class Mount(Model, frozen=True):
    """`driver` (empty is `local`), its options and `labels` are for a volume that a node has not yet.

    See `swarmpy.model.volume`.
    """

    type: MountType = MountType.BIND
    source: str = ""
    target: str = ""
    read_only: bool = False
    options: dict[str, str] = {}
    driver_options: dict[str, str] = {}
    labels: dict[str, str] = {}
    driver: str = ""


class FileReference(Model, frozen=True):
    """A secret or config that a task sees as a file.

    `source` is its name, `target` the path in the task, empty or relative for a place that its kind has (see
    `swarmpy.model.payloads`). `payload` is which version of its data tasks get; left empty it is the newest, and the
    managers fill it in. The data of `is_template`, which they fill in, too, has placeholders. Of `mode` the last nine
    bits count, the permissions.
    """

    source: str
    target: str = ""
    uid: str = "0"
    gid: str = "0"
    mode: int = 0o444
    payload: str = ""
    is_template: bool = False


class Ulimit(Model, frozen=True):
    """A resource limit of the task's processes; -1 is unlimited."""

    name: str
    soft: int
    hard: int


class DeviceMapping(Model, frozen=True):
    """A device of the node, or a directory of them, that a container may use.

    `target` is its path in the container, empty for the same one; `access` is some of `rwm`: read, write, make nodes.
    """

    source: str
    target: str = ""
    access: str = "rwm"


class Isolation(Model, frozen=True):
    """What sets a container apart from its node, and what it is given of it.

    `device_rules` are lines of the devices control group, such as `c 10:229 rwm`. `seccomp` is a profile's JSON, or
    `unconfined`; `apparmor` the name of a profile, or `unconfined`; empty is the default of both. `shm_bytes` is the
    size of /dev/shm, 0 for `SHM_BYTES`. `runtime` is the name of what runs it, empty for the node's usual one.
    """

    privileged: bool = False
    devices: tuple[DeviceMapping, ...] = ()
    device_rules: tuple[str, ...] = ()
    no_new_privileges: bool = False
    seccomp: str = ""
    apparmor: str = ""
    shm_bytes: int = 0
    pid: NamespaceMode = NamespaceMode.DEFAULT
    ipc: NamespaceMode = NamespaceMode.DEFAULT
    uts: NamespaceMode = NamespaceMode.DEFAULT
    cgroup: NamespaceMode = NamespaceMode.DEFAULT
    runtime: str = ""


DEFAULT_ISOLATION: Final = Isolation()
SHM_BYTES: Final = 64 * 1024 * 1024


class ContainerSpec(Model, frozen=True):
    """What runs, for containers and plain processes alike.

    A process takes its argv from `command` + `args`; with a container `command` replaces the image's entrypoint
    and `args` its arguments. There `("",)` as `command` means no entrypoint, and the image's arguments go with it.
    `env` holds `KEY=value`: a process gets exactly that and what swarmpy adds. `KEY` alone is a variable of the image
    that the container does without. With `open_stdin` a service's containers
    have a standard input that nobody writes to and that never ends; what a single one has stands beside its task.
    """

    image: str = ""
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    workdir: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    hostname: str = ""
    labels: dict[str, str] = {}
    tty: bool = False
    init: bool = False
    read_only: bool = False
    stop_signal: str = ""
    stop_grace_period_s: float = 10.0
    drain_timeout_s: float = 5.0
    healthcheck: Healthcheck | None = None
    readiness: Healthcheck | None = None
    hosts: tuple[str, ...] = ()
    dns: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    dns_options: tuple[str, ...] = ()
    mounts: tuple[Mount, ...] = ()
    secrets: tuple[FileReference, ...] = ()
    configs: tuple[FileReference, ...] = ()
    cap_add: tuple[str, ...] = ()
    cap_drop: tuple[str, ...] = ()
    sysctls: dict[str, str] = {}
    ulimits: tuple[Ulimit, ...] = ()
    oom_score_adj: int = 0
    isolation: Isolation = DEFAULT_ISOLATION
    open_stdin: bool = False


class Resources(Model, frozen=True):
    """Amounts of one node's resources; 0 is none. 10**9 nano-CPUs are one core."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0
    generic: dict[str, int] = {}


NO_RESOURCES: Final = Resources()


class RestartPolicy(Model, frozen=True):
    """When a stopped task is replaced. `delay_s` None backs off from 0 to 30 s; a given delay is kept, 0 too.

    `max_attempts` 0 is no limit; attempts are counted over `window_s`, 0 over the service version's life.
    """

    condition: RestartCondition = RestartCondition.ANY
    delay_s: float | None = None
    max_attempts: int = 0
    window_s: float = 0.0


class Placement(Model, frozen=True):
    """Where tasks may go: constraints (`node.labels.zone==a`), spread preferences, a cap per node (0: none)."""

    constraints: tuple[str, ...] = ()
    preferences: tuple[str, ...] = ()
    max_replicas: int = 0
    platforms: tuple[str, ...] = ()
    strategy: PlacementStrategy = PlacementStrategy.SPREAD
    volume_affinity: VolumeAffinity = VolumeAffinity.DEFAULT


class LogDriver(Model, frozen=True):
    name: str = ""
    options: dict[str, str] = {}


class NetworkAttachment(Model, frozen=True):
    """A network that tasks join. `target` is its id once stored, or a predefined name (`host`, `none`, `bridge`).

    `aliases` are further names of the service on this network. `driver_options` are kept, and have no effect.

    The rest is for single containers: the `address` that their user chose, and on networks of their own node a
    `mac_address` and `links`, names that other containers have for this one alone, each as `CONTAINER:NAME`.
    """

    target: str
    aliases: tuple[str, ...] = ()
    address: str = ""
    links: tuple[str, ...] = ()
    mac_address: str = ""
    driver_options: dict[str, str] = {}

    @property
    def is_choosy(self) -> bool:
        """Whether it asks for what only single containers can have."""
        return bool(self.address or self.links or self.mac_address)


def targets(joined: Iterable[NetworkAttachment]) -> list[str]:
    """Return the ids of the cluster's networks among what a task joins: not those that every node has."""
    return [one.target for one in joined if one.target not in PREDEFINED]


class TaskSpec(Model, frozen=True):
    """The template that every task of a service version is made from."""

    runtime: Runtime = Runtime.CONTAINER
    container: ContainerSpec = ContainerSpec()
    limits: Resources = NO_RESOURCES
    reservations: Resources = NO_RESOURCES
    restart: RestartPolicy = RestartPolicy()
    placement: Placement = Placement()
    networks: tuple[NetworkAttachment, ...] = ()
    log_driver: LogDriver = LogDriver()
    force_update: int = 0

    @property
    def neighbour(self) -> str:
        """The container whose network a single one shares, as `container:` names it; empty for none."""
        targets = (joined.target for joined in self.networks if joined.target.startswith(CONTAINER))
        return next(targets, "").removeprefix(CONTAINER)


class Schedule(Model, frozen=True):
    """When a job runs by itself: `cron` has five fields, read in `timezone` (empty: UTC). So many runs are remembered
    as `history` says.
    """

    cron: str
    timezone: str = ""
    concurrency: ConcurrencyPolicy = ConcurrencyPolicy.FORBID
    history: int = 5


class ServiceMode(Model, frozen=True):
    """How many tasks there are: `replicas` of a replicated service, `total_completions` of a replicated job.

    `max_concurrent` is how many of a replicated job run at a time, 0 for all.
    """

    kind: ModeKind = ModeKind.REPLICATED
    replicas: int = 1
    max_concurrent: int = 0
    total_completions: int = 0
    schedule: Schedule | None = None


def with_replicas(mode: ServiceMode, replicas: int) -> ServiceMode:
    """Return the mode with another number of tasks: those that run, or those that a job is to complete."""
    if mode.kind is ModeKind.REPLICATED_JOB:
        return msgspec.structs.replace(mode, total_completions=replicas)
    return msgspec.structs.replace(mode, replicas=replicas)


class UpdateConfig(Model, frozen=True):
    """How a change is rolled out. `parallelism` 0 is all at once; `max_failure_ratio` is 0..1.

    `is_said` tells one that somebody has written down, though all of it is as usual, from one that nobody speaks of.
    """

    parallelism: int = 1
    delay_s: float = 0.0
    failure_action: FailureAction = FailureAction.PAUSE
    monitor_s: float = 5.0
    max_failure_ratio: float = 0.0
    order: UpdateOrder = UpdateOrder.STOP_FIRST
    is_said: bool = False


class PortSpec(ServicePort, frozen=True):
    """A port as asked for. `publish` False makes it reachable through the service's name only."""

    publish: bool = True


class EndpointSpec(Model, frozen=True):
    """How the service is reached. A port's `published` 0 is picked from 30000-32767 by the allocator."""

    mode: EndpointMode = EndpointMode.VIP
    ports: tuple[PortSpec, ...] = ()


class ServiceSpec(Model, frozen=True):
    """The whole desired state of a service; the unit that create, update and rollback replace."""

    name: str = ""
    labels: dict[str, str] = {}
    task: TaskSpec = TaskSpec()
    mode: ServiceMode = ServiceMode()
    update: UpdateConfig = UpdateConfig()
    rollback: UpdateConfig = UpdateConfig()
    endpoint: EndpointSpec = EndpointSpec()

    @property
    def restart(self) -> RestartPolicy:
        """The restart policy in force: what a job has completed is not done again."""
        policy = self.task.restart
        if self.mode.kind.is_job and policy.condition is RestartCondition.ANY:
            return msgspec.structs.replace(policy, condition=RestartCondition.ON_FAILURE)
        return policy
