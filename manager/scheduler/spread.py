"""Hierarchical spread: picks the least loaded group at each label level, then its least loaded node. Pure."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol, TypeAlias

Rank: TypeAlias = tuple[int, int, int, int, str]
"""Sort key; the lowest gets the next task.

For spread: failure penalty, tasks of the template, tasks of the service, all tasks, and a unique name. For binpack:
failure penalty, free CPU, free memory, negated task count, and the node id.
"""

Load: TypeAlias = tuple[int, int, int]
"""Task counts: of the template, of the service, and in total."""


class PlacementTarget(Protocol):
    """A node or group of nodes that accepts tasks until it is full."""

    @property
    def rank(self) -> Rank: ...
    @property
    def load(self) -> Load: ...
    @property
    def is_full(self) -> bool: ...
    def add_task(self) -> str:
        """Accept a task and return the id of the node that gets it."""
        ...


@dataclass(slots=True)
class RankedNode:
    """One node, with capacity for `left` more tasks. Each task changes its rank by `step`."""

    rank: Rank
    left: int
    load: Load
    step: tuple[int, int, int] = (1, 1, 1)

    @property
    def is_full(self) -> bool:
        return self.left == 0

    def add_task(self) -> str:
        penalty, first, second, third, node_id = self.rank
        self.rank = (penalty, first + self.step[0], second + self.step[1], third + self.step[2], node_id)
        self.left -= 1
        return node_id


class SpreadNodeGroup:
    """Nodes or subgroups that receive tasks in rank order.

    A full node or subgroup receives no more tasks, but its tasks still count toward this group's load.
    """

    def __init__(self, name: str, choices: Iterable[PlacementTarget]) -> None:
        self._name = name
        ranked = [(choice.rank, choice) for choice in choices]
        self._sums = [sum(counts) for counts in zip(*(choice.load for _, choice in ranked), strict=True)] or [0, 0, 0]
        self._heap = [(rank, choice) for rank, choice in ranked if not choice.is_full]
        heapq.heapify(self._heap)

    @property
    def rank(self) -> Rank:
        of_template, of_service, tasks = self._sums
        return (self._heap[0][0][0] if self._heap else 0, of_template, of_service, tasks, self._name)

    @property
    def load(self) -> Load:
        of_template, of_service, tasks = self._sums
        return (of_template, of_service, tasks)

    @property
    def is_full(self) -> bool:
        return not self._heap

    def add_task(self) -> str:
        choice = self._heap[0][1]
        node_id = choice.add_task()
        if choice.is_full:
            heapq.heappop(self._heap)
        else:
            heapq.heapreplace(self._heap, (choice.rank, choice))
        of_template, of_service, tasks = self._sums
        self._sums = [of_template + 1, of_service + 1, tasks + 1]
        return node_id


def build_spread_tree(nodes: Sequence[tuple[RankedNode, Sequence[str]]], name: str = "") -> SpreadNodeGroup:
    """Group nodes by the value of the first label, then within each group by the next label, and so on.

    Args:
        nodes: each node with its label values; all have the same number of values.
    """
    if not nodes or not nodes[0][1]:
        return SpreadNodeGroup(name, (node for node, _ in nodes))
    groups: dict[str, list[tuple[RankedNode, Sequence[str]]]] = {}
    for node, (value, *rest) in nodes:
        groups.setdefault(value, []).append((node, rest))
    return SpreadNodeGroup(name, (build_spread_tree(members, value) for value, members in groups.items()))
