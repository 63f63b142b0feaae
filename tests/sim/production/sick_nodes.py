"""Nodes whose disk or containerd stops working while their tasks run, and rule 80.

Rule 80: such a node has one issue and gets no new task, and no version is blamed. Tasks with data on it keep serving.
The others leave if a working node exists, also if they cannot be stopped, and otherwise keep serving too.
"""

from __future__ import annotations

from pathlib import Path

from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.cluster.host_programs import ProgramFault, ProgramUse
from swarmpy.model.workload.verdict import VerdictState
from swarmpy.worker.host_faults.disk import failure_fault, stall_fault
from tests.sim.production.actor import operation
from tests.sim.production.cluster import MANAGER, NODE_NAMES
from tests.sim.production.directories import FREE, HELD, Directories
from tests.sim.production.model import ADMIN

_FAULTS = (
    stall_fault(Path("/state")),
    failure_fault(Path("/state"), "is read-only"),
    ProgramFault("containerd", "does not respond", (ProgramUse.CONTAINERS.value, ProgramUse.SUPERVISION.value)),
)
_WORKERS = [name for name in NODE_NAMES if name != MANAGER]
_FAULT_S = 200


class SickNodes(Directories):
    """It has the services of `Directories`: some with data on their node, and some without."""

    async def step(self) -> None:
        cluster, fault, can_stop = self.cluster, self.rng.choice(_FAULTS), self.rng.random() < 0.5
        (media,) = cluster.serving(self._names["media"])
        nodes = self.rng.choice([[media.node], [cluster.serving(self._names["db"])[0].node], _WORKERS])
        self.model.log.append(f"-- {cluster.clock.now():.1f} on {nodes}, {fault.program} {fault.problem}; {can_stop=}")
        staying = HELD | FREE if nodes == _WORKERS else HELD
        before = self._serving_on(nodes, staying)
        for node in nodes:
            cluster.workers[node].fall_sick(fault, can_stop=can_stop)
        await cluster.wait(2)
        reported_at, weights = cluster.clock.now(), self.operations()
        for chosen in self.rng.choices(list(weights), list(weights.values()), k=3):
            await chosen()
            await cluster.wait(self.rng.choice([0, 3, 20]))
        await cluster.wait(_FAULT_S)

        assert self._serving_on(nodes, staying) == before, f"rule 80: tasks on {nodes} have stopped serving"
        if nodes != _WORKERS:
            away = {role for role in FREE if any(task.node not in nodes for task in cluster.serving(self._names[role]))}
            assert away == FREE.keys(), f"rule 80: {sorted(FREE.keys() - away)} have not left {nodes}"
        await self._check_reports(nodes, reported_at)

        for node in nodes:
            cluster.workers[node].repair_runtime()
        await cluster.wait(60)
        await self._await_serving(HELD | FREE)
        assert not await self._node_issues(), "rule 80: the issue has outlasted the fault"

    @operation(3)
    async def deploy(self) -> None:
        await self._update(ADMIN, self._spec(self.rng.choice(["db", "cron", *FREE])))

    @operation(1)
    async def change_leader(self) -> None:
        await super().change_leader()

    @operation(2)
    async def change_nothing(self) -> None:
        """Let the fault take its course."""

    def _serving_on(self, nodes: list[str], roles) -> set[str]:
        return {task.id for role in roles for task in self.cluster.serving(self._names[role]) if task.node in nodes}

    async def _node_issues(self) -> list[str]:
        issues = await self.cluster.issues()
        return sorted(issue.object_id for issue in issues if issue.condition == Condition.PROGRAM_UNUSABLE)

    async def _check_reports(self, nodes: list[str], reported_at: float) -> None:
        view = self.cluster.store.view()
        late = [task.id for task in view.all(TASKS) if task.node_id in nodes and task.created_at > reported_at]
        assert not late, f"rule 80: {nodes} have got the tasks {late}"
        for service in view.all(SERVICES):
            is_bad = service.verdict is not None and service.verdict.state is VerdictState.BAD
            assert not is_bad and not service.update_status.state.is_paused, f"rule 80: {service.name} is blamed"
        assert await self._node_issues() == sorted(nodes), f"rule 80: the issues are {await self.cluster.issues()}"
