"""Selection of the tasks to move so that a service is spread as if it were scheduled now. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Final

from swarmpy.manager.policy.rebalance import RebalancePlan, is_rebalancing
from swarmpy.manager.scheduler.balance import RebalanceNode, build_balance_tree
from swarmpy.manager.scheduler.filters import NodeRequirements, rejection_reason, remaining_capacity
from swarmpy.manager.scheduler.nodes import NodeInfo, NodeSet
from swarmpy.manager.scheduler.placement import rank_node, spread_values
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.groups import volume_group
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import ModeKind, PlacementStrategy, TaskState, enum_name
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.volume_claim import source_label
from swarmpy.model.workload.service import Move, Service
from swarmpy.model.workload.task import Task

MAX_MOVES: Final = 1000
"""Maximum moves per plan; the rest are left to the next plan."""


def plan_rebalance(
    view: StoreView,
    node_set: NodeSet,
    service: Service,
    requirements: NodeRequirements,
    now_s: float,
    is_stable: Callable[[str], bool],
) -> RebalancePlan:
    """Return a rebalance plan for a service.

    Args:
        requirements: the requirements of its current version.
        now_s: wall-clock seconds, as for `place_tasks`.
        is_stable: returns whether the node with a given id may receive tasks.
    """
    kind = service.spec.mode.kind
    if kind is not ModeKind.REPLICATED:
        where = "has its tasks pinned to their nodes" if kind.is_global else "has tasks that run to completion"
        return RebalancePlan(note=f"a {enum_name(kind)} service {where}")
    if followed := mounts_of(service.spec.task).followed:
        kept = f"the {source_label(followed[0].source)}"
        return RebalancePlan(note=f"its tasks stay with their data, because each node has its own copy of {kept}")
    if (group := volume_group(view, requirements.version)) is not None:
        return RebalancePlan(note=f"its tasks stay with the services that share the {group.label}")
    moves = compute_moves(
        requirements, nodes_after_moves(view, node_set), view.find(TASKS, "service_id", service.id), now_s, is_stable
    )
    if moves:
        return RebalancePlan(moves)
    packs = requirements.version.task.placement.strategy is PlacementStrategy.BINPACK
    return RebalancePlan(note=f"its tasks are {'packed as tightly' if packs else 'spread as evenly'} as they can be")


def compute_moves(
    requirements: NodeRequirements,
    nodes: Mapping[str, NodeInfo],
    tasks: Iterable[Task],
    now_s: float,
    is_stable: Callable[[str], bool] = lambda _: True,
) -> tuple[Move, ...]:
    """Return the fewest moves that balance a service's tasks."""
    movable = _movable_tasks(tasks, nodes)
    limit = min(MAX_MOVES, sum(map(len, movable.values())))
    candidates = []
    for node_id, info in nodes.items():
        ranked = rank_node(requirements, info, 0, now_s)
        penalty, *order, _ = ranked.rank
        can_receive = limit and not penalty and is_stable(node_id) and rejection_reason(requirements, info) is None
        current = movable.get(node_id, ())
        left = remaining_capacity(requirements, info, limit) if can_receive else 0
        if left or current or requirements.spread_over:
            candidate = RebalanceNode(node_id, tuple(order), ranked.step, ranked.load[1], len(current), left)
            candidates.append((candidate, spread_values(requirements, info)))
    steps = list(islice(build_balance_tree(candidates).moves(), limit))
    # Move each node's newest tasks, since restarting them loses the least. Sort the tasks by slot, because they are
    # replaced and scheduled in that order.
    moving = sorted(
        (
            task
            for node_id, count in Counter(source for source, _ in steps).items()
            for task in sorted(movable[node_id], key=lambda task: (task.created_at, task.id))[-count:]
        ),
        key=lambda task: task.slot,
    )
    targets = (target for _, target in steps)
    return tuple(Move(task_id=task.id, slot=task.slot, node_id=to) for task, to in zip(moving, targets, strict=True))


def nodes_after_moves(view: StoreView, node_set: NodeSet) -> Mapping[str, NodeInfo]:
    """Return the nodes as they will be once all moves in progress have finished."""
    changed: dict[str, NodeInfo] = {}

    def count(node_id: str, task_id: str, sign: int) -> None:
        allocation = node_set.allocation(task_id)
        if allocation is not None and node_id in node_set.nodes:
            changed.setdefault(node_id, node_set.nodes[node_id].copy()).count(allocation.need, sign)

    for service in filter(is_rebalancing, view.all(SERVICES)):
        for move in service.moves:
            task = view.get(TASKS, move.task_id)
            if task is not None and task.occupies_node:
                count(task.node_id, task.id, -1)
                if not _has_successor(view, task):
                    count(move.node_id, task.id, 1)
    return {**node_set.nodes, **changed} if changed else node_set.nodes


def _has_successor(view: StoreView, task: Task) -> bool:
    """Return whether a newer task in the same slot has a node."""
    current = view.find(TASKS, "slot", task.slot_key)
    return any(other.occupies_node and other.created_at > task.created_at for other in current)


def _movable_tasks(tasks: Iterable[Task], nodes: Mapping[str, NodeInfo]) -> dict[str, list[Task]]:
    """Return the movable tasks by node: those that are running and are the only wanted task in their slot."""
    wanted = [task for task in tasks if task.is_wanted]
    held = Counter(task.slot for task in wanted)
    found: defaultdict[str, list[Task]] = defaultdict(list)
    for task in wanted:
        info = nodes.get(task.node_id)
        if task.state is TaskState.RUNNING and held[task.slot] == 1 and info is not None and _can_move_from(info.node):
            found[task.node_id].append(task)
    return found


def _can_move_from(node: Node) -> bool:
    """Return whether tasks can be moved off a node: it is ready, not outdated, and not already being drained."""
    return node.is_ready and not node.is_drained and not node.description.is_outdated
