"""A booted copy of the only server, which cannot reach the original but makes backups in the same target."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess

import pytest

from scripts.cluster import Cluster
from scripts.cluster.network import NamespaceGroup
from scripts.cluster.node import NodeLocation
from scripts.cluster.polling import until
from swarmpy.security.recovery_key import new_recovery_key
from tests.support.restic_repositories import create_repositories

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("restic", "netns")]


class Islands(NamespaceGroup):
    """A network in which every node has the same address, and reaches only itself."""

    def locate(self, number: int) -> NodeLocation:
        self.create(str(number))
        return NodeLocation("127.0.0.1", self.path(str(number)))


async def boot(node) -> None:
    """Start a node, and wait until it has read the target."""
    start = len(node.log())
    node.start()
    await node.ready()
    await until(lambda: "backup_history_begun" in node.log()[start:], what="a history has begun")


async def test_a_clone_is_noticed_and_the_original_is_chosen(tmp_path):
    url, key = str(tmp_path / "nfs"), new_recovery_key(os.urandom).encode()
    create_repositories(tmp_path / "nfs", key.decode())
    async with Cluster(network=Islands(), options=("--stop-tasks", "--containerd", "")) as cluster:
        original, clone = cluster.manager, cluster.new_node()
        await original.cli("backup", "target", "add", "--recovery-key-file=-", "main", url, stdin=key)
        await original.cli("backup", "run")
        await original.cli("backup", "verify")  # or the clone would begin with the first read-back, and its prune
        await original.close()
        original.terminate()
        await asyncio.to_thread(original.wait_stopped)
        await asyncio.to_thread(subprocess.run, ["cp", "-a", original.state_dir, clone.state_dir], check=True)
        await asyncio.gather(boot(original), boot(clone))

        await clone.cli("backup", "run")
        assert "two histories" in (await original.cli("backup", "run", check=False)).err
        issues = (await original.cli("alert", "issues", check=False)).out
        assert "swarmpy backup accept --state --target main" in issues
        await clone.cli("swarm", "leave", "--force")
        refused = await clone.cli("swarm", "restore", "--read-only", url, stdin=key, check=False)
        assert re.search("side by side.* from node .*; .* from node .*--backup", refused.err)

        await original.cli("backup", "accept", "--state", "--target", "main")
        await original.cli("backup", "run")
        assert "made by a clone" in (await original.cli("backup", "ls", "--state")).err
