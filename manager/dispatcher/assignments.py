"""Task assignments for one worker: tracks what is out of date and builds messages as the worker reads them.

A session starts with a complete set, and the worker drops any task not listed in it. If the templates need more than
one message, they are sent first along with their tasks, and the complete set then lists only the tasks. The
message of each template is built once, and shared by all sessions (`TaskTemplateCache`).
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import islice
from types import MappingProxyType
from typing import Final, NamedTuple, cast

from google.protobuf.message import Message
from msgspec.structs import replace

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.manager.dispatcher.returns import may_keep_serving
from swarmpy.manager.policy.check_context import check_context
from swarmpy.manager.policy.deployers import has_deployer
from swarmpy.manager.policy.drill import is_confined
from swarmpy.manager.policy.expected_ports import with_expected_ports
from swarmpy.manager.policy.health import health_policy
from swarmpy.manager.policy.port_moves import PortAliases, aliases_by_version
from swarmpy.manager.policy.probation import with_probation
from swarmpy.manager.policy.served_ports import served_by_task
from swarmpy.manager.policy.update_policy import progress_deadline_s
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import NETWORKS, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView, cluster_level
from swarmpy.manager.volumes.groups import required_copies
from swarmpy.manager.volumes.image_volumes import gets_image_volumes
from swarmpy.manager.volumes.kept_files import acknowledged_for_node, file_fate
from swarmpy.manager.volumes.location import has_data_rules
from swarmpy.model import features
from swarmpy.model.deploys.port_rules import served_ports
from swarmpy.model.networking.endpoints import PortHistory, PublishMode, ServicePort
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import Runtime, TaskState
from swarmpy.model.storage.image_volumes import for_worker, is_image_volume
from swarmpy.model.workload.check_context import CheckContext
from swarmpy.model.workload.health_policy import HealthPolicy
from swarmpy.model.workload.hook import is_hook_job
from swarmpy.model.workload.local_restart import LocalRestartPolicy, local_restart_policy
from swarmpy.model.workload.network_rows import to_network_row
from swarmpy.model.workload.run_once import may_run_once
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import fill, to_proto

MAX_TEMPLATE_CACHE_BYTES: Final = 8 * 1024 * 1024
_MIN_ENTRY_BYTES: Final = 4096  # minimum memory footprint of a message

MAX_TASKS_PER_MESSAGE: Final = 500
MESSAGE_BYTES: Final = 1024 * 1024
"""Limit on template bytes per message, and roughly on the bytes built at a time. A larger template is sent alone."""


class CachedTaskTemplate(NamedTuple):
    """A service version row and its shared protobuf message, which must not be modified."""

    row: ServiceVersion
    ports: tuple[ServicePort, ...]
    message: types_pb2.ServiceVersion
    size_bytes: int


class TaskTemplateCache:
    """Size-limited cache of recently built `CachedTaskTemplate` messages."""

    def __init__(self) -> None:
        self._entries: dict[str, CachedTaskTemplate] = {}
        self._size_bytes = 0

    def evict(self, version_id: str) -> None:
        """Evict a changed or deleted version promptly, since it may hold registry credentials."""
        if (cached := self._entries.pop(version_id, None)) is not None:
            self._size_bytes -= max(cached.size_bytes, _MIN_ENTRY_BYTES)

    def get(self, view: StoreView, row: ServiceVersion) -> CachedTaskTemplate:
        cached = self._entries.get(row.id)
        is_same_row = cached is not None and cached.row is row
        # Only a version with host-mode ports gets other ports than its row's, and only their lists can change.
        if cached and is_same_row and (cached.ports is row.ports or cached.ports == _ports_with_lists(view, row)):
            return cached
        ports = _ports_with_lists(view, row)
        self.evict(row.id)
        if self._size_bytes >= MAX_TEMPLATE_CACHE_BYTES:
            self._entries, self._size_bytes = {}, 0
        message = cast(types_pb2.ServiceVersion, to_proto(_for_worker(view, replace(row, ports=ports))))
        message.has_deployer = has_deployer(view, row.labels.get(STACK_LABEL, ""))
        template = self._entries[row.id] = CachedTaskTemplate(row, ports, message, message.ByteSize())
        self._size_bytes += max(template.size_bytes, _MIN_ENTRY_BYTES)
        return template


class AssignmentTracker:
    """Tracks which tasks, service versions and networks one worker has been sent, and which are out of date."""

    def __init__(self, node_id: str, templates: TaskTemplateCache, message_bytes: int = MESSAGE_BYTES) -> None:
        self._node_id, self._templates, self._message_bytes = node_id, templates, message_bytes
        self._dirty: dict[str, None] = {}
        self._complete_due = True
        self._is_sending_templates = False  # templates are being sent ahead of the complete set
        # The service versions that the worker was sent. The value is True if the worker has the current task template.
        self._versions: dict[str, bool] = {}
        self._removed_versions: list[str] = []
        self._networks: set[str] = set()
        self._removed_networks: list[str] = []
        self._deferred_stops: set[str] | None = None
        self.stopping: set[str] = set()
        """Tasks that were asked to stop and have not stopped. Their worker waits until no node sends them traffic."""

    @property
    def is_due(self) -> bool:
        """Whether there is anything to send."""
        return bool(self._complete_due or self._dirty or self._removed_versions or self._removed_networks)

    def mark_dirty(self, task_id: str) -> None:
        """Mark a task as needing to be sent."""
        self._dirty[task_id] = None

    def defer_stops(self) -> None:
        """Let the node keep running replaced tasks that can safely still serve traffic, until `resume_stops`."""
        self._deferred_stops = set()

    def resume_stops(self) -> None:
        self._dirty |= dict.fromkeys(sorted(self._deferred_stops or ()))
        self._deferred_stops = None

    def invalidate_version(self, version_id: str) -> None:
        """Mark a service version whose credentials or labels changed, so that it is resent with its next task."""
        if version_id in self._versions:
            self._versions[version_id] = False

    def drop_version(self, version_id: str) -> None:
        """Queue the removal of a deleted service version, so that the worker can forget it."""
        if self._versions.pop(version_id, None) is not None:
            self._removed_versions.append(version_id)

    def drop_network(self, network_id: str) -> None:
        """Queue a message that tells the worker to forget a deleted network. No task that should
        run uses it any more.
        """
        if network_id in self._networks:
            self._networks.remove(network_id)
            self._removed_networks.append(network_id)

    def uses_encrypted_network(self, view: StoreView) -> bool:
        """Return whether the worker has tasks on an encrypted network."""
        sent = (view.get(NETWORKS, network_id) for network_id in self._networks)
        return any(network is not None and network.spec.is_encrypted for network in sent)

    def take_messages(self, view: StoreView, endpoints_revision: int) -> Iterator[pb.Assignments]:
        """Yield messages totalling about `MESSAGE_BYTES`; the rest stays pending.

        The next call may use any later view of the store.
        """
        if self._complete_due and not self._is_sending_templates:
            self._dirty.clear()
            tasks = self._assigned_tasks(view)
            templates = self._all_templates(view, tasks)
            if templates is not None:
                yield self._build_complete(view, tasks, templates, endpoints_revision)
                return
            self._is_sending_templates = True
            self._dirty = {task.id: None for task in tasks if not task.state.is_stopped}
        sent_bytes = 0
        while self._dirty or self._removed_versions or self._removed_networks:
            if sent_bytes >= self._message_bytes:
                return
            message = self._build_incremental(view, endpoints_revision)
            sent_bytes += message.ByteSize()
            yield message
        if self._complete_due:
            yield self._build_complete(view, self._assigned_tasks(view), [], endpoints_revision)

    def _assigned_tasks(self, view: StoreView) -> list[Task]:
        return [task for task in view.find(TASKS, "node_id", self._node_id) if task.state >= TaskState.ASSIGNED]

    def _build_complete(
        self, view: StoreView, tasks: list[Task], templates: list[types_pb2.ServiceVersion], endpoints_revision: int
    ) -> pb.Assignments:
        """Build a message with all of the node's tasks. It supersedes all earlier messages, so tracking starts over.

        A task's service version is sent without its template if the worker already has the task or will never run it.
        """
        self._complete_due = self._is_sending_templates = False
        self._removed_versions.clear()
        self._removed_networks.clear()
        self._networks.clear()
        self.stopping.clear()
        named = {task.service_version_id: task for task in tasks}
        self._versions = dict.fromkeys(named, False) | dict.fromkeys((version.id for version in templates), True)
        bare = [_version_without_template(task) for version_id, task in named.items() if not self._versions[version_id]]
        batch = pb.Assignments(complete=True, service_versions=[*templates, *bare])
        for task in tasks:
            self._add_task(view, batch, task, endpoints_revision)
        return batch

    def _build_incremental(self, view: StoreView, endpoints_revision: int) -> pb.Assignments:
        """Build an incremental assignments message from some of the tasks that need to be sent."""
        batch = pb.Assignments(removed_versions=self._removed_versions, removed_networks=self._removed_networks)
        self._removed_versions.clear()
        self._removed_networks.clear()
        size_bytes = 0
        for task_id in list(islice(self._dirty, MAX_TASKS_PER_MESSAGE)):
            if size_bytes >= self._message_bytes:
                break
            del self._dirty[task_id]
            task = view.get(TASKS, task_id)
            if task is None or task.node_id != self._node_id:
                batch.removed_tasks.append(task_id)
                self.stopping.discard(task_id)
                continue
            size_bytes += self._add_version(view, batch, task)
            self._add_task(view, batch, task, endpoints_revision)
        return batch

    def _add_version(self, view: StoreView, batch: pb.Assignments, task: Task) -> int:
        """Add the task's service version to the batch if the worker lacks it; return the bytes added."""
        key = task.service_version_id
        if self._versions.get(key) or (task.state.is_stopped and key in self._versions):
            return 0
        if task.state.is_stopped:
            self._versions[key] = False
            batch.service_versions.append(_version_without_template(task))
            return batch.service_versions[-1].ByteSize()
        version = view.get(SERVICE_VERSIONS, key)
        if version is None:
            return 0
        self._versions[key], template = True, self._templates.get(view, version)
        batch.service_versions.append(template.message)
        return template.size_bytes

    def _add_task(self, view: StoreView, batch: pb.Assignments, task: Task, endpoints_revision: int) -> None:
        for address in task.networks:
            network = None if address.network_id in self._networks else view.get(NETWORKS, address.network_id)
            if network is not None:
                self._networks.add(network.id)
                batch.networks.append(cast(types_pb2.NetworkRow, to_proto(to_network_row(network))))
        if self._deferred_stops is not None and not task.is_wanted and may_keep_serving(view, task):
            self._deferred_stops.add(task.id)
            task = replace(task, desired_state=TaskState.RUNNING, desired_reason="")
        stops = task.desired_state > TaskState.RUNNING
        if stops and not task.state.is_stopped:
            self.stopping.add(task.id)
        else:
            self.stopping.discard(task.id)
        assigned = batch.tasks.add()
        _fill_assignment(assigned, task, endpoints_revision if stops else 0, self._networks)
        version = view.get(SERVICE_VERSIONS, task.service_version_id) if task.is_wanted else None
        if version is not None and version.task.container.mounts and task.state < TaskState.RUNNING:
            for name, copy in required_copies(view, task, version).items():
                fill(assigned.required_copies[name], copy)
        assigned.reports_image_volumes = version is not None and gets_image_volumes(view, version)
        assigned.keeps_logs_and_caches = has_data_rules(view)  # COMPAT(0.11.0)
        assigned.is_confined = is_confined(view, view.get(SERVICE_VERSIONS, task.service_version_id))
        # A hook's task runs at the same time as its replica, so it must not get the replica's hostname.
        if task.hostname and version is not None and not is_hook_job(version.name):
            assigned.hostname = task.hostname
        if version is not None and version.task.runtime is Runtime.CONTAINER:
            assigned.keeps_files = True
            # Set this even for a task without mounts, since the volumes that its image declares may not be known yet.
            assigned.first_start_s = _first_start_s(view, task)
        service = view.get(SERVICES, task.service_id)
        if service is not None:
            _fill_file_rules(view, assigned, service, task)
        if service is not None and (restart := local_restart_policy(service, task)) is not None:
            assigned.restart.CopyFrom(cast(pb.LocalRestartPolicy, _shared_proto(restart)))
        if service and task.occupies_node and (health := health_policy(view, service, task)):
            assigned.health.CopyFrom(cast(pb.HealthPolicy, _shared_proto(health)))
        if service is not None and task.is_wanted:
            assigned.check_context.CopyFrom(cast(pb.CheckContext, _shared_proto(check_context(service, task))))
        if version is not None and service is not None:
            _fill_port_history(view, assigned, service, version, task)

    def _all_templates(self, view: StoreView, tasks: Iterable[Task]) -> list[types_pb2.ServiceVersion] | None:
        """Return the templates of all tasks that have not stopped; None if they do not fit in one message."""
        found: list[types_pb2.ServiceVersion] = []
        size_bytes = 0
        for version_id in dict.fromkeys(task.service_version_id for task in tasks if not task.state.is_stopped):
            version = view.get(SERVICE_VERSIONS, version_id)
            if version is not None:
                template = self._templates.get(view, version)
                found.append(template.message)
                size_bytes += template.size_bytes
                if size_bytes > self._message_bytes and len(found) > 1:
                    return None
        return found


