"""A database that sets nothing, on nodes whose volumes disappear."""

from __future__ import annotations

import shutil

import pytest

from tests.e2e.test_volume_affinity import only_task
from tests.support.overlay_swarm import IMAGE, OverlaySwarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft")]

STACK = f"""
services:
  db:
    image: "{IMAGE}"
    command: sh -c 'echo start >> /d/log; exec sleep 3600'
    stop_signal: SIGKILL
    volumes: ["data:/d"]
    deploy: {{update_config: {{monitor: 1ms}}}}
volumes: {{data: {{}}}}
"""


async def starts(swarm):
    """Return how many starts the running replica finds in its log, and its node."""
    task, node = await only_task(swarm, "a_db")

    async def count():
        return swarm.run_in(task, "cat", "/d/log").stdout.count("start")

    return await swarm.until(count, what="the replica has written"), node


async def stop(swarm):
    await swarm.manager.cli("service", "scale", "a_db=0")

    async def is_gone():
        return not any([(await node.cli("ps", "-aq")).out for node in swarm.nodes])

    await swarm.until(is_gone, what="the containers are removed")


async def missing_data_issue(swarm):
    """Until the node has reported the volume as missing, the service's issue is only that a replica is."""

    async def find():
        issues = [one for one in await swarm.client.cluster.issues() if one.kind == "service"]
        return [one.condition for one in issues] == ["data_missing"] and issues[0]

    return await swarm.until(find, what="the service's only issue is its missing data")


async def test_replica_starts_on_its_data_or_waits_until_a_user_decides(tmp_path):
    (stack := tmp_path / "stack.yml").write_text(STACK)
    async with OverlaySwarm(2) as swarm:
        cli, deploy = swarm.manager.cli, ("stack", "deploy", "--resolve-image", "never", "-c", str(stack), "a")
        await cli(*deploy)
        _, home = await starts(swarm)
        (other,) = (node for node in swarm.nodes if node is not home)
        await stop(swarm)
        assert "a_data" not in (await cli("volume", "prune", "-a", "-f", "--node", home.name)).out

        (home.state_dir / "volumes").rename(home.state_dir / "unmounted")
        await cli("service", "scale", "--detach", "a_db=1")
        assert f"node {home.name} no longer has" in (await missing_data_issue(swarm)).cause
        assert "a_data" not in (await home.cli("volume", "ls")).out

        await other.cli("volume", "create", "--label", "com.docker.stack.namespace=a", "a_data")
        shutil.copy(home.state_dir / "unmounted/a_data/_data/log", other.state_dir / "volumes/a_data/_data")
        await cli("volume", "adopt", "--node", other.name, "a_data")
        assert await starts(swarm) == (2, other)
        refused = await cli("volume", "adopt", "--node", home.name, "a_data", check=False)
        assert "has no local volume a_data" in refused.err

        await stop(swarm)
        shutil.rmtree(other.state_dir / "volumes/a_data/_data")
        await cli("service", "scale", "--detach", "a_db=1")
        await cli(*(await missing_data_issue(swarm)).remedies[-1].command)
        assert await starts(swarm) == (1, other)

        await stop(swarm)
        shutil.rmtree(other.state_dir / "volumes/a_data")
        await cli("service", "scale", "--detach", "a_db=1")
        await missing_data_issue(swarm)
        await cli("stack", "rm", "--volumes", "--yes", "a")
        await cli(*deploy)
        assert (await starts(swarm))[0] == 1
        await cli("stack", "rm", "--volumes", "--yes", "a")
        await cli(*deploy)
        assert (await starts(swarm))[0] == 1
