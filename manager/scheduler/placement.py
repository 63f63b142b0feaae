"""Placement of a group of identical tasks, in O((nodes + tasks) log nodes). Pure."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from swarmpy.manager.policy import pending_reasons
from swarmpy.manager.policy.pending_reasons import PendingReason
from swarmpy.manager.scheduler.filters import NodeRequirements, rejection_reason, remaining_capacity
from swarmpy.manager.scheduler.nodes import NodeInfo, TaskAllocation
from swarmpy.manager.scheduler.spread import RankedNode, build_spread_tree
from swarmpy.model.cluster.constraints import get_node_value
from swarmpy.model.spec.service_spec import NO_RESOURCES
from swarmpy.model.states import PlacementStrategy
from swarmpy.reasons import Reason


@dataclass(frozen=True)
class PlacementResult:
    """A scheduling result: the node of each placed task, and the ids of unplaced tasks grouped by reason."""

    nodes: Mapping[str, str]
    waiting: Mapping[PendingReason, Sequence[str]] = field(default_factory=dict)


def place_tasks(
    requirements: NodeRequirements, task_ids: Sequence[str], nodes: Mapping[str, NodeInfo], now_s: float
) -> PlacementResult:
    """Choose nodes for tasks of one service version with a new `TaskPlacer`; `nodes` is not changed."""
    return TaskPlacer(requirements, nodes, now_s).assign(task_ids)


class TaskPlacer:
    """Distributes tasks of one service version over the eligible nodes.

    A task goes to the node with the fewest tasks of its template, since an update is about to remove the tasks of other
    templates. Ties go to the fewest tasks of the service, then the fewest tasks overall, then the lowest id. Nodes
    where this version is rejected, keeps failing or has failed to start come last. With placement preferences, the same
    order first selects a group of nodes that share a label value. With binpack, a task goes to the node with the least
    free CPU and memory, then the most tasks.

    Ranking all nodes takes longer than placing a thousand tasks, so an instance is reused. It stays valid as long as
    the nodes change only through the tasks that it placed.
    """

    def __init__(self, requirements: NodeRequirements, nodes: Mapping[str, NodeInfo], now_s: float) -> None:
        """
        Args:
            now_s: wall-clock seconds, used to age out failures.
        """
        self._requirements = requirements
        self._rejections: Counter[PendingReason] = Counter()
        ranked: list[tuple[RankedNode, tuple[str, ...]]] = []
        avoided = _avoided_nodes(requirements, nodes)
        for info in nodes.values():
            reason = rejection_reason(requirements, info)
            if reason is not None:
                self._rejections[reason] += 1
                if not requirements.spread_over:
                    continue
            left = remaining_capacity(requirements, info, sys.maxsize) if reason is None else 0
            candidate = rank_node(requirements, info, left, now_s, is_avoided=info.node.id in avoided)
            ranked.append((candidate, spread_values(requirements, info)))
        self._open = [candidate for candidate, _ in ranked if not candidate.is_full]
        self._group = build_spread_tree(ranked)

    def assign(self, task_ids: Sequence[str]) -> PlacementResult:
        """Return a node for each task, or the reason why there is none."""
        group = self._group
        chosen = {task_id: group.add_task() for task_id in task_ids if not group.is_full}
        if len(chosen) == len(task_ids):
            return PlacementResult(chosen)
        rejections = self._rejections.copy()
        if filled := sum(candidate.is_full for candidate in self._open):
            rejections[_full_reason(self._requirements)] += filled
        return PlacementResult(chosen, {format_pending_reason(rejections): [t for t in task_ids if t not in chosen]})


def _avoided_nodes(requirements: NodeRequirements, nodes: Mapping[str, NodeInfo]) -> frozenset[str]:
    """Return the nodes on which the version has failed to start, unless they are most of the suitable nodes.

    The cause is then probably elsewhere, such as a database that is starting, and all replicas would end up together.
    """
    if not requirements.failing_nodes:
        return frozenset()
    suitable = {node_id for node_id, info in nodes.items() if rejection_reason(requirements, info) is None}
    failing = requirements.failing_nodes & suitable
    return failing if 2 * len(failing) <= len(suitable) else frozenset()


def rank_node(
    requirements: NodeRequirements, info: NodeInfo, left: int, now_s: float, *, is_avoided: bool = False
) -> RankedNode:
    """Return the ranking entry of a node that has capacity for `left` more tasks."""
    footprint, node_id = requirements.need, info.node.id
    load = (info.of_template[footprint.template], info.of_service[footprint.service_id], info.tasks)
    penalty = info.failure_penalty(requirements.version.id, now_s) + is_avoided
    if requirements.version.task.placement.strategy is PlacementStrategy.BINPACK:
        reserved = footprint.reservations
        step = (-reserved.nano_cpus, -reserved.memory_bytes, -1)
        return RankedNode((penalty, info.nano_cpus, info.memory_bytes, -info.tasks, node_id), left, load, step)
    return RankedNode((penalty, *load, node_id), left, load)


def spread_values(requirements: NodeRequirements, info: NodeInfo) -> tuple[str, ...]:
    """Return a node's values for the labels that tasks are spread over."""
    if not requirements.spread_over:
        return ()
    return tuple([get_node_value(key, info.node) or "" for key in requirements.spread_over])


