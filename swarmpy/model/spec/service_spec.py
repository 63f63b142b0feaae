"""The service spec, which is the user's desired state, modeled on the Docker Engine API's ServiceSpec."""

from collections.abc import Iterable
from typing import Final, Self

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import AppProtocol, ServicePort, Transport
from swarmpy.model.networking.network import CONTAINER, PREDEFINED
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.rollout import DEFAULT_ROLLOUT_POLICY, RolloutPolicy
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
IMAGE_LABEL: Final = "com.docker.stack.image"
"""Label with the image name from the stack file. The Docker CLI skips digest resolution while it is unchanged."""
HEALTHCHECK_TYPES: Final = ("CMD", "CMD-SHELL", "NONE", "HTTP", "TCP")
"""Valid first elements of a health check's `test`. With any other, Docker runs no check."""


class Healthcheck(Model, frozen=True):
    """A health, readiness or primary check.

    `test` is `("NONE",)`, `("CMD", argv...)`, `("CMD-SHELL", line)`, `("HTTP", ":<target port>/<path>")` or `("TCP",
    ":<target port>")`. HTTP statuses 200 to 399 are healthy. A probe must pass within `timeout_s`; `retries`
    consecutive failures after `start_period_s` make the task unhealthy. Empty or 0 fields use the image's value, or
    else the default.
    """

    test: tuple[str, ...] = ()
    interval_s: float = 0.0
    timeout_s: float = 0.0
    retries: int = 0
    start_period_s: float = 0.0
    start_interval_s: float = 0.0


TMPFS_NUMERIC_OPTIONS: Final = ("uid", "gid", "nr_inodes")
TMPFS_BOOLEAN_OPTIONS: Final = ("exec", "suid", "dev")
"""Boolean tmpfs options, which are off unless set to `true`."""


class Mount(Model, frozen=True):
    """A bind, volume or tmpfs mount.

    `driver` (default `local`), `driver_options` and `labels` apply only when the node has to create the volume. See
    `swarmpy.model.storage.volume`.
    """

    type: MountType = MountType.BIND
    source: str = ""
    target: str = ""
    read_only: bool = False
    options: dict[str, str] = {}
    driver_options: dict[str, str] = {}
    labels: dict[str, str] = {}
    driver: str = ""


EXPLICIT_ROOT: Final = "00"
"""The `uid` of a file for which the user has named root. Docker's clients send "0" for an omitted owner, and a task's
user may take over such a file. Nodes of any release read this other spelling of the number, which users never see."""


class FileReference(Model, frozen=True):
    """A secret or config that is mounted into a task as a file, or a secret that sets an environment variable.

    `source` is its name. `target` is the path in the task; an empty or relative one is resolved against the default
    directory (see `swarmpy.model.spec.payloads`). `payload` selects the data version; if it is empty, the managers fill
    in the latest. They also set `is_template` if the data has placeholders. Only the nine permission bits of `mode` are
    used. `swarmpy.model.spec.secret_variables` has the targets that name variables.

    If `archive_part` is set, the secret holds that part, counted from 1, of an archive that `stack deploy` has uploaded
    for a file or directory. All parts have the same `target`, where the node mounts the unpacked files. The owner is
    ignored, and the mode only says whether the files are writable. A new version of such a secret is not rolled out by
    itself, since it is valid only with the other parts of the same upload.
    """

    source: str
    target: str = ""
    uid: str = "0"
    gid: str = "0"
    mode: int = 0o444
    payload: str = ""
    is_template: bool = False
    archive_part: int = 0


class Ulimit(Model, frozen=True):
    """A resource limit of the task's processes; -1 is unlimited."""

    name: str
    soft: int
    hard: int


class DeviceMapping(Model, frozen=True):
    """A host device, or a directory of devices, that a container may use.

    `target` is the path in the container and defaults to `source`. `access` is a subset of `rwm`: read, write, mknod.
    """

    source: str
    target: str = ""
    access: str = "rwm"


