"""Starting this release on state directories of earlier releases: tasks, containers and the swarm are kept."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path

import pytest

from scripts.cluster import Cluster, Namespaces, Node, until
from scripts.keep_state import LOCAL, NODE, ROWS, local_objects, read_unlock_key
from scripts.sample_state.volumes import BACKED_UP
from swarmpy.errors import SwarmError
from swarmpy.model import features
from swarmpy.model.alerts import ReceiverKind
from swarmpy.model.config import ConfigSpec
from swarmpy.model.deploys import DeployResult
from swarmpy.model.hook import is_hook_job
from tests.support.managers import wait_for_tasks
from tests.support.release_states import STATES, level_of, missing_fields, unpack_at_original_path

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]
NEEDS_OF_LEVEL_8 = pytest.mark.needs("mesh", "haproxy", "restic")
ARCHIVES = [
    pytest.param(path, id=f"level-{level_of(path)}", marks=NEEDS_OF_LEVEL_8 if level_of(path) >= 8 else ())
    for path in STATES
]


@pytest.mark.parametrize("archive", ARCHIVES)
async def test_node_resumes_from_state_of_an_earlier_release(archive: Path) -> None:
    with unpack_at_original_path(archive) as root:
        cluster = Cluster(network=Namespaces(), root=root, environ={**os.environ, "SWARMPY_CONTAINERD": ""})
        node = cluster.new_node()
        (root / NODE).rename(node.state_dir)
        stored = json.loads((root / ROWS).read_text())
        try:
            node.start()
            await node.ready()
            if unlock_key := read_unlock_key(root):
                await node.cli("swarm", "unlock", stdin=unlock_key.encode())
            cluster.managers.append(node)
            names = (row["spec"]["name"] for row in stored["services"].values())
            await _goes_on(cluster, node, {name for name in names if not is_hook_job(name)})
            if (root / LOCAL).exists():
                await _has_its_data(cluster, node, json.loads((root / LOCAL).read_text()))
            else:
                await _keeps_hostnames_of_level_5(node)
            if level_of(archive) >= 10:
                await node.cli("node", "reboot", "--cancel")  # other operations wait for node3 to come back
            if level_of(archive) >= 8:
                await _has_what_level_8_added(cluster, node, stored)
            if level_of(archive) >= 9:
                await wait_for_tasks(cluster, "site_pages", 1)
                assert "Add the site" in (await node.cli("stack", "history", "site")).out
            if level_of(archive) >= 10:
                await _has_what_level_10_added(cluster, node)
            if level_of(archive) >= 11:
                await _has_what_level_11_added(node)
        finally:
            await cluster.close()
            try:
                await asyncio.to_thread(cluster.stop)
            finally:
                await asyncio.to_thread(cluster.discard)


async def _goes_on(cluster: Cluster, node: Node, services: set[str]) -> None:
    async def leads() -> bool:
        try:
            return (await node.client.cluster.get()).cluster.feature_level == features.LEVEL
        except SwarmError:
            return False

    await until(leads, what="the manager leads, and the cluster is at this release's level")
    assert {listed.service.name for listed in await node.client.services.list()} == services
    await wait_for_tasks(cluster, "web", 3)
    await wait_for_tasks(cluster, "box", 2)
    assert (await node.cli("config", "inspect", "settings", "--format", "{{.Spec.Name}}")).out == "settings\n"
    assert (await node.client.configs.create(ConfigSpec(name="later", data=b"x"))).name == "later"

    async def are_there() -> bool:
        listed = (await node.cli("ps", "-a", "--format", "{{.Names}} {{.Status}}")).out.splitlines()
        shown = dict(line.split(maxsplit=1) for line in listed)
        return shown["single"].startswith("Up") and shown["ended"].startswith("Exited (7)")

    await until(are_there, what="the single containers are as they were")


async def _has_its_data(cluster: Cluster, node: Node, stored) -> None:
    await wait_for_tasks(cluster, "files", 1)
    assert missing_fields(stored, await local_objects(node)) == []


async def _has_what_level_8_added(cluster: Cluster, node: Node, stored) -> None:
    (before,) = (row for row in stored["nodes"].values() if row["description"]["hostname"] == node.name)
    row = await node.client.nodes.get(node.name)
    assert (row.data_addr, row.description.mesh.public_key) == (before["data_addr"], before["mesh"]["public_key"])
    await wait_for_tasks(cluster, "shop_web", 1)  # from a swarm image
    assert "last words" in (await node.cli("service", "logs", "talker")).out  # a removed service
    await node.cli("volume", "restore", "--as", "again", "--node", node.name, "ledger")
    restored = Path((await node.client.volumes.get("again")).mountpoint, "saved")
    assert await asyncio.to_thread(restored.read_text) == BACKED_UP


async def _has_what_level_10_added(cluster: Cluster, node: Node) -> None:
    """A deploy was waiting for a canary's promotion. This release must restart the canary, and can undo the deploy."""

    async def is_undone() -> bool:
        return (await node.client.deploys.list("blog"))[0].result is DeployResult.ROLLED_BACK

    service = (await node.client.services.get("wiki_db")).service
    assert (service.image_volumes, service.acknowledged_files) == (("/data",), ("/lost.db",))
    await wait_for_tasks(cluster, "blog_web", 2)
    assert (await node.client.deploys.list("blog"))[0].is_active
    await node.cli("service", "abort", "--detach", "blog_web")
    await until(is_undone, what="the deploy that the earlier release began is undone")
    await wait_for_tasks(cluster, "blog_web", 1)
    await wait_for_tasks(cluster, "blog_old", 1)  # a successful deploy would have pruned it


async def _has_what_level_11_added(node: Node) -> None:
    assert (await node.client.cluster.get()).cluster.spec.edge.proxy_protocol.sources
    assert any(receiver.kind == ReceiverKind.EMAIL for receiver in await node.client.alerts.list())
    assert (await node.client.nodes.get("node3")).description.program_faults


async def _keeps_hostnames_of_level_5(node: Node) -> None:
    """That release named a container after its own id. One of these was restarted since, the other was not."""
    for name in ("single", "ended"):
        container = await node.client.containers.get(name)
        shown = await node.cli("inspect", "--format", "{{.Config.Hostname}}", name)
        assert shown.out == f"{container.id[:12]}\n"
