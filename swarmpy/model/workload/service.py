"""The stored service object: its spec, allocated endpoint and update status."""

from collections.abc import Collection
from typing import Self

from msgspec.structs import replace

from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import ServicePort
from swarmpy.model.networking.network import NetworkAddress
from swarmpy.model.spec.autoscaling import ScalingDecision
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    EndpointSpec,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import RestartCondition, RunState, UpdateState
from swarmpy.model.storage.image_volumes import with_image_volumes
from swarmpy.model.storage.mount_records import MountRecord, TaskMounts, mounts_of
from swarmpy.model.storage.sent_directories import SentDirectory, with_sent_volumes
from swarmpy.model.workload.analysis import Analysis, AnalysisVerdict
from swarmpy.model.workload.hook import HookRun, HookState
from swarmpy.model.workload.job import Run, RunSummary, ScheduleStatus, summarize_runs
from swarmpy.model.workload.rollout_status import RolloutRequest, RolloutStatus
from swarmpy.model.workload.update_defaults import (
    omitted_paths,
    pauses_for_new_image,
    safe_update_policy,
    with_safe_defaults,
)
from swarmpy.model.workload.verdict import Baseline, VersionVerdict


class Endpoint(Model, frozen=True):
    """A service's allocations: the VIP index (0 until allocated), the published ports, and a VIP on each network."""

    vip_index: int = 0
    ports: tuple[ServicePort, ...] = ()
    vips: tuple[NetworkAddress, ...] = ()


class UpdateStatus(Model, frozen=True):
    """The status of the latest rolling update. Times are Unix timestamps, 0 until known.

    `completed_at` is when the rollout finished. `state` may still show it as in progress after that, but only while
    some tasks have no node. `note` says what an automatic rollback could not restore, and is kept at the end of
    `message`.
    """

    state: UpdateState = UpdateState.NONE
    started_at: float = 0.0
    completed_at: float = 0.0
    message: str = ""
    note: str = ""

    @property
    def ended_at(self) -> float:
        """When the update ended, or 0 while it is in progress."""
        return 0.0 if self.state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED) else self.completed_at


class Move(Model, frozen=True):
    """A planned move of a task to another node. `node_id` is the node with capacity for its replacement."""

    task_id: str
    slot: int
    node_id: str


class DataLeftBehind(Model, frozen=True):
    """A task that started on another node than the one with its slot's data. Nodes are given by name.

    `source` is a volume's name or a bind mount's path.
    """

    task_id: str
    slot: int
    source: str
    old_node: str
    new_node: str


class MemberWait(Model, frozen=True):
    """The wait of an update or a drain for replicas that each have their own data.

    See `swarmpy.model.workload.members`. The replicas in the slots `held` are not stopped until those in the slots
    `missing` are ready or, if there are none, until the service has a primary. `since` is a Unix time.
    """

    missing: tuple[int, ...] = ()
    held: tuple[int, ...] = ()
    since: float = 0.0


class MemberOverride(Model, frozen=True):
    """The user's permission to stop replicas with their own data while other replicas of the service are down.

    It covers the rollout with this `updated_at`, and the operations that began before the store revision `revision`,
    whose Unix time is `created_at`. `missing` has the slots that were missing then.
    """

    revision: int = 0
    updated_at: float = 0.0
    missing: tuple[int, ...] = ()
    created_at: float = 0.0


class SourceRevision(Model, frozen=True):
    """The Git commit that a version was deployed from, as its client reports it.

    `is_dirty` means that the work tree had uncommitted changes.
    """

    commit: str
    is_dirty: bool = False

    @property
    def full(self) -> str:
        return f"{self.commit}-dirty" if self.is_dirty else self.commit

    @property
    def short(self) -> str:
        return self.full.replace(self.commit, self.commit[:7])


class VersionOrigin(Model, frozen=True):
    """Who created a service's current version; empty if the managers did. A rollback sets `restored_from`."""

    user: str = ""
    restored_from: int = 0
    source: SourceRevision | None = None


class PortRules(Model, frozen=True):
    """The exceptions to the protection of a service's published ports; see `swarmpy.model.deploys.port_rules`.

    Attributes:
        open_ports: the database ports that stay open to public clients, because they were open before.
        is_adopted: those ports come from Docker, which bypasses ufw, so a swarm that manages ufw opens them there too.
        masked_since: the first version to which public clients do not appear as a node; 0 if they still do.
    """

    open_ports: tuple[str, ...] = ()
    is_adopted: bool = False
    masked_since: int = 0