class Isolation(Model, frozen=True):
    """A container's privileges, devices, security options and namespace modes.

    `device_rules` are device cgroup rules, such as `c 10:229 rwm`. `seccomp` is a profile's JSON and `apparmor` a
    profile's name; either may be `unconfined`, or empty for the default. `shm_bytes` is the size of /dev/shm, 0 for
    `SHM_BYTES`. `runtime` names the OCI runtime, empty for the node's default.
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
    """The program to run and its environment, for both containers and plain processes.

    A process's argv is `command` + `args`. For a container, `command` replaces the image's entrypoint and `args` its
    arguments; a `command` of `("",)` clears both of the image's.

    `env` holds `KEY=value` entries; a process gets only these and the ones that swarmpy adds. A bare `KEY` unsets an
    environment variable of the image. With `open_stdin`, a service's containers get a stdin that stays open and
    receives no data. Standalone containers use `ContainerConfig.open_stdin` instead.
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
    primary: Healthcheck | None = None

    @property
    def has_primary_check(self) -> bool:
        """Whether a check marks one task as the service's primary. See `swarmpy.model.workload.primary`."""
        return self.primary is not None and self.primary.test[:1] not in ((), ("NONE",))


class Resources(Model, frozen=True):
    """Amounts of one node's resources; 0 is none. 10**9 nano-CPUs are one core."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0
    generic: dict[str, int] = {}


NO_RESOURCES: Final = Resources()


class RestartPolicy(Model, frozen=True):
    """When to replace a stopped task. The delay is `delay_s` or, if that is None, backs off from 0 to 30 s.

    `max_attempts` 0 is unlimited. Attempts are counted over `window_s`, or over the service version's lifetime if that
    is 0.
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

    `aliases` are additional DNS names of the service on this network. `driver_options` are stored but have no effect.
    The other fields are for standalone containers: a static `address` and, on node-local networks, a `mac_address` and
    `links`. A link, `CONTAINER:NAME`, is a name for another container that only this one can resolve.
    """

    target: str
    aliases: tuple[str, ...] = ()
    address: str = ""
    links: tuple[str, ...] = ()
    mac_address: str = ""
    driver_options: dict[str, str] = {}

    @property
    def is_choosy(self) -> bool:
        """Whether it sets an address, MAC address or links, which only standalone containers support."""
        return bool(self.address or self.links or self.mac_address)


def cluster_network_ids(joined: Iterable[NetworkAttachment]) -> list[str]:
    """Return the ids of the cluster networks among the attachments, omitting the predefined networks."""
    return [attachment.target for attachment in joined if attachment.target not in PREDEFINED]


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
        """The container whose network namespace is shared through `container:`, or "" if there is none."""
        targets = (joined.target for joined in self.networks if joined.target.startswith(CONTAINER))
        return next(targets, "").removeprefix(CONTAINER)


class Schedule(Model, frozen=True):
    """A job's schedule. `cron` has five fields in `timezone` (default UTC); `history` is the number of runs to keep."""

    cron: str
    timezone: str = ""
    concurrency: ConcurrencyPolicy = ConcurrencyPolicy.FORBID
    history: int = 5


class ServiceMode(Model, frozen=True):
    """A service's mode and task count: `replicas` if it is replicated, `total_completions` for a replicated job.

    `max_concurrent` limits how many tasks of a replicated job run at once; 0 is unlimited. `timeout_s` limits how long
    a job's run may last, with all its retries; 0 is unlimited.
    """

    kind: ModeKind = ModeKind.REPLICATED
    replicas: int = 1
    max_concurrent: int = 0
    total_completions: int = 0
    schedule: Schedule | None = None
    timeout_s: float = 0.0

    @property
    def is_one_off(self) -> bool:
        """Whether the service is a job without a schedule."""
        return self.kind.is_job and self.schedule is None


def with_replicas(mode: ServiceMode, replicas: int) -> ServiceMode:
    """Return the mode with a new task count: the replicas of a service, or the total completions of a job."""
    if mode.kind is ModeKind.REPLICATED_JOB:
        return msgspec.structs.replace(mode, total_completions=replicas)
    return msgspec.structs.replace(mode, replicas=replicas)


class UpdateConfig(Model, frozen=True):
    """Rolling update settings. `parallelism` 0 updates all tasks at once; `max_failure_ratio` is 0..1.

    `is_said` distinguishes a config that was given explicitly, even with default values, from an omitted one.
    """

    parallelism: int = 1
    delay_s: float = 0.0
    failure_action: FailureAction = FailureAction.PAUSE
    monitor_s: float = 5.0
    max_failure_ratio: float = 0.0
    order: UpdateOrder = UpdateOrder.STOP_FIRST
    is_said: bool = False


