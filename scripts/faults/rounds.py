"""One round of fault injection, from cluster start-up to the verdict."""

from __future__ import annotations

import asyncio
import random
import shutil
import tempfile
import time
import traceback
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from scripts.cluster import Cluster, until
from scripts.faults.nemesis import Nemesis
from scripts.faults.plan import FaultPlan
from scripts.faults.testbed import FaultTestbed
from scripts.faults.verdict import judge, wait_for_convergence
from scripts.faults.workload import LABEL, ManagerConnections, WorkloadClient
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import Runtime
from swarmpy.util.aio.exception_groups import leaf_exceptions
from tests.sim.raft.history import History

CLIENTS: Final = 6
REGISTERS: Final = ("r0", "r1", "r2")
WARM_UP_S: Final = 0.5
RECOVERY_TIMEOUT_S: Final = 60.0


@dataclass
class RoundOutcome:
    """The result of a round. If `wrong` lists failures, the logs are in `kept`. For `undecided`, see `Verdict`."""

    plan: FaultPlan
    wrong: list[str] = field(default_factory=list)
    operations: int = 0
    unanswered: int = 0
    undecided: bool = False
    appends: int = 0
    duration_s: float = 0.0
    events: list[str] = field(default_factory=list)
    kept: Path | None = None

    def __str__(self) -> str:
        return (
            f"{self.plan.managers} managers, {self.operations} operations ({self.unanswered} without a response), "
            f"{self.appends} appends, {self.duration_s:.0f} s{', inconclusive' * self.undecided}: "
            + ", ".join(" while ".join(episode.fault.value for episode in episodes) for episodes in self.plan.episodes)
        )


async def run_round(plan: FaultPlan) -> RoundOutcome:
    """Run a plan. Failures, including leaked resources, are reported in the outcome.

    Cancellation ends the round immediately and removes its files.
    """
    started_s = time.monotonic()
    outcome = RoundOutcome(plan)
    root = Path(tempfile.mkdtemp(prefix="swarmpy-faults-"))
    try:
        with FaultTestbed(root, plan) as testbed:
            await _run_on_testbed(testbed, outcome)
    except Exception as error:  # noqa: BLE001 - any error fails the round
        outcome.wrong += _describe_failures(error)
    except BaseException:
        shutil.rmtree(root)
        raise
    outcome.duration_s = time.monotonic() - started_s
    if outcome.wrong:
        outcome.kept = root
        (root / "events.txt").write_text("\n".join([*outcome.events, "", *outcome.wrong]) + "\n")
    else:
        shutil.rmtree(root)
    return outcome


def _describe_failures(error: BaseException) -> list[str]:
    """Return a description of each failure, flattening exception groups."""
    return [_describe_error(failure) for failure in leaf_exceptions(error)]


def _describe_error(error: BaseException) -> str:
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"{type(error).__name__}: {error} (line {frame.lineno} of {frame.filename})"


async def _run_on_testbed(testbed: FaultTestbed, outcome: RoundOutcome) -> None:
    cluster = testbed.cluster
    try:
        await testbed.start()
        await _run_workload(testbed, outcome)
    except BaseException:
        testbed.heal()  # a suspended node cannot shut down
        raise
    finally:
        try:
            await cluster.close()
            await asyncio.to_thread(cluster.stop)
        finally:
            await asyncio.to_thread(cluster.discard)


async def _run_workload(testbed: FaultTestbed, outcome: RoundOutcome) -> None:
    """Run the clients and the nemesis against a started cluster, and check the results."""
    cluster, plan, history = testbed.cluster, outcome.plan, History()
    services = {key: await _create_register(cluster, key) for key in REGISTERS}
    connections = ManagerConnections(cluster.managers)
    clients = [
        WorkloadClient(number, connections, services, history, random.Random(f"{plan.seed} client {number}"))
        for number in range(CLIENTS)
    ]
    nemesis = Nemesis(testbed)
    is_over = asyncio.Event()
    try:
        try:
            async with asyncio.TaskGroup() as group:
                for client in clients:
                    group.create_task(client.run(lambda: not is_over.is_set()))
                await asyncio.sleep(WARM_UP_S)
                for episodes in plan.episodes:
                    await nemesis.inject(episodes)
                testbed.heal()
                nemesis.note("all faults are removed")
                await until(testbed.is_healthy, what="all managers are healthy again", deadline_s=RECOVERY_TIMEOUT_S)
                nemesis.note("all managers are healthy again")
                is_over.set()
        finally:
            outcome.events += nemesis.log
        for key in REGISTERS:
            for manager_index in range(len(cluster.managers)):
                await clients[0].read(key, manager_index)
        states = await wait_for_convergence(cluster.managers)
    finally:
        await connections.close()
    appends = [append for client in clients for append in client.appends]
    outcome.operations, outcome.appends = len(history.operations), len(appends)
    outcome.unanswered = sum(operation.returned is None for operation in history.operations)
    names = (node.name for node in cluster.managers)
    verdict = await asyncio.to_thread(judge, history, appends, dict(zip(names, states, strict=True)))
    outcome.wrong, outcome.undecided = [*outcome.wrong, *verdict.wrong], verdict.undecided
    outcome.events += [str(operation) for operation in history.operations] if outcome.wrong else []


async def _create_register(cluster: Cluster, key: str) -> str:
    """Create the service that backs a register, and return its id."""
    task = TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(command=("true",)))
    spec = ServiceSpec(name=key, task=task, mode=ServiceMode(replicas=0), labels={LABEL: ""})
    return (await cluster.client.services.create(spec)).service.id
