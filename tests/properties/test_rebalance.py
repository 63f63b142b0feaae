"""Properties of rebalancing: it terminates, each pass improves the spread, and no node is overcommitted."""

from __future__ import annotations

from collections import Counter

from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.manager.scheduler.filters import NodeRequirements, rejection_reason
from swarmpy.manager.scheduler.moves import compute_moves
from swarmpy.manager.scheduler.nodes import NodeSet, task_footprint
from swarmpy.model.states import Availability, PlacementStrategy, TaskState
from swarmpy.model.workload.service import Move, ServiceVersion
from swarmpy.model.workload.task import Task
from tests.unit.manager.scheduler.test_placement import make_node, make_version


class Swarm:
    """Nodes with tasks of one service, and of others, that move at once."""

    def __init__(self, version: ServiceVersion) -> None:
        self.demand = NodeRequirements.from_version(version)
        self.fleet = NodeSet()
        self.tasks: dict[int, Task] = {}
        self.made = 0

    def run(self, slot: int, node_id: str) -> None:
        before = self.tasks.get(slot)
        self.made += 1
        task = Task(
            id=f"t{self.made}",
            service_id="web",
            spec_version=1,
            slot=slot,
            node_id=node_id,
            state=TaskState.RUNNING,
            created_at=float(self.made),
        )
        self.tasks[slot] = task
        self.fleet.place(task.id, node_id, self.demand.need)
        if before is not None:
            self.fleet.release(before.id)

    def plan(self) -> tuple[Move, ...]:
        return compute_moves(self.demand, self.fleet.nodes, self.tasks.values(), 0.0)

    def move(self, moves: tuple[Move, ...]) -> None:
        """Start each successor beside the task that it replaces."""
        for move in moves:
            assert self.tasks[move.slot].id == move.task_id
            assert rejection_reason(self.demand, self.fleet.nodes[move.node_id]) is None
            self.run(move.slot, move.node_id)

    def loads(self) -> Counter[str]:
        return Counter(task.node_id for task in self.tasks.values())

    def unevenness(self) -> tuple[int, ...]:
        """Return what has to become less: first of the groups, then of the nodes, then of all that runs there."""
        nodes = self.fleet.nodes
        groups: Counter[str] = Counter()
        for node_id, count in self.loads().items():
            groups[nodes[node_id].node.spec.labels.get("zone", "")] += count
        by_group = sum(count**2 for count in groups.values()) if self.demand.spread_over else 0
        return by_group, sum(n**2 for n in self.loads().values()), sum(info.tasks**2 for info in nodes.values())


@st.composite
def swarms(draw: st.DrawFn, strategy: PlacementStrategy = PlacementStrategy.SPREAD) -> Swarm:
    zones = draw(st.booleans())
    version = make_version(
        cpus=draw(st.sampled_from([0, 1])), cap=draw(st.sampled_from([0, 0, 3])), spread=("zone",) if zones else ()
    )
    if strategy is PlacementStrategy.BINPACK:
        version = make_version(cpus=1, strategy=strategy)
    swarm = Swarm(version)
    other = task_footprint(make_version("other"))
    slot = 0
    for index in range(draw(st.integers(1, 6))):
        node_id = f"n{index}"
        labels = {"zone": draw(st.sampled_from("xyz"))}
        availability = draw(st.sampled_from([Availability.ACTIVE, Availability.ACTIVE, Availability.PAUSE]))
        cpus = draw(st.integers(1, 8))
        swarm.fleet.set_node(make_node(node_id, cpus=cpus, labels=labels, availability=availability))
        for number in range(draw(st.integers(0, 5))):
            swarm.fleet.place(f"other{index}.{number}", node_id, other)
        for _ in range(draw(st.integers(0, min(cpus, 6)))):
            slot += 1
            swarm.run(slot, node_id)
    return swarm


@settings(deadline=None)
@given(swarms())
def test_each_pass_improves_the_spread_until_done(swarm: Swarm) -> None:
    for _ in range(10):
        before, loads = swarm.unevenness(), swarm.loads()
        moves = swarm.plan()
        if not moves:
            return
        swarm.move(moves)
        assert swarm.unevenness() < before
        left = {node_id for node_id in loads if swarm.loads()[node_id] < loads[node_id]}
        assert left.isdisjoint(move.node_id for move in moves), "a node both gives and takes"
    raise AssertionError("it does not come to an end")


@given(st.lists(st.integers(0, 9), min_size=1, max_size=7))
def test_moves_are_minimal_when_all_nodes_are_eligible(loads: list[int]) -> None:
    swarm = Swarm(make_version())
    slots = iter(range(1, 100))
    for index, load in enumerate(loads):
        swarm.fleet.set_node(make_node(f"n{index}"))
        for _ in range(load):
            swarm.run(next(slots), f"n{index}")
    moves = swarm.plan()
    swarm.move(moves)
    after = [swarm.loads()[f"n{index}"] for index in range(len(loads))]
    assert max(after) - min(after) <= 1
    least, more = divmod(sum(loads), len(loads))
    fair = sorted((least + (index < more) for index in range(len(loads))), reverse=True)
    needed = sum(max(0, load - share) for load, share in zip(sorted(loads, reverse=True), fair, strict=True))
    assert len(moves) == needed
    assert swarm.plan() == ()


@settings(deadline=None)
@given(swarms(PlacementStrategy.BINPACK))
def test_binpack_rebalancing_concentrates_load(swarm: Swarm) -> None:
    for _ in range(20):
        before = sum(info.nano_cpus**2 for info in swarm.fleet.nodes.values())
        moves = swarm.plan()
        if not moves:
            return
        swarm.move(moves)
        assert sum(info.nano_cpus**2 for info in swarm.fleet.nodes.values()) >= before
    raise AssertionError("it does not come to an end")
