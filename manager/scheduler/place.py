"""Placing a group of equal tasks: O((nodes + tasks) log nodes). Pure."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from swarmpy.manager import pending_reasons
from swarmpy.manager.scheduler.filters import Demand, room, why_not
from swarmpy.manager.scheduler.nodes import NodeInfo, Seat
from swarmpy.manager.scheduler.spread import Place, grouped
from swarmpy.model.constraints import value_of
from swarmpy.model.spec import NO_RESOURCES
from swarmpy.model.states import PlacementStrategy


@dataclass(frozen=True)
class Placement:
    """Where tasks go, by task id; those that wait, by the reason."""

    nodes: Mapping[str, str]
    waiting: Mapping[str, Sequence[str]] = field(default_factory=dict)


def place(demand: Demand, task_ids: Sequence[str], nodes: Mapping[str, NodeInfo], now_s: float) -> Placement:
    """Give tasks of one service version their nodes, as `Dealer` does; `nodes` is not changed."""
    return Dealer(demand, nodes, now_s).deal(task_ids)


class Dealer:
    """Spreads tasks of one service version over the nodes that may take them.

    A task goes to the node with the fewest tasks of its template, as an update is about to take the others away; then
    to that with the fewest tasks of the service, the fewest tasks at all, the lowest id. Nodes where this version
    cannot be prepared, or keeps failing, come last. With preferences this holds between groups of nodes first, which
    share a label's value. Where nodes are to be filled up, it goes to that with the least processors and memory left,
    and most tasks.

    To look at all nodes takes longer than to place a thousand tasks, so one look is for many: it holds as long as
    nothing changes on the nodes but by the tasks that were dealt.
    """

    def __init__(self, demand: Demand, nodes: Mapping[str, NodeInfo], now_s: float) -> None:
        """
        Args:
            now_s: wall seconds, for the failures' age.
        """
        self._demand = demand
        self._refused: Counter[str] = Counter()
        places: list[tuple[Place, tuple[str, ...]]] = []
        for info in nodes.values():
            reason = why_not(demand, info)
            if reason is not None:
                self._refused[reason] += 1
                if not demand.spread_over:
                    continue
            left = room(demand, info, sys.maxsize) if reason is None else 0
            places.append((standing(demand, info, left, now_s), shares_of(demand, info)))
        self._open = [place for place, _ in places if not place.is_full]
        self._group = grouped(places)

    def deal(self, task_ids: Sequence[str]) -> Placement:
        """Return where tasks go, and why those wait that find no node."""
        group = self._group
        chosen = {task_id: group.take() for task_id in task_ids if not group.is_full}
        if len(chosen) == len(task_ids):
            return Placement(chosen)
        refused = self._refused.copy()
        if filled := sum(place.is_full for place in self._open):
            refused[_full(self._demand)] += filled
        return Placement(chosen, {explain(refused): [t for t in task_ids if t not in chosen]})


def standing(demand: Demand, info: NodeInfo, left: int, now_s: float) -> Place:
    """Return where a node that has room for `left` tasks stands in the order in which they are given nodes."""
    need, node_id = demand.need, info.node.id
    load = (info.of_template[need.template], info.of_service[need.service_id], info.tasks)
    setbacks = info.setbacks(demand.version.id, now_s)
    if demand.version.task.placement.strategy is PlacementStrategy.BINPACK:
        reserved = need.reservations
        step = (-reserved.nano_cpus, -reserved.memory_bytes, -1)
        return Place((setbacks, info.nano_cpus, info.memory_bytes, -info.tasks, node_id), left, load, step)
    return Place((setbacks, *load, node_id), left, load)


def shares_of(demand: Demand, info: NodeInfo) -> tuple[str, ...]:
    """Return a node's values of the labels that share the tasks among them."""
    if not demand.spread_over:
        return ()
    return tuple([value_of(key, info.node) or "" for key in demand.spread_over])


def place_pinned(demand: Demand, pinned: Mapping[str, str], nodes: Mapping[str, NodeInfo]) -> Placement:
    """Let tasks go to the one node that each is for, where that takes it.

    Args:
        pinned: the nodes' ids by those of the tasks, at most one task a node.
    """
    chosen: dict[str, str] = {}
    waiting: dict[str, list[str]] = {}
    for task_id, node_id in pinned.items():
        info = nodes.get(node_id)
        reason = "it was removed" if info is None else why_not(demand, info)
        if reason is None:
            chosen[task_id] = node_id
        else:
            name = node_id if info is None else info.node.name
            waiting.setdefault(f"node {name} does not take it ({reason})", []).append(task_id)
    return Placement(chosen, waiting)


def succeed(demand: Demand, placement: Placement, older: Mapping[str, Seat]) -> Placement:
    """Let tasks that found no room go where there will be some when the tasks before them in their places have gone.

    Args:
        older: where the one before each is; these are told one after the other, so that no room is given twice.
    """
    nodes = {seat.info.node.id: seat.info.copy() for seat in older.values()}
    for node_id in placement.nodes.values():  # chosen a moment ago, and counted nowhere yet
        if node_id in nodes:
            nodes[node_id].count(demand.need, 1)
    heirs: dict[str, str] = {}
    for task_id, seat in older.items():
        info = nodes[seat.info.node.id]
        info.count(seat.need, -1)
        if why_not(demand, info) is None:
            heirs[task_id] = info.node.id
        info.count(demand.need if task_id in heirs else seat.need, 1)
    waiting = {reason: [t for t in some if t not in heirs] for reason, some in placement.waiting.items()}
    return Placement({**placement.nodes, **heirs}, {reason: some for reason, some in waiting.items() if some})


def explain(refused: Mapping[str, int]) -> str:
    """Return why no node is left: `no suitable node (insufficient resources on 3 nodes; ...)`."""
    if not refused:
        return "no suitable node (there is no node)"
    counts = sorted(refused.items(), key=lambda item: (-item[1], item[0]))
    parts = [f"{reason} on {count} {'node' if count == 1 else 'nodes'}" for reason, count in counts]
    return f"no suitable node ({'; '.join(parts)})"


def _full(demand: Demand) -> str:
    """Return why a node that has just taken its last task takes no more."""
    if demand.need.host_ports:
        return pending_reasons.HOST_PORT
    if any(one.sign == "!=" and one.holds(demand.version.name) for one in demand.neighbours):
        return f"{pending_reasons.NEIGHBOUR} {demand.version.name}"
    if demand.version.task.placement.max_replicas and demand.need.reservations == NO_RESOURCES:
        return pending_reasons.MAX_REPLICAS
    return pending_reasons.RESOURCES
