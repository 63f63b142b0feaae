"""Task assignments from the manager, and pure functions that apply a batch of them to the node's state."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import PortHistory, SmokeTest
from swarmpy.model.networking.network import NetworkAddress, NetworkRow
from swarmpy.model.spec.container import DEFAULT_HOST_CONFIG, HostConfig, PortBinding
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import FileFate, KeptFiles, TaskState
from swarmpy.model.storage.image_volumes import is_image_volume
from swarmpy.model.storage.volume_copy import VolumeCopy
from swarmpy.model.workload.check_context import CheckContext
from swarmpy.model.workload.health_policy import HealthPolicy
from swarmpy.model.workload.local_restart import LocalRestartPolicy
from swarmpy.model.workload.service import ServiceVersion, version_id
from swarmpy.model.workload.slot_id import SlotId


class TaskNetworkAttachment(Model, frozen=True):
    """A task's attachment to a network, with its address on that network.

    `own` marks a node-local network, which the managers do not know about.
    """

    row: NetworkRow
    address: str
    own: bool = False


class Assignment(Model, frozen=True):
    """A task that this node must run, with the service version it was created from.

    `row_state` is the task's state as known to the sender. A task that was already started but is unknown here is
    reported as lost and not started again. `withdrawn_at` is the endpoints revision that every data plane must have
    applied before the stop signal is sent; it only matters when `desired_state` is above RUNNING.

    A `local` task is a standalone container that a user started on this node; the managers do not know about it. It can
    be restarted with its files intact, and `run` counts its runs. `bindings` are its published ports, one host port
    each. Service tasks cannot set `host_config`.

    `resources` lists the named resources (such as GPUs) that the worker allocated to the task, by kind. `stdin` gives a
    container a standard input. `node_id` is the ID of the node that a service task runs on. `port_history` determines
    how long to wait for the task's ports to open (`health.port_wait`). `hostname` replaces the default hostname of a
    replica with data.

    `required_copies` identifies, by volume name or directory, the data without which the task must not start. If
    `keeps_files` is set, the node reports and keeps the data that the task writes outside its volumes. If
    `reports_image_volumes` is set, the node reports the paths that need a named volume
    (`swarmpy.model.storage.image_volumes`). `first_start_s` is how long a first start on new data may take, or 0 if it
    is a start like any other. `accepts_data` means that a user has accepted the task's half initialized volumes.
    `is_confined` means that the task is in a drill or an isolated stack, and gets no outbound access.

    `file_fate` and `continues` pass a container's own files from one task of a replica to the next, and `acknowledged`
    names the service's rescued files that the node may delete. See `swarmpy.worker.executor.container.kept_files`.
    `kept_files` is set only for a release, from the task's status.

    `restart` is None unless the node may restart the task in place while it has no managers. `health` is None if a
    failed health check kills the task, as in Docker.
    """

    id: str
    service_id: str
    slot: int
    version: ServiceVersion
    pinned_to: str = ""
    desired_state: TaskState = TaskState.RUNNING
    desired_reason: str = ""
    withdrawn_at: int = 0
    row_state: TaskState = TaskState.ASSIGNED
    networks: tuple[TaskNetworkAttachment, ...] = ()
    local: bool = False
    run: int = 0
    bindings: tuple[PortBinding, ...] = ()
    stdin: bool = False
    host_config: HostConfig = msgspec.field(default=DEFAULT_HOST_CONFIG, name="fitting")
    node_id: str = ""
    resources: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict)
    port_history: PortHistory | None = None
    required_copies: dict[str, VolumeCopy] = msgspec.field(default_factory=dict)
    hostname: str = ""
    keeps_files: bool = False
    file_fate: FileFate = FileFate.NONE
    continues: str = ""
    acknowledged: tuple[str, ...] = ()
    reports_image_volumes: bool = False
    keeps_logs_and_caches: bool = False  # COMPAT(0.11.0): set once the upgrade is finalized
    first_start_s: float = 0.0
    accepts_data: bool = False
    is_confined: bool = False
    restart: LocalRestartPolicy | None = None
    health: HealthPolicy | None = None
    check_context: CheckContext | None = None
    kept_files: KeptFiles = KeptFiles.NONE

    @property
    def task_slot(self) -> SlotId:
        """The task's position in its service: its slot, or the node it is pinned to."""
        return SlotId(self.slot, self.pinned_to)

    @property
    def name(self) -> str:
        """The task's full name, `<service>.<slot or node>.<task id>`, or the container name for a local task."""
        return self.short_name if self.local else f"{self.short_name}.{self.id}"

    @property
    def short_name(self) -> str:
        """The task's name without its ID."""
        return self.version.name if self.local else f"{self.version.name}.{self.task_slot}"

    @property
    def smoke_test(self) -> SmokeTest | None:
        return None if self.port_history is None else self.port_history.smoke_test

    @property
    def must_stop(self) -> bool:
        """Whether the task must be stopped. A job task with desired state COMPLETE runs until it exits."""
        return self.desired_state >= TaskState.SHUTDOWN


