"""Placement of tasks next to the services with which they share local volumes. Pure.

Such services form a volume group. A task that cannot run on the group's node waits, since it would get a second, empty
copy elsewhere. The exception is a service that asks for separate copies (`VolumeGroup.allows_copies`): it runs on
another node if the specs themselves rule the group's node out, by a constraint, a limit per node, a host port, or the
group's own reservations. A deploy warns of both cases.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence

from swarmpy.manager.policy.pending_reasons import PendingReason
from swarmpy.manager.scheduler.data_locality import unavailable_reason
from swarmpy.manager.scheduler.filters import (
    STATIC_FILTERS,
    NodeRequirements,
    check_capabilities,
    check_programs,
    check_ready,
    rejection_reason,
)
from swarmpy.manager.scheduler.nodes import NodeInfo, NodeSet, TaskAllocation
from swarmpy.manager.scheduler.placement import PlacementResult, place_on_predecessor_nodes, place_tasks
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import VolumeNodeAffinity
from swarmpy.manager.volumes.groups import VolumeGroup
from swarmpy.model.placement.desired_slots import reports_shutdown
from swarmpy.model.storage.services.shared_volumes import (
    START_NODES_LABEL,
    can_run_on,
    covers,
    listed_in,
    total_reservations,
)
from swarmpy.model.workload.hook import is_hook_job
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


class GroupPlacer:
    """Places a batch of one service's tasks next to the services that share its local volumes (its volume group).

    The node set is not changed.

    Args:
        now_s: wall-clock seconds, as for `place_tasks`.
        preferred: the ids of the nodes to choose from first if the group has no node yet.
    """

    def __init__(
        self,
        view: StoreView,
        node_set: NodeSet,
        requirements: NodeRequirements,
        group: VolumeGroup,
        now_s: float,
        preferred: Collection[str] = (),
    ) -> None:
        self._view, self._node_set, self._requirements = view, node_set, requirements
        self._group, self._now_s, self._preferred = group, now_s, preferred
        self._chosen: dict[str, str] = {}

    def place(self, tasks: Sequence[Task], affinities: Mapping[str, VolumeNodeAffinity]) -> PlacementResult:
        """Place tasks without data of their own next to the services that share their volumes, or make them wait.

        A task that is neither placed nor waiting in the result may run on any node.
        """
        if (node := self._group.awaited_node()) is not None and node.id in self._node_set.nodes:
            return PlacementResult({}, {self._waiting_for_node(self._node_set.nodes[node.id]): [t.id for t in tasks]})
        if self._group.awaits_other_stack():
            message = f"waits for another stack's service, which writes to {self._group.label}, to get a node"
            return PlacementResult({}, {PendingReason(message, (Reason.WAITING_FOR_VOLUME,)): [t.id for t in tasks]})
        waiting: dict[PendingReason, list[str]] = {}
        if self._group.missing_data:
            if followers := [task.id for task in tasks if not self._group.leads(affinities[task.id])]:
                waiting[self._waiting_for_leader()] = followers
            tasks = [task for task in tasks if self._group.leads(affinities[task.id])]
        for node_ids in self._candidates() if tasks else ():
            self._assign(tasks, node_ids)
            if not (tasks := [task for task in tasks if task.id not in self._chosen]):
                break
            if blocked := self._blocked_node(node_ids, tasks):
                waiting[self._waiting_for_node(blocked)] = [task.id for task in tasks]
                break
        return PlacementResult(self._chosen, waiting)

    def obstacles(self) -> dict[str, str]:
        """Return, by node id, why sharing a volume with other services rules out that node for a new replica."""
        if self._group.missing_data:
            return dict.fromkeys(self._node_set.nodes, self._waiting_for_leader().message)
        for node_ids in self._candidates():
            infos = [self._node_set.nodes[node_id] for node_id in sorted(node_ids)]
            has_capacity = any(rejection_reason(self._requirements, info) is None for info in infos)
            if has_capacity or self._blocked_node(node_ids, ()):
                text = f"the {self._group.sharers} that share {self._group.label} belong on node {infos[0].node.name}"
                return dict.fromkeys(self._node_set.nodes.keys() - node_ids, text)
        return {}

    def _candidates(self) -> Iterator[set[str]]:
        """Yield the sets of nodes to try: first the nodes of the services that share the volumes, then a new node."""
        tried: set[str] = set()
        for home in self._group.homes():
            if node_ids := {node_id for node_id in home - tried if node_id in self._node_set.nodes}:
                tried |= node_ids
                yield node_ids
        if node_id := self._new_home(tried):
            yield {node_id}

    def _new_home(self, tried: Collection[str]) -> str:
        """Return the node that suits most of the group's services, even those without tasks; empty if none does."""
        specs = [service.spec for service in self._group.services.values()]
        reserved = total_reservations(specs)
        advised = listed_in(self._group.service.spec, START_NODES_LABEL)
        by_merit: dict[tuple[int, bool, bool, bool], dict[str, NodeInfo]] = {}
        for node_id, info in self._node_set.nodes.items():
            if node_id not in tried and rejection_reason(self._requirements, info) is None:
                suited = sum(can_run_on(spec, info.node) for spec in specs)
                has_capacity = covers(info.nano_cpus, info.memory_bytes, reserved)
                merit = (suited, node_id in self._preferred, node_id in advised, has_capacity)
                by_merit.setdefault(merit, {})[node_id] = info
        if not by_merit:
            return ""
        return place_tasks(self._requirements, ["first"], by_merit[max(by_merit)], self._now_s).nodes.get("first", "")

    def _assign(self, tasks: Sequence[Task], node_ids: Collection[str]) -> None:
        """Spread tasks over these nodes. A task may use the capacity of the task that it replaces."""
        nodes = {node_id: self._node_set.nodes[node_id] for node_id in node_ids}
        placement = place_tasks(self._requirements, [task.id for task in tasks], nodes, self._now_s)
        predecessors: dict[str, TaskAllocation] = {}
        for task in (task for task in tasks if task.id not in placement.nodes):
            for other in self._view.find(TASKS, "slot", task.slot_key):
                allocation = self._node_set.allocation(other.id)
                if allocation is not None and allocation.info.node.id in nodes:
                    predecessors[task.id] = allocation
        self._chosen.update(place_on_predecessor_nodes(self._requirements, placement, predecessors).nodes)

    def _blocked_node(self, node_ids: Collection[str], tasks: Sequence[Task]) -> NodeInfo | None:
        """Return a node that is worth waiting for, or None.

        Such a node has the only copy that the tasks may use, or would accept one of them if it were available and ran
        only the services that share the tasks' volumes.
        """
        allows_copies = self._group.allows_copies
        if not allows_copies and (written := self._group.written_nodes.intersection(node_ids)):
            return self._node_set.nodes[min(written)]
        alone = {node_id: _emptied(self._node_set.nodes[node_id]) for node_id in sorted(node_ids)}
        counted = {task.slot_key for task in tasks}
        for task in self._group.placed_tasks:
            allocation = self._node_set.allocation(task.id)
            if allocation is not None and task.node_id in alone and task.slot_key not in counted:
                counted.add(task.slot_key)  # during an update, a slot has two tasks
                alone[task.node_id].count(allocation.need, 1)
        for node_id, count in Counter(self._chosen.values()).items():
            for _ in range(count if node_id in alone else 0):
                alone[node_id].count(self._requirements.need, 1)
        # A before-update command (hook) always waits for capacity on the group's node. On another node, it would run
        # its migration on an empty volume and report success.
        must_wait = not allows_copies or is_hook_job(self._requirements.version.name)
        filters = STATIC_FILTERS if must_wait else self._requirements.filters
        for node_id, info in alone.items():
            passing = (check_ready, check_programs, *([check_capabilities] if reports_shutdown(info.node) else []))
            if not any(test(self._requirements, info) for test in filters if test not in passing):
                return self._node_set.nodes[node_id]
        return None

    def _waiting_for_node(self, info: NodeInfo) -> PendingReason:
        planned = info.copy()
        for node_id in self._chosen.values():
            if node_id == info.node.id:
                planned.count(self._requirements.need, 1)
        obstacle = rejection_reason(self._requirements, planned) or PendingReason("the node is shutting down", ())
        detail = "its swarmpyd is restarting" if info.node.is_restarting else unavailable_reason(info) or obstacle
        message = f"waits for node {info.node.name}, where it shares {self._group.label}: {detail}"
        return PendingReason(message, (Reason.WAITING_FOR_VOLUME, *obstacle.causes))

    def _waiting_for_leader(self) -> PendingReason:
        claim = self._group.missing_data[0]
        message = f"waits for node {claim.node_name}, or for a service that writes to {claim.label} to start on another"
        return PendingReason(message, (Reason.WAITING_FOR_VOLUME,))


def _emptied(info: NodeInfo) -> NodeInfo:
    resources = info.node.description.resources
    return NodeInfo(info.node, resources.nano_cpus, resources.memory_bytes, generic=Counter(resources.generic))