class FileDefaults(Model, frozen=True):
    """What `stack deploy` has read in a service's file and decided for it, as far as the spec does not show that.

    Attributes:
        replicas: the count that the file states. Without one, a deploy keeps the count that the service has.
        lacks_restart_policy: the file has never given it one; see `swarmpy.model.workload.run_once`.
        is_image_held: its image has only moved on request; see `swarmpy.compose.pull_policy`.
        dropped_permissions: those that the file needs, and that no node allowed; see `swarmpy.compose.permissions`.
    """

    replicas: int | None = None
    lacks_restart_policy: bool = False
    is_image_held: bool = False
    dropped_permissions: tuple[str, ...] = ()


_NO_FILE_DEFAULTS: Final = FileDefaults()


class OmittedSettings(Model, frozen=True):
    """The update settings that the user has left out. The swarm may use safer defaults for them than Docker's.

    `is_image_built` means that the service's stack builds its image. See `swarmpy.model.workload.update_defaults`.
    `has_restart_policy` marks a user's policy that looks like the default of `swarmpy.model.workload.run_once`.
    """

    update_order: bool = True
    update_failure_action: bool = True
    rollback_order: bool = True
    is_image_built: bool = False
    has_restart_policy: bool = False
    file_defaults: FileDefaults | None = None


class PortSpec(ServicePort, frozen=True):
    """A requested port. With `publish` False it is reachable only through the service's name."""

    publish: bool = True


class EndpointSpec(Model, frozen=True):
    """How the service is reached. If a port's `published` is 0, the allocator picks a number from 30000-32767."""

    mode: EndpointMode = EndpointMode.VIP
    ports: tuple[PortSpec, ...] = ()


class ServiceSpec(Model, frozen=True):
    """The whole desired state of a service; the unit that create, update and rollback replace.

    `omitted` names the settings that the user left out. If it is None, every update setting counts as explicit. With
    `at_most_one`, two tasks of the service never run at the same time, even if the service then has no task while a
    node is unreachable. With `kill_unhealthy`, a failed health check always stops its task, as in Docker Swarm.
    """

    name: str = ""
    labels: dict[str, str] = {}
    task: TaskSpec = TaskSpec()
    mode: ServiceMode = ServiceMode()
    update: UpdateConfig = UpdateConfig()
    rollback: UpdateConfig = UpdateConfig()
    endpoint: EndpointSpec = EndpointSpec()
    routes: tuple[RouteSpec, ...] = ()
    release: RolloutPolicy = DEFAULT_ROLLOUT_POLICY
    autoscaling: AutoscalingPolicy | None = None
    backup: BackupPolicy | None = None
    omitted: OmittedSettings | None = None
    at_most_one: bool = False
    kill_unhealthy: bool = False

    @property
    def follows_load(self) -> bool:
        """Whether the service's load sets its replica count, rather than `mode.replicas`."""
        return self.autoscaling is not None and self.autoscaling.has_targets

    @property
    def has_file_defaults(self) -> bool:
        return self.omitted is not None and self.omitted.file_defaults is not None

    @property
    def file_defaults(self) -> FileDefaults:
        return (self.omitted and self.omitted.file_defaults) or _NO_FILE_DEFAULTS

    def with_file_defaults(self, defaults: FileDefaults) -> Self:
        omitted = self.omitted and msgspec.structs.replace(self.omitted, file_defaults=defaults)
        return msgspec.structs.replace(self, omitted=omitted)

    @property
    def effective_endpoint(self) -> EndpointSpec:
        """`endpoint`, plus an unpublished HTTP port for each port that a route targets and `endpoint` does not list."""
        if not self.routes:
            return self.endpoint
        listed = {port.target for port in self.endpoint.ports if port.transport is Transport.TCP}
        missing = dict.fromkeys(route.port for route in self.routes if route.port not in listed)
        added = (PortSpec(target=target, app_protocol=AppProtocol.HTTP, publish=False) for target in missing)
        return msgspec.structs.replace(self.endpoint, ports=(*self.endpoint.ports, *added))

    @property
    def restart(self) -> RestartPolicy:
        """The effective restart policy. Jobs never restart tasks that completed successfully."""
        policy = self.task.restart
        if self.mode.kind.is_job and policy.condition is RestartCondition.ANY:
            return msgspec.structs.replace(policy, condition=RestartCondition.ON_FAILURE)
        return policy
