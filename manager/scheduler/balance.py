"""The rebalancing algorithm: moves tasks between nodes one at a time, each move improving the spread. Pure.

A move is made if the target node, even with the extra task, would rank ahead of the source node in the scheduler's
order. Each move thus lowers the sum of squares of the compared values (or raises it, with binpack), so the algorithm
terminates. Groups of nodes that share a label value are compared by the service's task count alone.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol, TypeAlias

SortKey: TypeAlias = tuple[int, ...]
"""Sort key of a node or group; the lowest gets the next task."""


class RebalanceParticipant(Protocol):
    """A node or a group of nodes in a rebalance. It can give up `spare` tasks and accept `capacity` more."""

    @property
    def name(self) -> str: ...
    @property
    def order(self) -> SortKey: ...
    @property
    def load(self) -> int: ...
    @property
    def spare(self) -> int: ...
    @property
    def capacity(self) -> int: ...
    def order_with_one_more(self) -> SortKey: ...
    def remove_task(self) -> str:
        """Remove a task and return the id of the node that it leaves."""
        ...

    def add_task(self) -> str:
        """Add a task and return the id of the node that receives it."""
        ...


@dataclass(slots=True, eq=False)
class RebalanceNode:
    """A node in a rebalance.

    `order` is its sort key, which each added task changes by `step`. `load` is its number of the service's tasks.
    """

    name: str
    order: SortKey
    step: SortKey
    load: int
    spare: int
    capacity: int

    def order_with_one_more(self) -> SortKey:
        return tuple(now + more for now, more in zip(self.order, self.step, strict=True))

    def remove_task(self) -> str:
        self.order = tuple(now - more for now, more in zip(self.order, self.step, strict=True))
        self.load -= 1
        self.spare -= 1
        return self.name

    def add_task(self) -> str:
        self.order = self.order_with_one_more()
        self.load += 1
        self.capacity -= 1
        return self.name


class RebalanceNodeGroup:
    """A group of nodes, or of subgroups, across which tasks are balanced."""

    def __init__(self, name: str, members: Sequence[RebalanceParticipant]) -> None:
        self.name = name
        self.load = sum(member.load for member in members)
        self.spare = sum(member.spare for member in members)
        self.capacity = sum(member.capacity for member in members)
        self._members = members
        self._targets = _RebalancePriorityQueue(members, is_source=False)
        self._sources = _RebalancePriorityQueue(members, is_source=True)

    @property
    def order(self) -> SortKey:
        return (self.load,)

    def order_with_one_more(self) -> SortKey:
        return (self.load + 1,)

    def remove_task(self) -> str:
        source = self._sources.first()
        assert source is not None, "it has tasks to spare"
        node_id = source.remove_task()
        self._requeue(source)
        self.load -= 1
        self.spare -= 1
        return node_id

    def add_task(self) -> str:
        target = self._targets.first()
        assert target is not None, "it has capacity"
        node_id = target.add_task()
        self._requeue(target)
        self.load += 1
        self.capacity -= 1
        return node_id

    def moves(self) -> Iterator[tuple[str, str]]:
        """Make every beneficial move, yielding its source and target node.

        Balances between groups first, then within them.
        """
        while (source := self._sources.first()) is not None and (target := self._targets.first()) is not None:
            if source is target or not target.order_with_one_more() < source.order:
                break
            yield source.remove_task(), target.add_task()
            self._requeue(source)
            self._requeue(target)
        for member in self._members:
            if isinstance(member, RebalanceNodeGroup):
                yield from member.moves()

    def _requeue(self, member: RebalanceParticipant) -> None:
        self._targets.put(member)
        self._sources.put(member)


class _RebalancePriorityQueue:
    """Priority queue of the nodes or groups that should next receive, or give up, a task. Skips stale heap entries."""

    def __init__(self, members: Iterable[RebalanceParticipant], *, is_source: bool) -> None:
        self._sign = -1 if is_source else 1
        self._members = sorted(members, key=lambda member: member.name)
        self._numbers = {member.name: number for number, member in enumerate(self._members)}
        self._heap = [self._entry(member) for member in self._members]
        heapq.heapify(self._heap)

    def put(self, member: RebalanceParticipant) -> None:
        heapq.heappush(self._heap, self._entry(member))

    def first(self) -> RebalanceParticipant | None:
        while self._heap:
            entry = self._heap[0]
            member = self._members[self._sign * entry[1]]
            if (member.capacity if self._sign > 0 else member.spare) and entry == self._entry(member):
                return member
            heapq.heappop(self._heap)
        return None

    def _entry(self, member: RebalanceParticipant) -> tuple[SortKey, int]:
        return tuple(self._sign * part for part in member.order), self._sign * self._numbers[member.name]


def build_balance_tree(nodes: Sequence[tuple[RebalanceNode, Sequence[str]]], name: str = "") -> RebalanceNodeGroup:
    """Group nodes by the value of the first label, then within each group by the next label, and so on.

    Args:
        nodes: each node with its label values; all have the same number of values.
    """
    if not nodes or not nodes[0][1]:
        return RebalanceNodeGroup(name, [node for node, _ in nodes])
    groups: dict[str, list[tuple[RebalanceNode, Sequence[str]]]] = {}
    for node, (value, *rest) in nodes:
        groups.setdefault(value, []).append((node, rest))
    return RebalanceNodeGroup(name, [build_balance_tree(members, value) for value, members in groups.items()])
