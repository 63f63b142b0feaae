"""Placement of tasks on the nodes that hold their slots' data. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from swarmpy.manager.policy.pending_reasons import PendingReason
from swarmpy.manager.policy.update_policy import PAUSED
from swarmpy.manager.scheduler.filters import NodeRequirements, check_ready, rejection_reason
from swarmpy.manager.scheduler.nodes import NodeInfo, NodeSet, TaskFootprint
from swarmpy.manager.scheduler.placement import PlacementResult
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import VolumeNodeAffinity
from swarmpy.manager.volumes.groups import is_held_by_other
from swarmpy.manager.volumes.kept_files import stays_with_files, takes_restarts
from swarmpy.manager.volumes.location import claims_by
from swarmpy.manager.volumes.replica_data import gathered_mounts
from swarmpy.manager.volumes.users import is_away
from swarmpy.manager.volumes.written_data import status_of
from swarmpy.model.states import KeptFiles, TaskState
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import is_single_replica
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL, MAX_START_NODES, START_NODES_LABEL, listed_in
from swarmpy.model.storage.volume_claim import DataState, VolumeClaim
from swarmpy.model.storage.written_files import MAX_FAILED_STARTS
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

_REPAIRABLE: Final = frozenset({Reason.PROGRAM_FAULT, Reason.NODE_OUTDATED})
"""The obstacles that leave a node's data intact, and that a task with data there waits for."""


def place_near_data(
    view: StoreView,
    node_set: NodeSet,
    requirements: NodeRequirements,
    tasks: Iterable[Task],
    affinities: Mapping[str, VolumeNodeAffinity],
) -> PlacementResult:
    """Assign tasks to the nodes that hold their data, or make them wait for those nodes. Omitted tasks may go anywhere.

    A task may use the capacity of the task that it replaces. It also waits for capacity that other tasks are about to
    free, since a shortage of a few seconds is no reason to leave data behind.
    """
    nodes = _NodesWithPlannedTasks(view, node_set, requirements)
    chosen: dict[str, str] = {}
    waiting: defaultdict[PendingReason, list[str]] = defaultdict(list)
    for task in tasks:
        affinity, obstacle = affinities[task.id], None
        if lacking := affinity.lacking:
            waiting[_lacking_reason(view, requirements.version, task, lacking[0])].append(task.id)
            continue
        if unchecked := next((claim for claim in affinity.binding if claim.state is DataState.UNCHECKED), None):
            waiting[_waiting_reason(unchecked, "the swarm was restored, and nodes are reconnecting")].append(task.id)
            continue
        for node_id in affinity.node_ids:
            claims = [claim for claim in affinity.claims if claim.node_id == node_id]
            if _returns_shortly(node_set.nodes.get(node_id)):
                waiting[_waiting_reason(claims[0], "its swarmpyd is restarting")].append(task.id)
                break
            is_in_use = nodes.last_writer_is_stopping(task, claims)
            if not is_in_use and not (obstacle := nodes.try_to_assign(task, node_id)):
                chosen[task.id] = node_id
                break
            has_data = bool(affinity.binding) or not all(claim.is_known_remote for claim in claims)
            if has_data and obstacle is not None and not _REPAIRABLE.isdisjoint(obstacle.causes):
                detail = f"{obstacle}, which `swarmpy alert issues` describes"
                waiting[_waiting_reason(claims[0], detail, obstacle.causes)].append(task.id)
                break
            if is_in_use or nodes.will_have_capacity(task, node_id):
                waiting[_waiting_reason(claims[0], "other tasks there are stopping")].append(task.id)
                break
        else:
            if affinity.binding:
                release = _way_out(view, requirements.version, task, affinity.binding[0], obstacle)
                causes = obstacle.causes if obstacle else ()
                waiting[_waiting_reason(affinity.binding[0], f"{obstacle or ''}; {release}", causes)].append(task.id)
    return PlacementResult(chosen, waiting)