def tasks_with_new_restart_policy(view: StoreView, commit: Commit) -> Iterator[Task]:
    """Yield the tasks whose restart policy a commit has changed. A new policy applies to older versions' tasks too."""
    for change in commit.changes_to(SERVICES):
        policies = {(row.spec.restart, may_run_once(row)) for row in (change.before, change.after) if row is not None}
        if len(policies) > 1:
            yield from (task for task in view.find(TASKS, "service_id", change.id) if task.is_wanted)


def port_history(
    task: Task, slot_tasks: Iterable[Task], aliases: Mapping[int, PortAliases] = MappingProxyType({})
) -> PortHistory:
    """Return the ports that the task's predecessor did and did not listen on.

    The predecessor is the newest other task in the same slot that became ready. `aliases` maps, by version, the ports
    that an update has renumbered. A port that the predecessor served also counts under its new number, so that
    renumbering a port does not shorten the wait for it.
    """
    others = (other for other in slot_tasks if other.id != task.id and other.ready_since)
    predecessor = max(others, key=lambda other: other.created_at, default=None)
    if predecessor is None:
        return PortHistory()
    served = served_by_task(predecessor, aliases.get(predecessor.spec_version, {}))
    return PortHistory(served=tuple(served), unused=predecessor.closed_ports)


