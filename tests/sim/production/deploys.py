"""The client's side of a stack deploy, and the rules for the order and the results of deploys."""

from __future__ import annotations

import dataclasses
from typing import Self

from swarmpy.manager.access.caller import Principal
from swarmpy.model.deploys import DeployResult, StackDeploy
from swarmpy.rpc.convert import from_proto
from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.model import OPERATOR, STACK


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
        self.caller = dataclasses.replace(self._user, in_deploy=response.deploy.id)

    async def end(self, *, has_failed: bool = False) -> None:
        await self._cluster.call_deploys(self._user, "EndDeploy", id=self.caller.in_deploy, has_failed=has_failed)


async def history(cluster: SimulatedCluster) -> list[StackDeploy]:
    response = await cluster.call_deploys(OPERATOR, "ListDeploys", stack=STACK)
    return [from_proto(one, StackDeploy) for one in response.deploys]


async def check_results(cluster: SimulatedCluster, doomed: set[str]) -> None:
    """Check that none of the deploys with these ids, which were refused, killed or broken, is listed as a success."""
    for deploy in await history(cluster):
        is_false = deploy.result is DeployResult.SUCCEEDED and deploy.id in doomed
        assert not is_false, f"rule 4: deploy {deploy.number} is listed as a success: {deploy}"
