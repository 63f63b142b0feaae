"""Scenario and property tests of task placement."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.manager.scheduler.filters import NodeRequirements
from swarmpy.manager.scheduler.nodes import FAILURE_THRESHOLD, NodeInfo, NodeSet, task_footprint
from swarmpy.manager.scheduler.placement import PlacementResult as Placed
from swarmpy.manager.scheduler.placement import place_pinned, place_tasks
from swarmpy.model.cluster.node import Capability, Node, NodeDescription, NodeSpec, Platform
from swarmpy.model.spec.service_spec import ContainerSpec, Placement, Resources, TaskSpec
from swarmpy.model.states import Availability, NodeState, PlacementStrategy, Runtime, TaskState
from swarmpy.model.workload.service import ServiceVersion, version_id
from swarmpy.model.workload.task import Task
from tests.support.scenario import check_scenario

STORIES = Path(__file__).parents[3] / "testdata" / "scheduler"


def make_node(
    name: str,
    *,
    cpus: float = 4,
    labels: dict[str, str] | None = None,
    state: NodeState = NodeState.READY,
    availability: Availability = Availability.ACTIVE,
    capabilities: tuple[str, ...] = (Capability.PROCESS,),
    gpus: int = 0,
) -> Node:
    description = NodeDescription(
        hostname=name,
        platform=Platform(os="linux", arch="x86_64"),
        resources=Resources(nano_cpus=int(cpus * 1e9), memory_bytes=2**33, generic={"gpu": gpus}),
        capabilities=capabilities,
    )
    spec = NodeSpec(labels=labels or {}, availability=availability)
    return Node(id=name, spec=spec, description=description, state=state)


def make_version(
    service: str = "web",
    *,
    cpus: float = 0,
    gpus: int = 0,
    constraints: tuple[str, ...] = (),
    cap: int = 0,
    limit_memory: int = 0,
    platforms: tuple[str, ...] = (),
    args: tuple[str, ...] = (),
    spread: tuple[str, ...] = (),
    number: int = 1,
    strategy: PlacementStrategy = PlacementStrategy.SPREAD,
) -> ServiceVersion:
    task = TaskSpec(
        container=ContainerSpec(args=args),
        runtime=Runtime.PROCESS,
        reservations=Resources(nano_cpus=int(cpus * 1e9), generic={"gpu": gpus} if gpus else {}),
        limits=Resources(memory_bytes=limit_memory),
        placement=Placement(
            constraints=constraints,
            preferences=tuple(f"spread=node.labels.{label}" for label in spread),
            max_replicas=cap,
            platforms=platforms,
            strategy=strategy,
        ),
    )
    return ServiceVersion(id=version_id(service, number), service_id=service, number=number, name=service, task=task)


class Story:
    """The commands of a story: `node NAME key=value...`, `schedule SERVICE key=value...`, `fails SERVICE on=NODE`,
    `rejects SERVICE on=NODE`, `ends TASK`.
    """

    def __init__(self) -> None:
        self.fleet = NodeSet()
        self.placed = 0

    def run(self, commands: list[str]) -> list[str]:
        return [line for command in commands for line in self.execute(command.split()).splitlines()]

    def execute(self, words: list[str]) -> str:
        command, name, *rest = words
        given = dict(word.split("=", 1) for word in rest)
        if command == "node":
            self.fleet.set_node(
                make_node(
                    name,
                    cpus=float(given.get("cpus", "4")),
                    labels={label: given[label] for label in ("zone", "rack") if label in given},
                    state=NodeState[given.get("state", "ready").upper()],
                    availability=Availability[given.get("availability", "active").upper()],
                    capabilities=tuple(given.get("capabilities", "process").split(",")),
                    gpus=int(given.get("gpus", "0")),
                )
            )
            return "ok"
        if command == "ends":
            return "ok" if self.fleet.release(name) else "it is not there"
        if command in ("fails", "rejects"):
            state, times = (TaskState.FAILED, FAILURE_THRESHOLD) if command == "fails" else (TaskState.REJECTED, 1)
            for _ in range(times):
                failed = Task(id="f", service_id=name, spec_version=1, slot=1, node_id=given["on"], state=state)
                self.fleet.record_failure(failed, failed.status_at)
            return "ok"
        return self.schedule(name, given)

    def schedule(self, service: str, given: dict[str, str]) -> str:
        version = make_version(
            service,
            cpus=float(given.get("cpus", "0")),
            gpus=int(given.get("gpus", "0")),
            constraints=(
                *((f"node.labels.zone=={given['zone']}",) if "zone" in given else ()),
                *((f"service=={given['beside']}",) if "beside" in given else ()),
                *((f"service!={given['apart']}",) if "apart" in given else ()),
            ),
            strategy=PlacementStrategy[given.get("strategy", "spread").upper()],
            cap=int(given.get("cap", "0")),
            limit_memory=int(given.get("limit_memory", "0")),
            platforms=(given["platform"],) if "platform" in given else (),
            args=(given["args"],) if "args" in given else (),
            spread=tuple(given["spread"].split(",")) if "spread" in given else (),
            number=int(given.get("version", "1")),
        )
        demand = NodeRequirements.from_version(version, is_start_first=given.get("order") == "start-first")
        if "nodes" in given:
            pinned = {f"{service}.{node_id}": node_id for node_id in given["nodes"].split(",")}
            return self.told(demand, place_pinned(demand, pinned, self.fleet.nodes))
        count = int(given["replicas"])
        tasks = [f"{service}.{self.placed + i + 1}" for i in range(count)]
        self.placed += count
        return self.told(demand, place_tasks(demand, tasks, self.fleet.nodes, 0.0))

    def told(self, demand: NodeRequirements, placement: Placed) -> str:
        for task_id, node_id in placement.nodes.items():
            self.fleet.place(task_id, node_id, demand.need)
        lines = [f"{task_id} -> {node_id}" for task_id, node_id in placement.nodes.items()]
        waiting = [(task_id, reason) for reason, some in placement.waiting.items() for task_id in some]
        return "\n".join(lines + [f"{task_id} -> pending: {reason}" for task_id, reason in waiting])


def test_scenarios() -> None:
    for path in sorted(STORIES.glob("*.txt")):
        check_scenario(path, Story().run)


@given(st.lists(st.integers(0, 5), min_size=1, max_size=6), st.integers(0, 30))
def test_tasks_are_spread_evenly(present: list[int], count: int) -> None:
    """Where nodes already hold some tasks, no move of a new task would make the spread more even."""
    fleet, demand = NodeSet(), NodeRequirements.from_version(make_version())
    for index, held in enumerate(present):
        fleet.set_node(make_node(f"n{index}"))
        for number in range(held):
            fleet.place(f"old{index}.{number}", f"n{index}", task_footprint(make_version()))
    placement = place_tasks(demand, [f"t{i}" for i in range(count)], fleet.nodes, 0.0)
    assert len(placement.nodes) == count
    totals = Counter({f"n{i}": held for i, held in enumerate(present)})
    totals.update(placement.nodes.values())
    receivers = set(placement.nodes.values())
    assert all(totals[r] - 1 <= min(totals.values()) for r in receivers)


@given(st.lists(st.floats(0, 4), min_size=1, max_size=5), st.floats(0.1, 2), st.integers(1, 20))
def test_no_node_is_overcommitted(cpus: list[float], each: float, count: int) -> None:
    fleet, demand = NodeSet(), NodeRequirements.from_version(make_version(cpus=each))
    for index, have in enumerate(cpus):
        fleet.set_node(make_node(f"n{index}", cpus=have))
    placement = place_tasks(demand, [f"t{i}" for i in range(count)], fleet.nodes, 0.0)
    for task_id, node_id in placement.nodes.items():
        fleet.place(task_id, node_id, demand.need)
    assert all(info.nano_cpus >= 0 for info in fleet.nodes.values())
    room = sum(int(have * 1e9) // demand.need.reservations.nano_cpus for have in cpus)
    assert len(placement.nodes) == min(count, room)
    assert sum(map(len, placement.waiting.values())) == count - len(placement.nodes)


@given(st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from("xy"), st.booleans()), max_size=30))
def test_released_capacity_is_available_again(steps: list[tuple[str, str, bool]]) -> None:
    fleet, need = NodeSet(), task_footprint(make_version(cpus=1))
    fleet.set_node(make_node("x"))
    fleet.set_node(make_node("y"))
    where: dict[str, str] = {}
    for task_id, node_id, places in steps:
        if places:
            fleet.place(task_id, node_id, need)
            where[task_id] = node_id
        else:
            assert fleet.release(task_id) == (where.pop(task_id, None) is not None)
    for node_id, info in fleet.nodes.items():
        assert info.tasks == sum(1 for at in where.values() if at == node_id)
        assert info.nano_cpus == 4 * 10**9 - info.tasks * 10**9


def test_zero_reservation_requires_the_resource_without_consuming_it() -> None:
    version = make_version(gpus=1)
    shared = replace(version.task, reservations=Resources(generic={"gpu": 0}))
    demand = NodeRequirements.from_version(replace(version, task=shared))
    nodes = {
        name: NodeInfo(node, 10**9, 2**30, generic=Counter(gpu=0))
        for name, node in (("a", make_node("a")), ("b", make_node("b", gpus=1)))
    }
    placement = place_tasks(demand, ["1", "2", "3"], nodes, 0.0)
    assert placement.nodes == dict.fromkeys("123", "b"), "all of b's are taken by others"
