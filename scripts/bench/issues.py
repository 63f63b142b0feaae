"""CPU time to find a large cluster's issues, which the dashboard and the alert loop do repeatedly.

    python -m scripts.bench issues [--services 1000] [--replicas 10] [--nodes 300]

The rows are put in a store without a log. In the failing case, every task waits for a node.
"""

from __future__ import annotations

import argparse
import sys
import time
from typing import Final

from scripts.bench.report import median, print_table, report
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import AppliedStateView, StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

ROUNDS: Final = 9


def build_view(services: int, replicas: int, nodes: int, *, healthy: bool) -> StoreView:
    state = StoreState()
    state.rows(NODES).load([Node(id=f"n{number}", state=NodeState.READY) for number in range(nodes)])
    mode = ServiceMode(replicas=replicas)
    state.rows(SERVICES).load(
        [Service(id=f"s{number}", spec=ServiceSpec(name=f"s{number}", mode=mode)) for number in range(services)]
    )
    tasks = [
        Task(
            id=f"t{number}",
            service_id=f"s{number // replicas}",
            spec_version=1,
            slot=number % replicas + 1,
            node_id=f"n{number % nodes}" if healthy else "",
            state=TaskState.RUNNING if healthy else TaskState.PENDING,
            ready=healthy,
            pending_reason="" if healthy else "no suitable node",
        )
        for number in range(services * replicas)
    ]
    state.rows(TASKS).load(tasks)
    return AppliedStateView(state)


def measure_ms(view: StoreView, expected_issues: int) -> float:
    rounds = []
    for _ in range(ROUNDS):
        started_s = time.process_time()
        found = len(find_issues(Observations(view, time.time())).issues)
        rounds.append((time.process_time() - started_s) * 1000)
        if found != expected_issues:
            raise RuntimeError(f"found {found} issues, expected {expected_issues}")
    return median(rounds)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--replicas", type=int, default=10)
    parser.add_argument("--nodes", type=int, default=300)
    args = parser.parse_args()
    size = (args.services, args.replicas, args.nodes)
    healthy_ms = measure_ms(build_view(*size, healthy=True), 0)
    failing_ms = measure_ms(build_view(*size, healthy=False), args.services)
    print_table(["cluster", "CPU ms"], [("healthy", healthy_ms), ("every service failing", failing_ms)])
    report("issues", healthy_ms, None, "ms", failing_ms=round(failing_ms, 1), services=args.services)
    return 0


if __name__ == "__main__":
    sys.exit(main())