def place_pinned(
    requirements: NodeRequirements, pinned: Mapping[str, str], nodes: Mapping[str, NodeInfo]
) -> PlacementResult:
    """Assign each task to the node that it is pinned to, if that node accepts it.

    Args:
        pinned: node ids by task id, with at most one task per node.
    """
    chosen: dict[str, str] = {}
    waiting: dict[PendingReason, list[str]] = {}
    for task_id, node_id in pinned.items():
        info = nodes.get(node_id)
        reason = (
            PendingReason("it was removed", (Reason.NO_NODE,)) if info is None else rejection_reason(requirements, info)
        )
        if reason is None:
            chosen[task_id] = node_id
        else:
            name = node_id if info is None else info.node.name
            reason = PendingReason(f"node {name} cannot run it ({reason})", reason.causes)
            waiting.setdefault(reason, []).append(task_id)
    return PlacementResult(chosen, waiting)


def place_on_predecessor_nodes(
    requirements: NodeRequirements, placement: PlacementResult, predecessors: Mapping[str, TaskAllocation]
) -> PlacementResult:
    """Put each unplaced task on the node of the task that it replaces, if it will fit once that predecessor stops.

    Args:
        predecessors: by task id, the node and resources of the task's predecessor. The tasks are placed one at a time,
            so that no capacity is used twice.
    """
    nodes = {allocation.info.node.id: allocation.info.copy() for allocation in predecessors.values()}
    for node_id in placement.nodes.values():  # count the tasks just placed, which `nodes` does not include yet
        if node_id in nodes:
            nodes[node_id].count(requirements.need, 1)
    successors: dict[str, str] = {}
    for task_id, allocation in predecessors.items():
        info = nodes[allocation.info.node.id]
        info.count(allocation.need, -1)
        if rejection_reason(requirements, info) is None:
            successors[task_id] = info.node.id
        info.count(requirements.need if task_id in successors else allocation.need, 1)
    waiting = {
        reason: [t for t in task_group if t not in successors] for reason, task_group in placement.waiting.items()
    }
    return PlacementResult(
        {**placement.nodes, **successors}, {reason: task_group for reason, task_group in waiting.items() if task_group}
    )


def format_pending_reason(rejections: Mapping[PendingReason, int]) -> PendingReason:
    """Return why no node is left: `no suitable node (insufficient resources on 3 nodes; ...)`."""
    if not rejections:
        return PendingReason("no suitable node (there is no node)", (Reason.NO_NODE,))
    counts = sorted(rejections.items(), key=lambda item: (-item[1], item[0]))
    parts = [f"{reason} on {count} {'node' if count == 1 else 'nodes'}" for reason, count in counts]
    causes = tuple(sorted({cause for reason in rejections for cause in reason.causes}))
    return PendingReason(f"no suitable node ({'; '.join(parts)})", causes, has_counts=True)


def _full_reason(requirements: NodeRequirements) -> PendingReason:
    """Return the pending reason for a node that this placement has just filled."""
    if requirements.need.host_ports:
        return pending_reasons.HOST_PORT
    if any(rule.sign == "!=" and rule.holds(requirements.version.name) for rule in requirements.neighbours):
        return pending_reasons.anti_affinity(requirements.version.name)
    if requirements.version.task.placement.max_replicas and requirements.need.reservations == NO_RESOURCES:
        return pending_reasons.MAX_REPLICAS
    return pending_reasons.RESOURCES
