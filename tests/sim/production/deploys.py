"""The client's side of a stack deploy, and the rules for the order and the results of deploys."""

from __future__ import annotations

import dataclasses
from typing import Self

from swarmpy.errors import SwarmError
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.deploys.refusals import INTERNAL_ERROR
from swarmpy.manager.store.tables import TASKS
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.rpc.convert import from_proto
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.model import OPERATOR, STACK, Model
from tests.sim.production.terminal import connect
from tests.sim.production.worker import TICK_S


class Deploy:
    """One `stack deploy` command. After `begin`, the calls of `caller` are part of it."""

    def __init__(self, cluster: SimulatedCluster, caller: Principal, ticket) -> None:
        self._cluster, self._user, self._ticket = cluster, caller, ticket
        self.caller = caller

    @classmethod
    async def start(cls, cluster: SimulatedCluster, caller: Principal) -> Self:
        await cluster.clock.sleep(0.001)  # no two commands start at the same instant
        return cls(cluster, caller, (await cluster.call_deploys(caller, "GetDeployTicket")).ticket)

    async def begin(self, *services: str, is_partial: bool = False) -> None:
        fields = {"stack": STACK, "ticket": self._ticket, "services": services, "is_partial": is_partial}
        response = await self._cluster.call_deploys(self._user, "BeginDeploy", **fields)
        self.begun = from_proto(response.deploy, StackDeploy)
        self.caller = dataclasses.replace(self._user, in_deploy=response.deploy.id)

    async def end(self, *, has_failed: bool = False) -> None:
        await self._cluster.call_deploys(self._user, "EndDeploy", id=self.caller.in_deploy, has_failed=has_failed)


async def follow(cluster: SimulatedCluster, model: Model, deploy: StackDeploy, spec: ServiceSpec) -> None:
    """Follow a deploy with the real client. At the moment when it reports success, check what really runs."""
    deploys = connect(cluster).deploys
    try:
        while (deploy := await deploys.follow(deploy)).result is not DeployResult.SUCCEEDED:  # it awaits the user
            await cluster.clock.sleep(TICK_S)
            deploy = next((one for one in await history(cluster) if one.id == deploy.id), deploy)
    except SwarmError as error:
        model.log.append(f"   deploy {deploy.number} has failed: {error.message}")
        return
    service = cluster.service(spec.name)
    tasks = cluster.store.view().find(TASKS, "service_id", service.id)
    # A deploy does not wait for replaced tasks to drain, and a node between two sessions gets the order a moment late.
    draining = {task.id for task in tasks if not task.is_wanted}
    serving = cluster.serving(spec.name)
    images = [one.image for one in serving if one.id not in draining or cluster.workers[one.node].has_session]
    unnoticed = [task for task in tasks if task.is_endpoint and not cluster.workers[task.node_id].has_session]
    # A node may be marked down in the instant between the verdict and the client's response.
    verdict = service.current_verdict
    since = max(verdict.decided_at if verdict else 0, cluster.clock.now() - TICK_S)
    if verdict and verdict.is_proven and verdict.decided_at > deploy.created_at:
        since = verdict.decided_at  # the test of the stack's routes may have come between the two
    replaced = [task for task in tasks if task.is_wanted and not task.ready and task.created_at > since]
    accounted = len(images) + len(unnoticed) + len(replaced)
    model.log.append(f"   {cluster.clock.now():.1f} deploy {deploy.number} has succeeded")
    if set(images) - {spec.task.container.image} or accounted < service.desired_replicas:
        model.violations.append(f"rule 4: the client reports that deploy {deploy.number} is done, but it runs {images}")


async def history(cluster: SimulatedCluster) -> list[StackDeploy]:
    response = await cluster.call_deploys(OPERATOR, "ListDeploys", stack=STACK)
    return [from_proto(one, StackDeploy) for one in response.deploys]


async def check_results(cluster: SimulatedCluster, doomed: set[str]) -> None:
    """Check that none of the deploys with these ids, which were refused, killed or broken, is listed as a success."""
    for deploy in await history(cluster):
        assert INTERNAL_ERROR not in deploy.message, f"rule 4: a step of deploy {deploy.number} raised an exception"
        is_false = deploy.result is DeployResult.SUCCEEDED and deploy.id in doomed
        assert not is_false, f"rule 4: deploy {deploy.number} is listed as a success: {deploy}"
