"""The audit log and limited join tokens on a cluster of real nodes."""

import asyncio
import json
from contextlib import aclosing

import pytest

from scripts.cluster.credentials import connect_as
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.states import NodeRole
from swarmpy.security.user_tokens import TOKEN_SCHEME
from tests.support.swarm import Swarm, process_spec
from tests.support.users import in_stack

pytestmark = [pytest.mark.e2e]


async def test_calls_on_a_follower_are_audited_and_survive_the_leader():
    async with Swarm(1) as swarm:
        leader, follower = swarm.manager, await swarm.add("node2")
        await swarm.join([follower, await swarm.add("node3")], NodeRole.MANAGER)
        assert "has no audit log" in (await follower.cli("audit", check=False)).err
        await follower.cli("user", "create", "--role", "admin", "ada")
        await swarm.create(process_spec("web", "sleep", "1000"))
        await swarm.running("web", 1)
        await follower.cli("service", "exec", "web", "true")
        await follower.cli("service", "update", "-d", "--env-add", "PASSWORD=hunter2", "web")
        await follower.cli("service", "rm", "missing", check=False)

        token = (await follower.cli("swarm", "join-token", "-q", "--ttl", "7d", "--uses", "1", "worker")).out.strip()
        first, second = await swarm.add("node4"), await swarm.add("node5")
        await first.cli("swarm", "join", "--token", token, swarm.join_address)
        refused = await second.cli("swarm", "join", "--token", token, swarm.join_address, check=False)
        assert "has reached its limit (--uses 1)" in refused.err

        async def follow_until_removal():
            async with aclosing(follower.client.audit.read(follow=True)) as pages:
                async for page in pages:
                    for record in page.records:
                        if record.targets and record.targets[0].action == "remove":
                            return record
            return None

        following = asyncio.create_task(follow_until_removal())
        leader.power_off()
        await follower.cli("--timeout", "30", "service", "rm", "web")
        assert (await asyncio.wait_for(following, 30)).call == "Control.RemoveService"

        output = (await follower.cli("audit", "--since", "1h", "--format", "json")).out
        records = [json.loads(line) for line in output.splitlines()]
        assert [one["Number"] for one in records] == list(range(1, len(records) + 1))
        assert [(one["Call"], one["Result"]) for one in records] == [
            ("Access.CreateUser", "ok"),
            ("Control.CreateService", "ok"),
            ("TaskAccess.Exec", "ok"),
            ("Control.UpdateService", "ok"),
            ("Control.RemoveService", "not_found"),
            ("Control.AddJoinToken", "ok"),
            ("Control.RemoveService", "ok"),
        ]
        assert records[2]["Objects"][0]["Name"] == "web"
        assert "task.container.env.PASSWORD" in records[3]["Objects"][0]["Keys"]
        assert "hunter2" not in output
        assert "update service web [task.container.env.PASSWORD]: ok" in (await follower.cli("audit")).out

        ci = await follower.client.tokens.create("ci", grants=[Grant(Role.DEPLOYER, ("shop",))])
        async with connect_as(follower.state_dir, TOKEN_SCHEME + ci.text) as deployer:
            await deployer.services.check(in_stack("shop", process_spec("web", "true")))
        refusal = (await follower.cli("audit", "--user", "token:ci")).out
        assert "Control.CheckSpec shop_web: permission_denied" in refusal
        assert "--allow process" in refusal
