"""The scheduler's control loop: assigns pending tasks in groups, and records why a task cannot be placed."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import chain, islice
from typing import Final, NamedTuple, TypeVar

import msgspec

from swarmpy.manager.policy import drill
from swarmpy.manager.policy.network_requirements import required_capabilities_by_network
from swarmpy.manager.policy.pending_reasons import PendingReason, has_reason, has_same_causes, with_pending_reason
from swarmpy.manager.policy.rebalance import RebalancePlan
from swarmpy.manager.policy.restore_points import holding_deploys, holds_tasks, is_held
from swarmpy.manager.policy.update_policy import PAUSED, active_policy, has_fallen_back
from swarmpy.manager.scheduler.colocation import GroupPlacer
from swarmpy.manager.scheduler.data_locality import (
    nodes_with_unclaimed_data,
    place_near_data,
    place_near_files,
    predecessor_is_stopping,
    start_nodes,
    within_start_nodes,
)
from swarmpy.manager.scheduler.explain import explain_nodes
from swarmpy.manager.scheduler.filters import NodeRequirements
from swarmpy.manager.scheduler.moves import plan_rebalance
from swarmpy.manager.scheduler.nodes import NodeSet, TaskAllocation, TaskFootprint, task_footprint
from swarmpy.manager.scheduler.only_copy import tasks_behind_other_copy
from swarmpy.manager.scheduler.placement import (
    PlacementResult,
    TaskPlacer,
    place_on_predecessor_nodes,
    place_pinned,
    place_tasks,
)
from swarmpy.manager.scheduler.transfers import held_tasks, place_after_transfers
from swarmpy.manager.store.commit import Commit, RowChange
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import (
    CLUSTERS,
    NODES,
    SERVICE_VERSIONS,
    SERVICES,
    STACK_DEPLOYS,
    TASKS,
    VOLUME_CLAIMS,
    VOLUME_TRANSFERS,
)
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.manager.volumes.affinity import VolumeNodeAffinity, affinity_of, has_affinity
from swarmpy.manager.volumes.groups import VolumeGroup, volume_group
from swarmpy.manager.volumes.hostnames import choose_hostname
from swarmpy.manager.volumes.kept_files import stays_with_files, takes_restarts
from swarmpy.manager.volumes.sent_directories import preferred_nodes
from swarmpy.manager.volumes.users import held_by, holding_transfers
from swarmpy.manager.yielding import Throttle, no_throttle
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import TaskState, UpdateOrder
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.workload.restart import exited_on_its_own
from swarmpy.model.workload.rollout_progress import rollout_stage
from swarmpy.model.workload.run_once import runs_once
from swarmpy.model.workload.second_tries import (
    find_failing_nodes,
    gets_second_tries,
    has_failed_smoke_test,
    was_stopped_unready,
)
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import NodeVerdict
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock

MAX_CONCURRENT_WRITES: Final = 8
BATCH_SIZE: Final = 1000
MAX_CONSECUTIVE_BATCHES: Final = 10
"""How many batches of one service version's tasks are placed before other versions get their turn."""
RANKING_TTL_S: Final = 5.0
"""How long a cached node ranking may be reused. It must expire, because a node's penalty for failed tasks does."""
# Python 3.11 is slow to read a member from its enum class.
_PENDING: Final = TaskState.PENDING
_RUNNING: Final = TaskState.RUNNING

Item = TypeVar("Item")


def is_waiting(task: Task) -> bool:
    """Return whether the task is waiting to be assigned a node."""
    return task.state is _PENDING and task.desired_state <= _RUNNING


def _held_by_drill(
    view: StoreView, requirements: NodeRequirements, tasks: Sequence[Task]
) -> dict[PendingReason, list[str]]:
    held: dict[PendingReason, list[str]] = {}
    for task in tasks if drill.is_confined(view, requirements.version) else ():
        if message := drill.waiting_message(view, task, requirements.version):
            held.setdefault(PendingReason(message, (Reason.SWARM_IS_DRILL,)), []).append(task.id)
    return held