def place_near_files(
    view: StoreView, node_set: NodeSet, requirements: NodeRequirements, tasks: Iterable[Task], now_s: float
) -> PlacementResult:
    """Assign each restart to the node that has its container's files. Omitted tasks may go anywhere.

    A task waits only for a restart of that node's swarmpyd or, if it has data, for a planned reboot. Files from starts
    do not keep a new version from trying another node.
    """
    nodes = _NodesWithPlannedTasks(view, node_set, requirements)
    chosen: dict[str, str] = {}
    waiting: defaultdict[PendingReason, list[str]] = defaultdict(list)
    for task in tasks:
        earlier = view.get(TASKS, task.continues) if task.continues and not task.pinned_to else None
        if earlier is None or not _may_leave_files(view, earlier, requirements.version):
            continue
        # A task without data may keep running beside its successor, which gets a copy of its files.
        has_data = earlier.kept_files is KeptFiles.DATA
        overlaps = (
            earlier.is_wanted and not has_data and (earlier.awaits_healthy_successor or requirements.is_start_first)
        )
        if not has_data and (overlaps or not earlier.ready_since) and earlier.node_id in requirements.failing_nodes:
            continue
        info = node_set.nodes.get(earlier.node_id)
        if overlaps and (task.restarts >= MAX_FAILED_STARTS or info is None or rejection_reason(requirements, info)):
            continue
        stays = info is not None and stays_with_files(view, task)
        is_restart = info is not None and stays and takes_restarts(info.node)
        if info is not None and not is_restart and (cause := _brief_absence(info, now_s, has_data=stays)):
            message = f"waits for node {info.node.name}, which has its container's files: {cause}"
            waiting[PendingReason(message, (Reason.WAITING_FOR_VOLUME,))].append(task.id)
        elif nodes.try_to_assign(task, earlier.node_id, is_restart=is_restart) is None:
            chosen[task.id] = earlier.node_id
    return PlacementResult(chosen, waiting)


def _may_leave_files(view: StoreView, earlier: Task, version: ServiceVersion) -> bool:
    """Return whether a task has files for a successor of `version`. In a restart, its node has yet to search them."""
    before = view.get(SERVICE_VERSIONS, earlier.service_version_id) if earlier.occupies_node else None
    if before is not None and before.task.force_update != version.task.force_update:
        return True
    return bool(earlier.kept_files) and (not earlier.is_wanted or earlier.awaits_healthy_successor)


def _brief_absence(info: NodeInfo, now_s: float, *, has_data: bool) -> str:
    """Return why a node is worth waiting for, for the sake of a container's own files; empty if it is not."""
    node = info.node
    is_expected = node.is_ready or (node.reboot is not None and not node.reboot.is_overdue(now_s))
    if has_data and node.is_cordoned and node.maintenance is not None and not node.is_drained and is_expected:
        return f"the node is {node.cordon_reason}"
    return "its swarmpyd is restarting" if _returns_shortly(info) else ""


def nodes_with_unclaimed_data(
    view: StoreView, version: ServiceVersion, nodes_with_volume: Callable[[str], Collection[str]]
) -> set[str]:
    """Return the nodes that have a volume which a service on one node mounts, but which no replica has used yet.

    A user may have created and filled such a volume. Only the nodes with the most such volumes are returned.
    """
    service = view.get(SERVICES, version.service_id)
    if service is None or not (is_single_replica(service.spec) or gathered_mounts(view, service.effective_spec)):
        return set()
    unclaimed = (name for name in mounts_of(version.task).shareable_with() if not claims_by(view, "volume", name))
    counts = Counter(node_id for name in unclaimed for node_id in nodes_with_volume(name))
    return {node_id for node_id, count in counts.items() if count == max(counts.values())}