def swarm_labels(task: Assignment) -> dict[str, str]:
    """Return the Docker labels that identify a container's node, service, task and stack."""
    labels = {
        "com.docker.swarm.node.id": task.node_id,
        "com.docker.swarm.service.id": task.service_id,
        "com.docker.swarm.service.name": task.version.name,
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": task.id,
        "com.docker.swarm.task.name": task.name,
    }
    stack = task.version.labels.get(STACK_LABEL)
    return labels if stack is None else {**labels, STACK_LABEL: stack}


@dataclass(frozen=True, slots=True)
class UnresolvedAssignment:
    """A task in an `AssignmentBatch`, before its service version and networks are resolved."""

    id: str
    service_id: str
    spec_version: int
    slot: int
    desired_state: TaskState
    desired_reason: str = ""
    withdrawn_at: int = 0
    state: TaskState = TaskState.ASSIGNED
    networks: tuple[NetworkAddress, ...] = ()
    pinned_to: str = ""
    port_history: PortHistory | None = None
    required_copies: Mapping[str, VolumeCopy] = field(default_factory=dict)
    hostname: str = ""
    keeps_files: bool = False
    file_fate: FileFate = FileFate.NONE
    continues: str = ""
    acknowledged: tuple[str, ...] = ()
    reports_image_volumes: bool = False
    keeps_logs_and_caches: bool = False  # COMPAT(0.11.0): set once the upgrade is finalized
    first_start_s: float = 0.0
    accepts_data: bool = False
    is_confined: bool = False
    restart: LocalRestartPolicy | None = None
    health: HealthPolicy | None = None
    check_context: CheckContext | None = None


@dataclass(frozen=True, slots=True)
class AssignmentBatch:
    """One assignments message: the full state if `complete` is set, otherwise an incremental update."""

    complete: bool = False
    tasks: tuple[UnresolvedAssignment, ...] = ()
    removed_tasks: tuple[str, ...] = ()
    versions: tuple[ServiceVersion, ...] = ()
    removed_versions: tuple[str, ...] = ()
    networks: tuple[NetworkRow, ...] = ()
    removed_networks: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class AssignmentReferences:
    """The service versions and networks that tasks refer to by ID, plus this node's ID."""

    versions: Mapping[str, ServiceVersion] = field(default_factory=dict)
    networks: Mapping[str, NetworkRow] = field(default_factory=dict)
    node_id: str = ""


@dataclass(frozen=True, slots=True)
class AssignmentChanges:
    """Changes for the task runner: tasks to add or update (`put`), and tasks to stop and forget (`removed`)."""

    put: tuple[Assignment, ...] = ()
    removed: tuple[str, ...] = ()


def resolve(batch: AssignmentBatch, known: AssignmentReferences) -> tuple[tuple[Assignment, ...], AssignmentReferences]:
    """Resolve the batch's tasks to assignments, and return them with the updated versions and networks.

    Unknown networks are omitted, because a task that is stopping or kept as history can outlive its network. A task
    that still has to run is rejected later, during network setup, because it has no address.

    Raises:
        SwarmError: CORRUPT if a task refers to a version that was never sent. Managers keep a version while any task
            uses it, so the complete set at the start of a new session fixes this.
    """
    versions = {} if batch.complete else dict(known.versions)
    versions.update((v.id, v) for v in batch.versions)
    networks = {} if batch.complete else dict(known.networks)
    networks.update((n.id, n) for n in batch.networks)
    tasks = tuple(_resolve_task(row, AssignmentReferences(versions, networks, known.node_id)) for row in batch.tasks)
    for removed in batch.removed_versions:
        versions.pop(removed, None)
    for removed in batch.removed_networks:
        networks.pop(removed, None)
    return tasks, AssignmentReferences(versions, networks, known.node_id)