class _CachedNodeRanking(NamedTuple):
    """A cached ranking of the nodes for one service version's tasks.

    It is valid until the monotonic time `until_s`, provided that the counter `NodeSet.changes` still equals `changes`.
    """

    placer: TaskPlacer
    demand: NodeRequirements
    changes: int
    until_s: float


class Scheduler:
    """Assigns pending tasks to nodes. Runs on the leader and rebuilds its node state from the store on every start.

    Args:
        nodes_with_volume: takes a volume's name, and returns the ids of the nodes that report having it.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        throttle: Throttle = no_throttle,
        nodes_with_volume: Callable[[str], Collection[str]] = lambda _: (),
    ) -> None:
        self._nodes_with_volume = nodes_with_volume
        self._store = store
        self._throttle = throttle
        self._clock = clock
        self._node_set = NodeSet()
        # Pending task ids by service version. They are removed from the front, which is slow with a plain dict.
        self._groups: dict[str, OrderedDict[str, None]] = {}
        self._due: dict[str, None] = {}
        self._requirements: dict[str, NodeRequirements] = {}
        self._versions_with_affinity: set[str] = set()  # versions with an affinity for another service
        self._waiting_members: set[str] = set()  # service versions that share local volumes and have unplaced tasks
        self._exit_nodes: dict[str, set[str]] = {}  # by service version, the nodes where a start may have failed
        self._capacity_freed = False
        self._ranking: _CachedNodeRanking | None = None

    async def run(self) -> None:
        """Schedule until cancelled."""
        tables = (CLUSTERS, NODES, SERVICES, SERVICE_VERSIONS, TASKS, VOLUME_CLAIMS, VOLUME_TRANSFERS)
        await keep_watching("scheduler", self._store, self._follow, *tables, STACK_DEPLOYS)

    async def _follow(self, watch: Watch) -> None:
        self._resync()
        while True:
            await self._schedule(watch)
            self._handle_commit(await watch.next())
            self._handle_pending_commits(watch)

    def explain(self, version: ServiceVersion, *, on_each_node: bool) -> tuple[NodeVerdict, ...]:
        """Return each node's current verdict for the next task of a version."""
        view, requirements, now_s = self._store.view(), self._build_requirements(version), self._clock.now()
        group = None if on_each_node else volume_group(view, version)
        excluded = {} if group is None else GroupPlacer(view, self._node_set, requirements, group, now_s).obstacles()
        return explain_nodes(requirements, self._node_set.nodes, now_s, on_each_node=on_each_node, excluded=excluded)

    def plan_moves(self, service: Service, is_stable: Callable[[str], bool] = lambda _: True) -> RebalancePlan:
        """Plan a rebalance of a service. `is_stable` returns whether a node may receive tasks."""
        view = self._store.view()
        version = view.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
        assert version is not None, "each service has its version"
        return plan_rebalance(
            view, self._node_set, service, self._build_requirements(version), self._clock.now(), is_stable
        )

    def _resync(self) -> None:
        self._node_set, self._groups, self._due, self._requirements, self._versions_with_affinity = (
            NodeSet(),
            {},
            {},
            {},
            set(),
        )
        self._ranking, self._exit_nodes = None, {}
        view = self._store.view()
        for node in view.all(NODES):
            self._node_set.set_node(node)
        needs: dict[str, TaskFootprint] = {v.id: task_footprint(v) for v in view.all(SERVICE_VERSIONS)}
        failed: list[Task] = []
        now_s = self._clock.now()
        for task in view.all(TASKS):
            self._note_exit(task)
            if task.occupies_node and task.service_version_id in needs:
                self._node_set.place(task.id, task.node_id, needs[task.service_version_id])
            elif is_waiting(task):
                self._add(task)
            elif task.state in (TaskState.FAILED, TaskState.REJECTED):
                failed.append(task)
        for task in sorted(failed, key=lambda t: t.status_at):
            self._record_failure(task, min(task.status_at, now_s))

    def _record_failure(self, task: Task, at_s: float) -> None:
        service = self._store.view().get(SERVICES, task.service_id)
        self._node_set.record_failure(task, at_s, is_only_try=service is not None and runs_once(service.spec))

    def _note_exit(self, task: Task) -> None:
        if exited_on_its_own(task) or (task.http_status and has_failed_smoke_test(task)) or was_stopped_unready(task):
            self._exit_nodes.setdefault(task.service_version_id, set()).add(task.node_id)

    def _add(self, task: Task) -> None:
        key = task.service_version_id
        if key not in self._groups:
            self._groups[key] = OrderedDict()
        self._groups[key][task.id] = self._due[key] = None

    def _drop(self, task: Task) -> None:
        group = self._groups.get(task.service_version_id)
        if group is not None and group.pop(task.id, True) is None and not group:
            del self._groups[task.service_version_id]

    def _handle_pending_commits(self, watch: Watch) -> None:
        for commit in watch.drain():
            self._handle_commit(commit)

    def _handle_commit(self, commit: Commit) -> None:
        for node_change in commit.changes_to(NODES):
            if node_change.after is None:
                self._node_set.remove_node(node_change.id)
            else:
                self._node_set.set_node(node_change.after)
            self._capacity_freed |= _may_unblock_tasks(node_change)
        for version_change in commit.changes_to(SERVICE_VERSIONS):
            if version_change.before and version_change.after and version_change.id in self._requirements:
                self._requirements[version_change.id] = replace(
                    self._requirements[version_change.id], version=version_change.after
                )
            if version_change.after is None:
                self._requirements.pop(version_change.id, None)
                self._versions_with_affinity.discard(version_change.id)
                self._exit_nodes.pop(version_change.id, None)
                self._node_set.forget_version(version_change.id)
        for task_change in commit.changes_to(TASKS):
            self._handle_task_change(task_change)
        # A volume claim that was released, or whose volume is gone, no longer keeps a task waiting.
        self._capacity_freed |= any(change.before is not None for change in commit.changes_to(VOLUME_CLAIMS))
        # A volume transfer can keep tasks waiting. Retry waiting tasks when such a transfer changes or ends.
        transfers = (change.before for change in commit.changes_to(VOLUME_TRANSFERS) if change.before is not None)
        self._capacity_freed |= any(transfer.holds_tasks or transfer.stopped for transfer in transfers)
        deploys = (change.before for change in commit.changes_to(STACK_DEPLOYS) if change.before)
        self._capacity_freed |= any(holds_tasks(deploy) for deploy in deploys)
        clusters = commit.changes_to(CLUSTERS)
        if any(row.before and row.after and drill.changes_confinement(row.before, row.after) for row in clusters):
            self._requirements.clear()
            self._capacity_freed = True
        # A paused update will free no capacity, so tasks that were waiting for that capacity must be placed again.
        services = (change.after for change in commit.changes_to(SERVICES) if change.after is not None)
        self._capacity_freed |= any(service.update_status.state in PAUSED for service in services)
        # Retry the waiting tasks of services that share local volumes. Their placement depends on those services, on
        # their volume claims and on the cluster's defaults.
        if self._waiting_members and any(table in commit.tables for table in (CLUSTERS, SERVICES, VOLUME_CLAIMS)):
            self._due.update(dict.fromkeys(sorted(self._waiting_members)))
            self._waiting_members.clear()

    def _handle_task_change(self, change: RowChange[Task]) -> None:
        before, after = change.before, change.after
        waited = before is not None and is_waiting(before)
        if after is not None:
            self._note_exit(after)
        if after is not None and is_waiting(after):
            if not waited:
                self._add(after)
            return
        if before is not None and waited:
            self._drop(before)
        if after is not None and after.occupies_node:
            return
        if self._node_set.release(change.id):
            self._capacity_freed = True
        stopped_now = after is not None and not (before and before.state.is_stopped)
        if after is not None and stopped_now and after.state in (TaskState.FAILED, TaskState.REJECTED):
            self._record_failure(after, self._clock.now())

    async def _schedule(self, watch: Watch) -> None:
        """Place the pending tasks of each queued service version, a few batches at a time.

        New commits are applied in between, so that the nodes' free capacity stays current.
        """
        while self._due or self._capacity_freed:
            await self._throttle()
            self._handle_pending_commits(watch)
            if self._capacity_freed:
                # Any waiting task may fit now, so retry every service version that has pending tasks.
                self._capacity_freed = False
                self._due.update(dict.fromkeys(self._groups))
                continue
            version_id = next(iter(self._due))
            del self._due[version_id]
            if await self._place_group(version_id, watch):
                self._due[version_id] = None

    async def _place_group(self, version_id: str, watch: Watch) -> bool:
        """Assign some of a service version's pending tasks; return whether any remain that might still find a node."""
        for _ in range(MAX_CONSECUTIVE_BATCHES):
            batch, requirements = self._waiting_tasks(version_id, BATCH_SIZE), self._get_requirements(version_id)
            if not batch or requirements is None:
                self._groups.pop(version_id, None)
                return False
            sharers = volume_group(self._store.view(), requirements.version)
            if batch[0].pinned_to or mounts_of(requirements.version.task).written or sharers is not None:
                # These tasks can each wait for a different reason. Take them all, or a batch of waiting tasks would
                # keep the later tasks from being tried.
                batch = self._waiting_tasks(version_id)
            placement, warnings = self._place_batch(requirements, batch, sharers)
            if placement.waiting and sharers is not None:
                self._waiting_members.add(version_id)
            await self._assign(version_id, requirements, placement, warnings)
            self._handle_pending_commits(watch)
            if placement.waiting or version_id not in self._groups:
                return False
        return True

    def _place_batch(
        self, requirements: NodeRequirements, tasks: Sequence[Task], sharers: VolumeGroup | None
    ) -> tuple[PlacementResult, dict[str, str]]:
        """Return nodes for tasks of one service version and, by task id, warnings about data on other nodes."""
        view = self._store.view()
        if requirements.version.task.container.mounts and view.get(SERVICES, requirements.version.service_id) is None:
            # The orchestrator is about to remove these tasks. Without their service, nothing ties them to their data,
            # and a brief run on another node would make its empty copy the newest.
            reason = PendingReason("its service was removed", (Reason.WAITING_FOR_VOLUME,))
            return PlacementResult({}, {reason: [task.id for task in tasks]}), {}
        if sharers is not None:
            affinities = {task.id: sharers.affinity(task) for task in tasks}
            placement = self._place_unless_held(requirements, tasks, affinities, sharers)
            placed = (task for task in tasks if task.id in placement.nodes)
            return placement, {task.id: sharers.warning(task, placement.nodes[task.id]) for task in placed}
        affinities = {task.id: affinity_of(view, task) for task in tasks} if has_affinity(requirements.version) else {}
        usable = {key: within_start_nodes(view, requirements.version, found) for key, found in affinities.items()}
        placement = self._place_unless_held(requirements, tasks, usable, None)
        chosen = placement.nodes.items() if affinities else ()
        return placement, {task_id: affinities[task_id].warning(node_id) for task_id, node_id in chosen}

    def _place_unless_held(
        self,
        requirements: NodeRequirements,
        tasks: Sequence[Task],
        affinities: Mapping[str, VolumeNodeAffinity],
        sharers: VolumeGroup | None,
    ) -> PlacementResult:
        """Choose nodes for tasks, except those that must wait for a volume transfer or for another copy of the service.

        A replica that was stopped for a volume transfer is placed on the node that has the transferred data.
        """
        view, now_s = self._store.view(), self._clock.now()
        held = _held_by_drill(view, requirements, tasks)
        held = held or tasks_behind_other_copy(view, self._node_set, requirements, tasks) or held_tasks(view, tasks)
        others = self._take(requirements, tasks, PlacementResult({}, held)) if held else tasks
        may_follow = sharers is None or not sharers.missing_data
        unbound = (task for task in others if may_follow and not (affinities and affinities[task.id].binding))
        following = place_after_transfers(view, self._node_set, requirements, unbound, now_s)
        if following.nodes or following.waiting:
            others = self._take(requirements, others, following)
        # A replica's volumes, and the services that it shares them with, come before its container's own files.
        free = (task for task in others if sharers is None and not (affinities and affinities[task.id].claims))
        staying = place_near_files(view, self._node_set, requirements, free, now_s)
        if staying.nodes or staying.waiting:
            others = self._take(requirements, others, staying)
        rest = self._choose_nodes(requirements, others, affinities, sharers) if others else PlacementResult({})
        return PlacementResult(
            {**following.nodes, **staying.nodes, **rest.nodes},
            {**rest.waiting, **staying.waiting, **following.waiting, **held},
        )

    def _choose_nodes(
        self,
        requirements: NodeRequirements,
        tasks: Sequence[Task],
        affinities: Mapping[str, VolumeNodeAffinity],
        sharers: VolumeGroup | None,
    ) -> PlacementResult:
        """Choose nodes for tasks of one service version.

        A task goes to the node with its own data if possible, or else next to the services that share its volumes.
        Other tasks are placed by the service's strategy.
        """
        is_exclusive = not requirements.is_start_first and mounts_of(requirements.version.task).written
        if is_exclusive and predecessor_is_stopping(self._node_set, requirements):
            message = f"waits for the tasks of the removed service {requirements.version.name} to stop"
            reason = PendingReason(message, (Reason.WAITING_FOR_VOLUME,))
            return PlacementResult({}, {reason: [task.id for task in tasks]})
        view, together = self._store.view(), PlacementResult({})
        preferred = nodes_with_unclaimed_data(view, requirements.version, self._nodes_with_volume)
        preferred = preferred or set(start_nodes(view, requirements.version))
        if sharers is None and not any(affinity.claims for affinity in affinities.values()):
            if (placement := self._place_near_files(preferred, requirements, tasks)).nodes:
                return placement
            if (placement := self._place_on(preferred, requirements, tasks)).nodes:
                return placement
            return self._spread(requirements, tasks, is_whole_group=bool(affinities))
        near = place_near_data(view, self._node_set, requirements, tasks, affinities)
        others = self._take(requirements, tasks, near)
        if others and sharers is not None:
            placer = GroupPlacer(view, self._node_set, requirements, sharers, self._clock.now(), preferred)
            together = placer.place(others, affinities)
            others = self._take(requirements, others, together)
        elif others:
            together = self._place_on(start_nodes(view, requirements.version), requirements, others)
            others = self._take(requirements, others, together)
        spread = self._spread(requirements, others, is_whole_group=True) if others else PlacementResult({})
        return PlacementResult(
            {**near.nodes, **together.nodes, **spread.nodes}, {**near.waiting, **together.waiting, **spread.waiting}
        )

    def _place_near_files(
        self, allowed: Collection[str], requirements: NodeRequirements, tasks: Sequence[Task]
    ) -> PlacementResult:
        """Place the tasks that fit where their sent directories may have writes; on `allowed` nodes, if it has any."""
        chosen: dict[str, str] = {}
        for task in tasks if requirements.version.sent_directories else ():
            nodes = preferred_nodes(self._store.view(), requirements.version, task)
            placement = self._place_on(nodes.intersection(allowed or nodes), requirements, [task])
            self._take(requirements, [task], placement)
            chosen |= placement.nodes
        return PlacementResult(chosen)

    def _place_on(
        self, node_ids: Collection[str], requirements: NodeRequirements, tasks: Sequence[Task]
    ) -> PlacementResult:
        """Place all the tasks on these nodes or, if they do not all fit, none."""
        nodes = {node_id: self._node_set.nodes[node_id] for node_id in node_ids if node_id in self._node_set.nodes}
        placement = place_tasks(requirements, [task.id for task in tasks], nodes, self._clock.now()) if nodes else None
        return PlacementResult({}) if placement is None or placement.waiting else placement

    def _take(self, requirements: NodeRequirements, tasks: Sequence[Task], placement: PlacementResult) -> list[Task]:
        """Reserve capacity for the tasks that `placement` assigns, and return the tasks that it leaves undecided."""
        for task_id, node_id in placement.nodes.items():
            self._node_set.place(task_id, node_id, requirements.need)
        self._ranking = None
        decided = {*placement.nodes, *chain.from_iterable(placement.waiting.values())}
        return [task for task in tasks if task.id not in decided]

    def _spread(
        self, requirements: NodeRequirements, tasks: Sequence[Task], *, is_whole_group: bool
    ) -> PlacementResult:
        """Choose nodes by the service's placement strategy or, for a global service, use each task's pinned node.

        Args:
            is_whole_group: report only on `tasks`. If False and a task finds no node, all other pending tasks of the
                service version are reported as waiting for the same reason.
        """
        if tasks[0].pinned_to:
            placement = place_pinned(requirements, {task.id: task.pinned_to for task in tasks}, self._node_set.nodes)
        else:
            placement = self._get_placer(requirements).assign([task.id for task in tasks])
            if placement.waiting and not is_whole_group:
                # The tasks of a service version are identical: if one finds no node, neither will the rest.
                (reason,) = placement.waiting
                tasks = self._waiting_tasks(requirements.version.id)
                waiting = [task.id for task in tasks if task.id not in placement.nodes]
                placement = replace(placement, waiting={reason: waiting})
        if tasks[0].pinned_to or placement.waiting:
            self._ranking = None  # the cached ranking would miss the tasks that are placed without it
        if placement.waiting:
            allocations = self._predecessor_allocations(self._stop_first_tasks(requirements, tasks), placement)
            placement = place_on_predecessor_nodes(requirements, placement, allocations)
        return placement

    def _stop_first_tasks(self, requirements: NodeRequirements, tasks: Sequence[Task]) -> Sequence[Task]:
        """Return the tasks whose predecessors would stop before they start."""
        service = self._store.view().get(SERVICES, requirements.version.service_id)
        if service is None or not requirements.is_start_first:
            return tasks
        return [task for task in tasks if has_fallen_back(service, task)]

    def _get_placer(self, requirements: NodeRequirements) -> TaskPlacer:
        """Return a `TaskPlacer` for these requirements. Reuse the cached placer unless it is stale or has expired."""
        ranking, changes, now_s = self._ranking, self._node_set.changes, self._clock.monotonic()
        if (
            ranking is None
            or ranking.demand is not requirements
            or ranking.changes != changes
            or now_s > ranking.until_s
        ):
            placer = TaskPlacer(requirements, self._node_set.nodes, self._clock.now())
            ranking = self._ranking = _CachedNodeRanking(placer, requirements, changes, now_s + RANKING_TTL_S)
        return ranking.placer

    def _predecessor_allocations(self, tasks: Iterable[Task], placement: PlacementResult) -> dict[str, TaskAllocation]:
        """Return, by task id, the node and resources of the predecessor that each unplaced task waits for."""
        found: dict[str, TaskAllocation] = {}
        for task in tasks:
            if task.desired_state is not TaskState.READY or task.id in placement.nodes:
                continue
            for older in self._store.view().find(TASKS, "slot", task.slot_key):
                allocation = self._node_set.allocation(older.id) if older.created_at < task.created_at else None
                if allocation is not None and task.pinned_to in ("", allocation.info.node.id):
                    found[task.id] = allocation
        return found

    def _waiting_tasks(self, version_id: str, limit: int | None = None) -> list[Task]:
        """Return up to `limit` pending tasks of a service version. Either all are pinned to nodes, or none is."""
        view = self._store.view()
        rows = (view.get(TASKS, task_id) for task_id in self._groups.get(version_id, ()))
        return list(islice((task for task in rows if task is not None and is_waiting(task)), limit))

    def _get_requirements(self, version_id: str) -> NodeRequirements | None:
        known = self._requirements.get(version_id)
        if known is None:
            version = self._store.view().get(SERVICE_VERSIONS, version_id)
            if version is None:
                return None
            known = self._requirements[version_id] = self._build_requirements(version)
            if any(item.sign == "==" for item in known.neighbours):
                self._versions_with_affinity.add(version_id)
        is_start_first, failing = self._is_start_first(known.version), self._failing_nodes(known.version)
        if (known.is_start_first, known.failing_nodes) != (is_start_first, failing):  # both change within a version
            known = replace(known, is_start_first=is_start_first, failing_nodes=failing)
            self._requirements[version_id] = known
        return known

    def _build_requirements(self, version: ServiceVersion) -> NodeRequirements:
        needs = required_capabilities_by_network(self._store.view())
        requirements = NodeRequirements.from_version(version, needs, is_start_first=self._is_start_first(version))
        return replace(requirements, failing_nodes=self._failing_nodes(version))

    def _failing_nodes(self, version: ServiceVersion) -> frozenset[str]:
        """Return the nodes on which a service's current version has failed to start, until the version is good."""
        view, node_ids = self._store.view(), self._exit_nodes.get(version.id)
        service = view.get(SERVICES, version.service_id)
        if not node_ids or service is None or service.spec_version != version.number or not gets_second_tries(service):
            return frozenset()
        if (verdict := service.current_verdict) and verdict.is_proven:
            return frozenset()
        tasks = (task for node_id in node_ids for task in view.find(TASKS, "node_id", node_id))
        return frozenset(find_failing_nodes(service, tasks))

    def _is_start_first(self, version: ServiceVersion) -> bool:
        """Return whether a service's new tasks start before its old tasks stop.

        That is the case with the start-first update order, and in a rollout with canaries whatever the order.
        """
        service = self._store.view().get(SERVICES, version.service_id)
        if service is None:
            return False
        return active_policy(service).order is UpdateOrder.START_FIRST or rollout_stage(service).has_canaries

    async def _assign(
        self, version_id: str, requirements: NodeRequirements, placement: PlacementResult, warnings: Mapping[str, str]
    ) -> None:
        group = self._groups[version_id]
        for task_id, node_id in placement.nodes.items():
            self._node_set.place(task_id, node_id, requirements.need)
            group.pop(task_id, None)
        if not group:
            del self._groups[version_id]
        if placement.nodes:  # other tasks may be waiting to run next to this service
            self._due.update(
                dict.fromkeys(
                    item for item in self._versions_with_affinity if self._waits_for(item, requirements.version.name)
                )
            )
        chosen = list(placement.nodes.items())
        # A pending reason includes node counts, which change whenever a node does. If many tasks are waiting, store a
        # new reason only if its causes have changed.
        exact = sum(map(len, placement.waiting.values())) <= MAX_CHANGES
        waiting = [
            (task_id, reason)
            for reason, task_ids in placement.waiting.items()
            for task_id in task_ids
            if self._reason_differs(task_id, reason, exact=exact)
        ]
        changes = [_assign_tasks(requirements.version, dict(batch), warnings) for batch in _chunks(chosen)]
        changes += [_store_pending_reasons(dict(batch)) for batch in _chunks(waiting)]
        skipped: list[str] = []
        for start in range(0, len(changes), MAX_CONCURRENT_WRITES):
            async with asyncio.TaskGroup() as writes:
                tasks = [
                    writes.create_task(self._store.update(c)) for c in changes[start : start + MAX_CONCURRENT_WRITES]
                ]
            skipped += [task_id for task in tasks for task_id in task.result()]
        for task_id in skipped:
            self._node_set.release(task_id)
            task = self._store.view().get(TASKS, task_id)
            if task is not None and is_waiting(task):
                self._add(task)

    def _waits_for(self, version_id: str, service: str) -> bool:
        wanted = self._requirements[version_id].neighbours
        return version_id in self._groups and any(item.sign == "==" and item.holds(service) for item in wanted)

    def _reason_differs(self, task_id: str, reason: PendingReason, *, exact: bool) -> bool:
        task = self._store.view().get(TASKS, task_id)
        if task is None or has_reason(task, reason):
            return False
        return exact or not reason.has_counts or not has_same_causes(task, reason)


