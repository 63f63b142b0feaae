"""Time for the scheduler to place 100,000 pending tasks on 5,000 nodes, with constraints and preferences.

    python -m scripts.bench placing [--tasks 100000] [--nodes 5000] [--services 10] [--rounds 3]

Each service has a constraint that half of the nodes satisfy, a reservation, and a spread preference over zones. The
real store runs on an in-memory log, as in Docker Swarm's own benchmark. The baseline is the time that the store needs
to write precomputed assignments. The result is CPU time, which is insensitive to other load on the machine.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from scripts.bench.report import format_cell, median, print_table, report
from swarmpy.manager.scheduler.loop import Scheduler
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, TASKS, Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.node import Capability, Node, NodeDescription, NodeSpec, Platform
from swarmpy.model.spec.service_spec import Placement, Resources, TaskSpec
from swarmpy.model.states import NodeState, Runtime, TaskState
from swarmpy.model.workload.service import ServiceVersion, version_id
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import SystemClock

TARGET_S: Final = 6.0
BATCH: Final = 200
ZONES: Final = 20


class InMemoryLog:
    """A log that stores nothing and applies each proposal immediately."""

    def __init__(self) -> None:
        self.apply: Callable[[int, bytes], None] = _no_store
        self._index = 0

    async def propose(self, data: bytes) -> None:
        self._index += 1
        self.apply(self._index, data)


def _no_store(_index: int, _data: bytes) -> None:
    raise AssertionError("attach a store first")


def make_node(number: int) -> Node:
    return Node(
        id=f"node{number:05}",
        spec=NodeSpec(labels={"zone": f"z{number % ZONES}", "disk": "ssd" if number % 2 else "hdd"}),
        state=NodeState.READY,
        description=NodeDescription(
            hostname=f"n{number}",
            platform=Platform(os="linux", arch="x86_64"),
            resources=Resources(nano_cpus=64 * 10**9, memory_bytes=2**38),
            capabilities=tuple(map(str, Capability)),
        ),
    )


def make_version(service: str) -> ServiceVersion:
    task = TaskSpec(
        runtime=Runtime.PROCESS,
        reservations=Resources(nano_cpus=10**8, memory_bytes=2**26),
        placement=Placement(
            constraints=("node.labels.disk==ssd", "node.platform.os==linux"), preferences=("spread=node.labels.zone",)
        ),
    )
    return ServiceVersion(id=version_id(service, 1), service_id=service, number=1, name=service, task=task)


async def insert_rows(store: Store, rows: Sequence[tuple[Table[Any], Any]]) -> None:
    for start in range(0, len(rows), BATCH):

        def change(tx: Transaction, some: Sequence[tuple[Table[Any], Any]] = rows[start : start + BATCH]) -> None:
            for table_, row in some:
                tx.create(table_, row)

        await store.update(change)


async def assign(store: Store, nodes: Sequence[Node]) -> None:
    """Write round-robin assignments without running the scheduler."""
    waiting = [task.id for task in store.view().all(TASKS)]
    for start in range(0, len(waiting), BATCH):

        def change(tx: Transaction, start: int = start) -> None:
            for number, task_id in enumerate(waiting[start : start + BATCH], start):
                task = tx.get(TASKS, task_id)
                assert task is not None, "created above"
                there = nodes[number % len(nodes)].id
                tx.update(TASKS, msgspec.structs.replace(task, node_id=there, state=TaskState.ASSIGNED))

        await store.update(change)


async def run_once(tasks: int, nodes: int, services: int, *, should_place: bool) -> tuple[float, float]:
    """Return the CPU time and wall time of the assignments, in seconds."""
    memory = InMemoryLog()
    store = Store(memory)
    memory.apply = store.apply
    fleet = [make_node(number) for number in range(nodes)]
    names = [f"service{number}" for number in range(services)]
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(store.run())]
        await insert_rows(
            store, [(NODES, row) for row in fleet] + [(SERVICE_VERSIONS, make_version(name)) for name in names]
        )
        rows = (
            Task(id=f"task{number:07}", service_id=name, spec_version=1, slot=number + 1, state=TaskState.PENDING)
            for number in range(tasks)
            for name in [names[number % services]]
        )
        await insert_rows(store, [(TASKS, row) for row in rows])
        gc.collect()
        started_s, started_cpu_s = time.perf_counter(), time.process_time()
        if should_place:
            running.append(group.create_task(Scheduler(store, SystemClock()).run()))
            with store.watch(TASKS) as watch:
                left = tasks
                while left:
                    left -= sum(
                        1 for change in (await watch.next()).changes_to(TASKS) if change.after and change.after.node_id
                    )
        else:
            await assign(store, fleet)
        took = time.process_time() - started_cpu_s, time.perf_counter() - started_s
        for task in running:
            task.cancel()
    if should_place:
        check_placement(store, fleet)
    return took


def check_placement(store: Store, fleet: Sequence[Node]) -> None:
    """Raise unless all tasks satisfy the constraint and are spread evenly over the zones."""
    nodes = {row.id: row for row in fleet}
    there = [nodes[task.node_id].spec.labels for task in store.view().all(TASKS)]
    zones = Counter(labels["zone"] for labels in there)
    if {labels["disk"] for labels in there} != {"ssd"} or max(zones.values()) > 1.01 * min(zones.values()) + 10:
        raise RuntimeError(f"tasks violate the constraint or are spread unevenly: {zones}")


def measure(tasks: int, nodes: int, services: int, rounds: int) -> None:
    ours, floor = [], []
    for _ in range(rounds):
        ours.append(asyncio.run(run_once(tasks, nodes, services, should_place=True)))
        floor.append(asyncio.run(run_once(tasks, nodes, services, should_place=False)))
    cpu_s, floor_s = median([sample[0] for sample in ours]), median([sample[0] for sample in floor])
    print_table(
        ["what", "CPU s", "rounds", "wall s", "target"],
        [
            (
                "scheduled",
                cpu_s,
                " ".join(format_cell(sample[0]) for sample in ours),
                median([sample[1] for sample in ours]),
                TARGET_S,
            ),
            (
                "store writes only",
                floor_s,
                " ".join(format_cell(sample[0]) for sample in floor),
                median([o[1] for o in floor]),
                None,
            ),
        ],
    )
    report("placing", cpu_s, floor_s, "s", tasks=tasks, nodes=nodes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=100_000)
    parser.add_argument("--nodes", type=int, default=5_000)
    parser.add_argument("--services", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    measure(args.tasks, args.nodes, args.services, args.rounds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