def _resolve_task(row: UnresolvedAssignment, known: AssignmentReferences) -> Assignment:
    wanted = version_id(row.service_id, row.spec_version)
    version = known.versions.get(wanted)
    if version is None:
        raise SwarmError(
            Code.CORRUPT,
            f"the manager assigned task {row.id} without its service version {wanted}; requesting the full set of "
            "assignments",
        )
    joined = ((known.networks.get(attachment.network_id), attachment.address) for attachment in row.networks)
    return Assignment(
        id=row.id,
        service_id=row.service_id,
        slot=row.slot,
        pinned_to=row.pinned_to,
        version=version,
        desired_state=row.desired_state,
        desired_reason=row.desired_reason,
        withdrawn_at=row.withdrawn_at,
        row_state=row.state,
        networks=tuple(TaskNetworkAttachment(network, address) for network, address in joined if network is not None),
        stdin=version.task.container.open_stdin,
        node_id=known.node_id,
        port_history=row.port_history,
        required_copies=dict(row.required_copies),
        hostname=row.hostname,
        keeps_files=row.keeps_files,
        file_fate=row.file_fate,
        continues=row.continues,
        acknowledged=row.acknowledged,
        reports_image_volumes=row.reports_image_volumes,
        keeps_logs_and_caches=row.keeps_logs_and_caches,
        first_start_s=row.first_start_s,
        accepts_data=row.accepts_data,
        is_confined=row.is_confined,
        restart=row.restart,
        check_context=row.check_context,
        health=row.health,
    )


def diff(current: Mapping[str, Assignment], batch: AssignmentBatch, tasks: tuple[Assignment, ...]) -> AssignmentChanges:
    """Return the changes that `batch`, resolved to `tasks`, makes to the current assignments in `current`.

    Desired states never move backwards, so a stale batch from a new leader changes nothing.
    """
    put = tuple(new for t in tasks if (new := _merge(current.get(t.id), t)) is not None)
    if batch.complete:
        named = {t.id for t in tasks}
        removed = tuple(i for i in current if i not in named)
    else:
        removed = tuple(i for i in batch.removed_tasks if i in current)
    return AssignmentChanges(put, removed)


def _merge(old: Assignment | None, new: Assignment) -> Assignment | None:
    if old is None:
        return new
    if new.desired_state < old.desired_state:
        return None
    # Most fields keep their old values: a task's spec changes only by gaining image volumes, and the worker owns the
    # observed state. `withdrawn_at` keeps the revision at which the task was told to stop, because later batches carry
    # later revisions.
    withdrawn_at = old.withdrawn_at if old.must_stop and old.withdrawn_at else new.withdrawn_at
    # Keep the old port history if the new one is empty, which may just mean that the task's predecessor was deleted.
    history = old.port_history if new.port_history in (None, PortHistory()) else new.port_history
    context = new.check_context or old.check_context
    if context and old.check_context and old.check_context.origins:  # a running program keeps its hosts
        context = msgspec.structs.replace(context, origins=old.check_context.origins)
    merged = msgspec.structs.replace(
        old,
        desired_state=new.desired_state,
        desired_reason=new.desired_reason,
        withdrawn_at=withdrawn_at,
        node_id=new.node_id,  # missing in records from older releases
        port_history=history or new.port_history,
        keeps_files=old.keeps_files or new.keeps_files,  # the leader stops sending this flag once the task must stop
        file_fate=new.file_fate,
        reports_image_volumes=new.reports_image_volumes,
        keeps_logs_and_caches=new.keeps_logs_and_caches,
        version=_merge_version(old, new),
        accepts_data=old.accepts_data or new.accepts_data,
        is_confined=new.is_confined,
        restart=new.restart,
        check_context=context,
        health=new.health,
    )
    return None if merged == old else merged


def _merge_version(old: Assignment, new: Assignment) -> ServiceVersion:
    """Return a task's version with the leader's later additions, and with which of its project files are outdated."""
    gained = _count_additions(new) - _count_additions(old)
    if gained:
        return new.version if gained > 0 else old.version
    return msgspec.structs.replace(old.version, sent_directories=new.version.sent_directories)


def _count_additions(task: Assignment) -> int:
    """Return how many volumes and sent directories the leader has added to a task's version."""
    return sum(map(is_image_volume, task.version.task.container.mounts)) + len(task.version.sent_directories)