def _chunks(items: Sequence[Item]) -> list[Sequence[Item]]:
    """Split items into chunks that fit in one transaction."""
    return [items[start : start + MAX_CHANGES] for start in range(0, len(items), MAX_CHANGES)]


def _may_unblock_tasks(change: RowChange[Node]) -> bool:
    """Return whether a node change may free capacity, or end a pending task's wait for that node's tasks to stop."""
    before, after = change.before, change.after
    if before is None or after is None:
        return True
    if not after.is_ready:
        return (before.state, before.absence, before.reboot) != (after.state, after.absence, after.reboot)
    if (before.maintenance_step, before.is_off_mesh) != (after.maintenance_step, after.is_off_mesh):
        return True
    return (before.state, before.spec, before.description) != (after.state, after.spec, after.description)


def _assign_tasks(
    version: ServiceVersion, nodes: Mapping[str, str], warnings: Mapping[str, str]
) -> Callable[[Transaction], list[str]]:
    """Return a transaction function that assigns the tasks and returns the ids of those it had to skip."""

    def change(tx: Transaction) -> list[str]:
        if (stored := tx.get(SERVICE_VERSIONS, version.id)) is not None and stored.task != version.task:
            # Since the nodes were chosen, the version has gained mounts for its image's VOLUME paths.
            return list(nodes)
        skipped, transfers, deploys = [], holding_transfers(tx), holding_deploys(tx)
        for task_id, node_id in nodes.items():
            task, node = tx.get(TASKS, task_id), tx.get(NODES, node_id)
            if task is None or not is_waiting(task) or node is None:
                skipped.append(task_id)
                continue
            is_taken = node.takes_tasks_now or (takes_restarts(node) and stays_with_files(tx, task))
            # Since the node was chosen, a volume transfer or a deploy may have begun to hold the task back.
            if not is_taken or held_by(tx, transfers, task) or is_held(deploys, task):
                skipped.append(task_id)
                continue
            assigned = msgspec.structs.replace(
                task,
                node_id=node_id,
                state=TaskState.ASSIGNED,
                pending_reason="",
                pending_causes=(),
                volume_warning=warnings.get(task_id, ""),
                hostname=choose_hostname(tx, task, node),
            )
            tx.update(TASKS, assigned)
        return skipped

    return change


def _store_pending_reasons(reasons: Mapping[str, PendingReason]) -> Callable[[Transaction], list[str]]:
    """Return a transaction function that stores the tasks' pending reasons."""

    def change(tx: Transaction) -> list[str]:
        for task_id, reason in reasons.items():
            task = tx.get(TASKS, task_id)
            if task is not None and is_waiting(task) and not has_reason(task, reason):
                tx.update(TASKS, with_pending_reason(task, reason))
        return []

    return change