def start_nodes(view: StoreView, version: ServiceVersion) -> frozenset[str]:
    """Return the nodes that a deploy recommends for starting a service that shares no local volume.

    These nodes have the service's bind mount sources, or ran its Compose project. A service with several replicas and
    no bind mount is spread as usual.
    """
    service = view.get(SERVICES, version.service_id)
    if service is None or service.spec.mode.kind.is_global or GROUP_LABEL in service.spec.labels:
        return frozenset()
    has_binds = mounts_of(version.task).binds
    return listed_in(service.spec, START_NODES_LABEL) if has_binds or is_single_replica(service.spec) else frozenset()


def within_start_nodes(view: StoreView, version: ServiceVersion, affinity: VolumeNodeAffinity) -> VolumeNodeAffinity:
    """Drop a task's preference for a node that lacks one of its bind mount sources, unless it has data there."""
    nodes = start_nodes(view, version)
    is_complete = 0 < len(nodes) < MAX_START_NODES
    if not is_complete or affinity.binding:
        return affinity

    def may_have_data(claim: VolumeClaim) -> bool:
        return not claim.is_released and (not claim.is_known_remote or claim in affinity.reported)

    nodes |= {claim.node_id for claim in affinity.claims if not claim.is_directory or may_have_data(claim)}
    return replace(affinity, claims=tuple(claim for claim in affinity.claims if claim.node_id in nodes))


def predecessor_is_stopping(node_set: NodeSet, requirements: NodeRequirements) -> bool:
    """Return whether a removed service of the same name still has tasks on nodes that are up."""
    footprint = requirements.need
    return any(
        info.of_name[footprint.service_name] > info.of_service[footprint.service_id] and not info.node.is_down
        for info in node_set.nodes.values()
    )


def _way_out(
    view: StoreView, version: ServiceVersion, task: Task, claim: VolumeClaim, obstacle: PendingReason | None
) -> str:
    """Return advice for a task that cannot run on the node with its data. Commands that keep the data come first."""
    release, status = _release_advice(view, version, task, claim), status_of(view, claim)
    if is_away(view, claim.node_id):
        return f"to restore it, see `swarmpy alert issues`; {release}" if status and status.latest else release
    if obstacle is not None and Reason.UNMET_CONSTRAINT in obstacle.causes and not claim.is_directory:
        return f"to take the data along, run `swarmpy volume move {claim.source} --to NODE`; {release}"
    return release


def _release_advice(view: StoreView, version: ServiceVersion, task: Task, claim: VolumeClaim) -> str:
    if is_held_by_other(view, version.name, task, claim):
        return f"it follows the services that write to that {'directory' if claim.is_directory else 'volume'}"
    return f"to start without that data, run `swarmpy service abandon-data {version.name}.{task.slot}`"


def _lacking_reason(view: StoreView, version: ServiceVersion, task: Task, claim: VolumeClaim) -> PendingReason:
    where = "is missing from" if claim.state is DataState.MISSING else "is apart from its other data, on"
    restore = f"to restore it, see `swarmpy alert issues`; {_release_advice(view, version, task, claim)}"
    message = f"waits for its data ({claim.label}), which {where} node {claim.node_name}: {restore}"
    return PendingReason(message, (Reason.WAITING_FOR_VOLUME, Reason.DATA_MISSING))


def _waiting_reason(claim: VolumeClaim, detail: str, causes: tuple[Reason, ...] = ()) -> PendingReason:
    message = f"waits for node {claim.node_name}, which has its data ({claim.label}): {detail}"
    return PendingReason(message, (Reason.WAITING_FOR_VOLUME, *causes))