class Service(Model, frozen=True):
    """A stored service.

    `version` is the store revision of the last change and `spec_revision` that of the last spec change. An update based
    on `spec_revision` or later does not conflict. `spec_version` numbers the task templates from 1. `allocated_for` is
    the `EndpointSpec` that `endpoint` was allocated for, which shows the allocator what remains to do. `runs` is a
    job's run history, oldest first (see `swarmpy.model.workload.job`). Slots that gave up before `retry_revision` start
    again (see `swarmpy.model.workload.retries`).

    Writers:
        specs, `spec_version`: the API, and the orchestrator on an automatic rollback.
        `origin`: whoever writes `spec_version`.
        `kept_ports` (feature level 13; the target ports that the current version's tasks have beyond those of the spec,
            for routes that are moving to other services): whoever changes the task template.
        `port_rules` (feature level 13; None leaves all ports unprotected): the API, and an automatic rollback.
        `hook_run` (the latest before-update hook): the leader's hook runner. A copy of another stack's data requests
            a run, by storing a pending one.
        `earlier_runs` (feature level 13; the runs that have left `runs`): whoever starts a run.
        `endpoint`: the allocator.
        `update_status`: the orchestrator. The API resets it: empty for an update, ROLLBACK_STARTED for a rollback.
        `moves` (pending task moves), with the update status: the API and the leader's `rebalancer`; the orchestrator
            when they are done.
        `data_left_behind` (the latest case, which becomes an event): the dispatcher.
        `retry_revision`, `release_request`, `member_override`: the API.
        `acknowledged_files` (the paths at which unsaved files are no issue): the API.
        `acknowledged_rescues` (the `UnsavedFiles.rescue_id` of rescues that nodes may delete): the API.
        `has_acknowledged_protections`: only 0.9.0 uses it.
        `has_safe_defaults` (a copy of the cluster's setting): the API, when it writes the spec or the setting.
        `image_volumes` (paths; see `swarmpy.model.storage.image_volumes`): `manager/volumes/image_volumes.py`.
        `sent_directories`: `manager/volumes/sent_directories.py`. The API sets their `is_acknowledged`.
        `stale_tasks` (feature level 14; the tasks that ran while a rollback changed their files): the same module.
        `has_remote_database` (feature level 13): `manager/volumes/single_writers.py`.
        `release`, `member_wait`, `verdict`: the orchestrator.
        `had_good_verdict`: the orchestrator, when it takes back a first version's good verdict.
        `baseline`: whoever writes `spec_version`. A rollback clears it.
        `is_on_trial` (feature level 14): the API sets it for a new service, and the deploy loop clears it.
        `is_out_of_traffic`: the deploy loop, while it tests a stack without its pruned services.
        `autoscaled`: the autoscaler. The API resets it when autoscaling is turned on or off.
        `analysis`: the leader's rollout analysis.
    """

    id: str
    spec: ServiceSpec
    version: int = 0
    spec_version: int = 1
    previous_spec: ServiceSpec | None = None
    created_at: float = 0.0
    updated_at: float = 0.0
    endpoint: Endpoint = Endpoint()
    allocated_for: EndpointSpec | None = None
    allocation_problem: str = ""
    update_status: UpdateStatus = UpdateStatus()
    spec_revision: int = 0
    runs: tuple[Run, ...] = ()
    timetable: ScheduleStatus = ScheduleStatus()
    moves: tuple[Move, ...] = ()
    data_left_behind: DataLeftBehind | None = None
    retry_revision: int = 0
    analysis: Analysis | None = None
    autoscaled: ScalingDecision | None = None
    release: RolloutStatus = RolloutStatus()
    release_request: RolloutRequest = RolloutRequest()
    hook_run: HookRun | None = None
    origin: VersionOrigin | None = None
    member_wait: MemberWait | None = None
    member_override: MemberOverride | None = None
    has_safe_defaults: bool = False
    acknowledged_files: tuple[str, ...] = ()
    acknowledged_rescues: tuple[str, ...] = ()
    image_volumes: tuple[str, ...] = ()
    verdict: VersionVerdict | None = None
    baseline: Baseline | None = None
    is_out_of_traffic: bool = False
    had_good_verdict: bool = False
    has_acknowledged_protections: bool = False
    sent_directories: tuple[SentDirectory, ...] = ()
    kept_ports: tuple[int, ...] = ()
    has_remote_database: bool = False
    earlier_runs: RunSummary = RunSummary()
    port_rules: PortRules | None = None
    stale_tasks: tuple[str, ...] = ()
    is_on_trial: bool = False

    @property
    def restart(self) -> RestartPolicy:
        """The spec's restart policy, or `on-failure` during a trial; see `swarmpy.model.workload.run_once`."""
        policy = self.spec.restart
        is_default = self.is_on_trial and self.spec.file_defaults.lacks_restart_policy and policy == RestartPolicy()
        return RestartPolicy(condition=RestartCondition.ON_FAILURE) if is_default else policy

    @property
    def at_most_one(self) -> bool:
        """Whether two tasks must never run at once: the spec says so, or both would write to one database."""
        return self.spec.at_most_one or self.has_remote_database

    @property
    def masks_clients(self) -> bool:
        return self.port_rules is not None and self.port_rules.masked_since > 0

    @property
    def has_added_volumes(self) -> bool:
        return bool(self.image_volumes) or any(directory.is_held for directory in self.sent_directories)

    def with_volumes(self, spec: ServiceSpec) -> ServiceSpec:
        """Return a spec of this service with its image volumes, and those of the sent directories that it holds."""
        spec = with_image_volumes(spec, self.image_volumes, self.id)
        task = with_sent_volumes(spec.task, self.stack, self.sent_directories) if self.sent_directories else spec.task
        return spec if task is spec.task else replace(spec, task=task)

    @property
    def effective_spec(self) -> ServiceSpec:
        """The spec plus the volumes for its image's `VOLUME` paths and the swarm's defaults. Never store this spec."""
        spec = self.with_volumes(self.spec)
        return with_safe_defaults(spec, has_clients=bool(self.kept_ports)) if self.has_safe_defaults else spec

    @property
    def editable_spec(self) -> ServiceSpec:
        """`effective_spec` without the automatic mounts for the image's `VOLUME` paths.

        This is for clients that read a spec, edit it and send it back.
        """
        return replace(self.effective_spec, task=self.spec.task) if self.has_added_volumes else self.effective_spec

    @property
    def update_policy(self) -> UpdateConfig:
        """The update settings that are in effect for the latest update."""
        if not self.has_safe_defaults:
            return self.spec.update
        spec = self.with_volumes(self.spec)
        return safe_update_policy(self.previous_spec, spec, has_clients=bool(self.kept_ports))

    @property
    def has_safe_failure_action(self) -> bool:
        """Whether the user has left out the update's failure action, and the swarm chooses a safe one."""
        return self.has_safe_defaults and "update.failure_action" in omitted_paths(self.spec)

    @property
    def pauses_for_new_image(self) -> bool:
        """Whether a failed update to a new image pauses by default, because the image may have migrated the data."""
        return self.has_safe_defaults and pauses_for_new_image(self.with_volumes(self.spec))

    @property
    def rollback_policy(self) -> UpdateConfig:
        """The rollback settings that are in effect."""
        return self.effective_spec.rollback

    @property
    def hook_state(self) -> HookState:
        """The state of the current version's hook; PENDING if it has not been started."""
        if self.hook_run is None or self.hook_run.spec_version != self.spec_version:
            return HookState.PENDING
        return self.hook_run.state

    @property
    def analysis_verdict(self) -> AnalysisVerdict:
        """The result of the current version's error rate and latency analysis; PENDING if it has none yet."""
        if self.analysis is None or self.analysis.spec_version != self.spec_version:
            return AnalysisVerdict.PENDING
        return self.analysis.verdict

    @property
    def was_proven(self) -> bool:
        """Whether the last stored verdict says that the service's version works.

        Unlike `current_verdict`, this may describe the service as it was before its latest change.
        """
        return self.verdict is not None and self.verdict.is_proven

    @property
    def current_verdict(self) -> VersionVerdict | None:
        """The leader's verdict on whether the current version works; pending if the stored verdict is out of date.

        It is None until the leader has first judged the service.
        """
        stored = self.verdict
        if stored is None:
            return None
        if (stored.spec_version, stored.updated_at) == (self.spec_version, self.updated_at):
            return stored
        return VersionVerdict(self.spec_version, decided_at=self.updated_at, updated_at=self.updated_at)

    @property
    def allows_regressions(self) -> bool:
        """Whether the current version was deployed with `--allow-regressions`."""
        return self.baseline is not None and self.baseline.allows_regressions

    @property
    def desired_replicas(self) -> int:
        """The number of tasks that a replicated service should have now. Zero in the spec suspends autoscaling."""
        configured, policy = self.spec.mode.replicas, self.spec.autoscaling
        if policy is None or not configured:
            return configured
        if self.is_idle:
            return 0
        if not policy.has_targets:
            return configured
        return policy.clamp(configured if self.autoscaled is None else self.autoscaled.replicas)

    @property
    def counts_connections(self) -> bool:
        """Whether the autoscaler needs connection counts.

        If so, the load balancer serves the ports instead of nftables.
        """
        policy = self.spec.autoscaling
        return policy is not None and bool(policy.connections or policy.idle_after_s)

    @property
    def scales_to_zero(self) -> bool:
        """Whether the service stops when it has no traffic, and starts for its next client."""
        policy = self.spec.autoscaling
        return policy is not None and policy.idle_after_s > 0 and self.spec.mode.replicas > 0

    @property
    def mounts(self) -> TaskMounts:
        """The records of the service's mounts, including the volumes that the swarm has added."""
        return mounts_of(self.with_volumes(self.spec).task)

    def holding_mounts(self, directories: Collection[str] = ()) -> list[MountRecord]:
        """Return the mounts for whose node the replicas wait. `directories` has the paths known to be local."""
        return [record for record in self.mounts.followed if record.holds(self.spec, directories)]

    @property
    def is_idle(self) -> bool:
        """Whether the service was scaled to zero for lack of traffic, so that its next client wakes it."""
        decision = self.autoscaled
        return decision is not None and not decision.replicas and decision.spec_revision == self.spec_revision

    @property
    def iteration(self) -> int:
        """The number of a job's last run; 0 if there is none."""
        return self.runs[-1].iteration if self.runs else 0

    @property
    def run_summary(self) -> RunSummary:
        """The results of all of a job's ended runs, including those that have left its history."""
        return summarize_runs(self.earlier_runs, self.runs)

    def with_runs(self, runs: tuple[Run, ...]) -> Self:
        """Return the job with a new history. Runs that leave it are added to `earlier_runs`."""
        kept = {run.iteration for run in runs}
        ended = (replace(run, state=RunState.REPLACED) if run.is_active else run for run in self.runs)
        dropped = (run for run in ended if run.iteration not in kept)
        return replace(self, runs=runs, earlier_runs=summarize_runs(self.earlier_runs, dropped))

    def run(self, iteration: int) -> Run | None:
        """Return the job run with this number, if it is still in the history."""
        return next((run for run in self.runs if run.iteration == iteration), None)

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def stack(self) -> str:
        """The stack that the service belongs to, or an empty string."""
        return self.spec.labels.get(STACK_LABEL, "")