@lru_cache(maxsize=256)
def _shared_proto(policy: LocalRestartPolicy | HealthPolicy | CheckContext) -> Message:
    """Return the message for a policy, which most tasks of a service share. The message must not be modified."""
    return to_proto(policy)


def _ports_with_lists(view: StoreView, version: ServiceVersion) -> tuple[ServicePort, ...]:
    """Give the host-mode ports their current `allow` lists, since a task may start before its endpoints arrive."""
    has_host_mode = any(port.mode is PublishMode.HOST for port in version.ports)
    if not has_host_mode or (service := view.get(SERVICES, version.service_id)) is None:
        return version.ports
    lists = {(port.mode, port.target, port.transport, port.published): port.allow for port in served_ports(service)}
    return tuple(
        replace(port, allow=lists.get((port.mode, port.target, port.transport, port.published), ()))
        for port in version.ports
    )


def _for_worker(view: StoreView, version: ServiceVersion) -> ServiceVersion:
    if not any(map(is_image_volume, version.task.container.mounts)):
        return version
    service = view.get(SERVICES, version.service_id)
    return replace(
        version, task=for_worker(version.task, has_slots=service is None or not service.spec.mode.kind.is_global)
    )


def _fill_file_rules(view: StoreView, sent: pb.AssignedTask, service: Service, task: Task) -> None:
    sent.file_fate = cast("types_pb2.FileFate.ValueType", file_fate(view, service, task))
    sent.continues = task.continues
    if task.is_wanted and task.state < TaskState.STARTING:  # a node's rescues grow only as it gets new tasks
        sent.acknowledged.extend(acknowledged_for_node(service))