class _NodesWithPlannedTasks:
    """A view of the nodes that includes the task assignments planned so far. The real node state is not changed."""

    def __init__(self, view: StoreView, node_set: NodeSet, requirements: NodeRequirements) -> None:
        self._view, self._node_set, self._requirements = view, node_set, requirements
        self._changed: dict[str, NodeInfo] = {}
        self._discounted: set[str] = set()

    def try_to_assign(self, task: Task, node_id: str, *, is_restart: bool = False) -> PendingReason | None:
        """Count the task on the node and return None, or return why the node does not take it.

        With `is_restart`, the node may be paused or cordoned.
        """
        if node_id not in self._node_set.nodes:
            return PendingReason("the node was removed", (Reason.NO_NODE,))
        replaced = self._footprints(self._predecessors(task), node_id)
        info = self._without(node_id, replaced)
        tests = (test for test in self._requirements.filters if not is_restart or test is not check_ready)
        obstacle = next(filter(None, (test(self._requirements, info) for test in tests)), None)
        if obstacle is not None:
            return PendingReason(unavailable_reason(info) or obstacle.message, obstacle.causes)
        info.count(self._requirements.need, 1)
        self._changed[node_id] = info
        self._discounted.update(replaced)
        return None

    def will_have_capacity(self, task: Task, node_id: str) -> bool:
        """Return whether the node will take the task once the tasks that are on their way out have stopped."""
        if node_id not in self._node_set.nodes or not self._node_set.nodes[node_id].node.takes_tasks:
            return False
        outgoing = filter(self._is_outgoing, self._view.find(TASKS, "node_id", node_id))
        freed = self._footprints((*self._predecessors(task), *outgoing), node_id)
        return rejection_reason(self._requirements, self._without(node_id, freed)) is None

    def last_writer_is_stopping(self, task: Task, claims: Sequence[VolumeClaim]) -> bool:
        """Return whether a stop-first task must wait for the previous writer of its volumes to leave the node.

        The orchestrator normally stops a replica's old task before it starts the new task. This check covers two other
        cases: the writer belongs to a service that was since renamed, or the orchestrator stopped waiting for the
        writer while the node was down.
        """
        info = self._node_set.nodes.get(claims[0].node_id)
        if self._requirements.is_start_first or info is None or not info.node.takes_tasks:
            return False
        writers = (self._view.get(TASKS, claim.task_id) for claim in claims)
        return any(
            writer.service_id != task.service_id or (task.desired_state is TaskState.RUNNING and not writer.is_wanted)
            for writer in writers
            if writer is not None and writer.occupies_node
        )

    def _predecessors(self, task: Task) -> list[Task]:
        return [other for other in self._view.find(TASKS, "slot", task.slot_key) if other.id != task.id]

    def _is_outgoing(self, task: Task) -> bool:
        """Return whether a task will soon leave its node.

        That is so if the task is stopping, or if its replacement has a node and the update is not paused.
        """
        if not task.occupies_node:
            return False
        service = self._view.get(SERVICES, task.service_id)
        if service is None or not task.is_wanted:
            return True
        others = self._view.find(TASKS, "slot", task.slot_key)
        return service.update_status.state not in PAUSED and any(
            other.is_wanted and other.node_id and other.created_at > task.created_at for other in others
        )

    def _footprints(self, tasks: Iterable[Task], node_id: str) -> dict[str, TaskFootprint]:
        """Return the resources that these tasks still hold on the node, by task id."""
        allocations = (
            (task.id, self._node_set.allocation(task.id)) for task in tasks if task.id not in self._discounted
        )
        return {
            task_id: allocation.need
            for task_id, allocation in allocations
            if allocation is not None and allocation.info.node.id == node_id
        }

    def _without(self, node_id: str, footprints: Mapping[str, TaskFootprint]) -> NodeInfo:
        info = self._changed.get(node_id, self._node_set.nodes[node_id]).copy()
        for footprint in footprints.values():
            info.count(footprint, -1)
        return info


def _returns_shortly(info: NodeInfo | None) -> bool:
    return info is not None and info.node.is_restarting and info.node.is_in_service


def unavailable_reason(info: NodeInfo) -> str:
    """Return why the node takes no tasks, apart from a restart of its swarmpyd; empty if it takes some."""
    return "" if info.node.takes_tasks else f"the node is {info.node.no_tasks_reason}"
