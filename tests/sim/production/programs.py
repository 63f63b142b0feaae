"""Rule 19: a node without its runtime gets no new task and has one issue. No version is blamed, and no data given up.

The other rules cover the rest: running tasks keep their traffic (5), and all services run after the repair (16).
"""

from __future__ import annotations

from swarmpy.manager.store.tables import SERVICE_HISTORY, SERVICES, STACK_DEPLOYS, TASKS
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.states import NodeState
from swarmpy.reasons import Reason
from tests.sim.production.actor import Actor, operation
from tests.sim.production.cluster import NODE_NAMES, SimulatedCluster
from tests.sim.production.model import DATA
from tests.sim.production.worker import MISSING_RUNTIME


class Programs(Actor):
    """Its operations take no time and run between the others, so they do not thin those out."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._reported_at: dict[str, float] = {}

    @operation(1.5)
    async def break_runtime(self) -> None:
        """Remove the runtime from one node or from all. A task may arrive before the node has noticed."""
        choices = ([self.model.lineage.newest[DATA].node], [self.rng.choice(NODE_NAMES)], NODE_NAMES)
        names, is_noticed = self.rng.choice(choices), self.rng.random() < 0.5
        self.model.log.append(f"runc is removed from {', '.join(names)}{'' if is_noticed else ', unnoticed'}")
        for name in names:
            self.cluster.workers[name].break_runtime(is_noticed=is_noticed)

    @operation(2)
    async def repair_runtimes(self) -> None:
        for worker in self.cluster.workers.values():
            if not worker.has_runtime:
                self.model.log.append(f"runc is installed on {worker.name}")
                worker.repair_runtime()
        self._reported_at.clear()

    @operation(6)
    async def change_nothing(self) -> None:
        """Let a fault, or its absence, last for several of the other operations."""

    async def check(self) -> None:
        cluster = self.cluster
        await check_blame(cluster)
        reported = [node for node in map(cluster.node, NODE_NAMES) if node.description.program_faults]
        up = [node.id for node in reported if node.state is NodeState.READY and not node.is_away_for_reboot]
        issues = [issue.object_id for issue in await cluster.issues() if issue.condition == Condition.PROGRAM_UNUSABLE]
        assert all(issues.count(name) == 1 for name in up), f"rule 19: {up} have a fault, but the issues name {issues}"
        broken = (node.id for node in reported if cluster.workers[node.id].has_noticed_fault)
        self._reported_at = {name: self._reported_at.get(name, cluster.clock.now()) for name in broken}
        for name, reported_at in self._reported_at.items():
            late = [
                task.id for task in cluster.store.view().find(TASKS, "node_id", name) if task.created_at > reported_at
            ]
            assert not late, f"rule 19: {name} has got the tasks {late} after it reported its fault"


async def check_blame(cluster: SimulatedCluster) -> None:
    """Check that a missing runtime has failed nothing, and that no task which waits for it is to give up its data."""
    view = cluster.store.view()
    failures = [(entry.id, entry.verdict.message) for entry in view.all(SERVICE_HISTORY) if entry.verdict]
    for service in view.all(SERVICES):
        failures.append((service.name, service.update_status.message))
        failures += (
            (service.name, part.message) for part in (service.verdict, service.hook_run, *service.runs) if part
        )
    ended = (deploy for deploy in view.all(STACK_DEPLOYS) if deploy.result is not DeployResult.IN_PROGRESS)
    failures += ((f"deploy {deploy.number}", deploy.message) for deploy in ended)
    for name, message in failures:
        assert MISSING_RUNTIME.program not in message, f"rule 19: {name} is blamed for a node's fault: {message}"
    for task in view.all(TASKS):
        is_offered = Reason.PROGRAM_FAULT in task.pending_causes and "abandon-data" in task.pending_reason
        assert not is_offered, f"rule 19: task {task.id} {task.pending_reason}"
    for issue in await cluster.issues():
        is_offered = "abandon-data" in issue.fix or any(remedy.gives_up_data for remedy in issue.remedies)
        assert not (is_offered and MISSING_RUNTIME.program in issue.cause), f"rule 19: {issue.cause}; {issue.fix}"