def _fill_port_history(
    view: StoreView, sent: pb.AssignedTask, service: Service, version: ServiceVersion, task: Task
) -> None:
    history = PortHistory()
    if version.ports:
        slot_tasks = view.find(TASKS, "slot", task.slot_key)
        aliases = aliases_by_version(view, service) if len(slot_tasks) > 1 else {}
        history = with_probation(view, service, task, port_history(task, slot_tasks, aliases))
    if cluster_level(view) >= features.EXPECTED_PORTS:  # COMPAT(0.11.0)
        history = with_expected_ports(view, service, version, task, history)
    if version.ports or history.listen_timeout_s:
        sent.port_history.CopyFrom(cast(types_pb2.PortHistory, to_proto(history)))


def _first_start_s(view: StoreView, task: Task) -> float:
    """Return the time limit for a task's first start on empty volumes, or 0 if no separate limit applies."""
    service = view.get(SERVICES, task.service_id)
    return 0.0 if service is None or service.spec.mode.kind.is_job else progress_deadline_s(service)


def _version_without_template(task: Task) -> types_pb2.ServiceVersion:
    """Return a task's service version without its template."""
    return types_pb2.ServiceVersion(id=task.service_version_id, service_id=task.service_id, number=task.spec_version)


def _fill_assignment(sent: pb.AssignedTask, task: Task, withdrawn_at: int, known_networks: Container[str]) -> None:
    """Fill in a task's assignment message. Deleted networks, which the task's row may still list, are omitted."""
    sent.id, sent.service_id, sent.spec_version = task.id, task.service_id, task.spec_version
    sent.slot, sent.pinned_to, sent.accepts_data = task.slot, task.pinned_to, task.accepts_data
    sent.state = cast("types_pb2.TaskState.ValueType", task.state)
    sent.desired_state = cast("types_pb2.TaskState.ValueType", task.desired_state)
    sent.desired_reason, sent.withdrawn_at = task.desired_reason, withdrawn_at
    for address in task.networks:
        if address.network_id in known_networks:
            sent.networks.add(network_id=address.network_id, address=address.address)