class RegistryAuth(Model, frozen=True):
    """Credentials for a registry, `host[:port]`: a user name and password, an identity token, or a bearer token.

    Secrets are omitted from `repr`.
    """

    registry: str
    username: str = ""
    password: str = ""
    identity_token: str = ""
    registry_token: str = ""

    def __repr__(self) -> str:
        return f"RegistryAuth(registry={self.registry!r}, username={self.username!r})"

    def __rich_repr__(self) -> list[tuple[str, str]]:
        return [("registry", self.registry), ("username", self.username)]


class ServiceVersion(Model, frozen=True):
    """An immutable task template, run by the tasks with this `(service_id, spec_version)`.

    It is kept while the service exists or a task refers to it, and is sent once to each worker that needs it.
    `pull_auth` holds the image pull credentials; they may be renewed and are never returned to users. `labels` track
    the service's labels while this is its current version. `has_deployer` is not stored: the dispatcher sets it for
    workers if a user other than an admin may deploy the service's stack. `task` also has the mounts of the service's
    image volumes, which are added when a node reports them, and likewise those of its `sent_directories`.
    """

    id: str
    service_id: str
    number: int
    name: str
    task: TaskSpec
    labels: dict[str, str] = {}
    ports: tuple[ServicePort, ...] = ()
    version: int = 0
    created_at: float = 0.0
    pull_auth: RegistryAuth | None = None
    has_deployer: bool = False
    restarts: int = 0  # the latest steps of `task.force_update` that `service restart` made, which keep files
    sent_directories: tuple[SentDirectory, ...] = ()


def version_id(service_id: str, number: int) -> str:
    """Return the id of a service's version: `<service id>.<number>`."""
    return f"{service_id}.{number}"
