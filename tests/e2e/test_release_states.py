"""Starting this release on state directories of earlier releases: tasks, containers and the swarm are kept."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from scripts.cluster import Cluster, Namespaces, Node, until
from scripts.keep_state import LOCAL, NODE, ROWS, SAVED, dump_rows, local_objects, read_state, read_unlock_key
from scripts.sample_state.volumes import BACKED_UP
from swarmpy.errors import SwarmError
from swarmpy.model import features
from swarmpy.model.alerts.receivers import ReceiverKind
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.workload.hook import is_hook_job
from tests.support.managers import wait_for_tasks
from tests.support.release_states import STATES, level_of, missing_fields, unpack_at_original_path

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]
NEEDS_OF_LEVEL_8 = pytest.mark.needs("mesh", "haproxy", "restic")
ARCHIVES = [
    pytest.param(path, id=f"level-{level_of(path)}", marks=NEEDS_OF_LEVEL_8 if level_of(path) >= 8 else ())
    for path in STATES
]
# The fields that users wrote, or that identify data. The others record activity, which continues after the start.
LASTING_FIELDS = {
    "clusters": ("spec", "data_key", "unlock_key"),
    "nodes": ("spec",),
    "services": ("spec", "spec_version", "previous_spec", "endpoint", "acknowledged_files", "image_volumes"),
    "service_versions": ("task", "ports"),
    "networks": ("spec", "subnet"),
    "volume_claims": ("source", "node_id"),
}
LASTING_TABLES = ("configs", "secrets", "payloads", "users", "sso_issuers", "issuer_keys", "alert_mutes", "adoptions")


@asynccontextmanager
async def _cluster_at(root: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(network=Namespaces(), root=root, environ={**os.environ, "SWARMPY_CONTAINERD": ""})
    try:
        yield cluster
    finally:
        await cluster.close()
        try:
            await asyncio.to_thread(cluster.stop)
        finally:
            await asyncio.to_thread(cluster.discard)


async def _open(node: Node, root: Path) -> None:
    node.start()
    await node.ready()
    if unlock_key := read_unlock_key(root):
        await node.cli("swarm", "unlock", stdin=unlock_key.encode())
    await _until_leading(node)


async def _stop(node: Node) -> None:
    await node.close()
    node.terminate()
    assert await asyncio.to_thread(node.wait_stopped) == []


@pytest.mark.parametrize("archive", ARCHIVES)
async def test_state_of_an_earlier_release_is_opened_used_and_opened_again(archive: Path) -> None:
    level = level_of(archive)
    with unpack_at_original_path(archive) as root:
        async with _cluster_at(root) as cluster:
            node = cluster.new_node()
            (root / NODE).rename(node.state_dir)
            stored = json.loads((root / ROWS).read_text())
            (root / "uploads").mkdir()  # level 12 mounts these from the node, outside its state directory
            (root / "uploads.db").write_text("rows")
            await _open(node, root)
            cluster.managers.append(node)
            assert await _service_names(node) == _stored_service_names(stored)
            await _keeps_working(cluster, node)
            if (root / LOCAL).exists():
                await _has_its_data(cluster, node, json.loads((root / LOCAL).read_text()))
            else:
                await _keeps_hostnames_of_level_5(node)
            await _stop(node)
            _assert_nothing_lost(stored, dump_rows(read_state(node.state_dir, read_unlock_key(root))))

            await _open(node, root)
            await wait_for_tasks(cluster, "box", 2)
            assert (await node.client.configs.get("later")).spec.data == b"x"
            if level >= 10:
                await node.cli("node", "reboot", "--cancel")  # other operations wait for node3 to come back
            if level >= 8:
                await _has_what_level_8_added(cluster, node, stored)
            if level >= 9:
                await wait_for_tasks(cluster, "site_pages", 1)
                assert "Add the site" in (await node.cli("stack", "history", "site")).out
            if level >= 10:
                await _has_what_level_10_added(cluster, node)
            if level >= 11:
                await _has_what_level_11_added(node)
            if level >= 12:
                await _has_what_level_12_added(cluster, node)
            if level >= 13:
                await _has_what_level_13_added(cluster, node)


@pytest.mark.parametrize("archive", ARCHIVES)
async def test_snapshot_of_an_earlier_release_is_restored(archive: Path) -> None:
    with unpack_at_original_path(archive) as root:
        async with _cluster_at(root) as cluster:
            node = cluster.new_node()
            node.start()
            await node.ready()
            await node.cli("swarm", "snapshot", "restore", str(root / SAVED))
            await _until_leading(node)
            stored = json.loads((root / ROWS).read_text())
            assert await _service_names(node) == _stored_service_names(stored)
            assert (await node.client.configs.get("settings")).spec.data == b"colour = red\n\x00\xff"


def _assert_nothing_lost(stored, found) -> None:
    """No new version of a service appears either, which is what would restart its tasks."""
    _remove_new_image_volume(stored, found)
    _remove_new_project_volumes(stored, found)
    lasting = {table: stored[table] for table in LASTING_TABLES if table in stored}
    for table, fields in LASTING_FIELDS.items():
        rows = stored.get(table, {}).items()
        lasting[table] = {key: {name: row[name] for name in fields if name in row} for key, row in rows}
    assert missing_fields(lasting, found) == []
    assert found["service_versions"].keys() == stored["service_versions"].keys()


def _remove_new_image_volume(stored, found) -> None:
    """The service `files` is outside a stack, so its anonymous volume becomes an image volume from level 13 on."""
    for key, service in found["services"].items():
        if service["spec"]["name"] == "files" and not stored["services"][key].get("image_volumes"):
            assert service["image_volumes"] == ["/anonymous"]
            service["image_volumes"] = []
            mounts = found["service_versions"][f"{key}.{service['spec_version']}"]["task"]["container"]["mounts"]
            assert mounts.pop()["source"].startswith("files-anonymous-")


def _remove_new_project_volumes(stored, found) -> None:
    """A version gains the mount of a project directory's volume when that directory begins to count as data."""
    for key, version in stored["service_versions"].items():
        targets = {directory["target"] for directory in version.get("sent_directories", ())}
        if targets and not version["task"]["container"]["mounts"]:
            mounts = found["service_versions"][key]["task"]["container"]["mounts"]
            mounts[:] = [mount for mount in mounts if not (mount["target"] in targets and "_files-" in mount["source"])]


async def _until_leading(node: Node) -> None:
    async def leads() -> bool:
        try:
            return (await node.client.cluster.get()).cluster.feature_level == features.LEVEL
        except SwarmError:
            return False

    await until(leads, what="the manager leads, and the cluster is at this release's level")


async def _service_names(node: Node) -> set[str]:
    return {listed.service.name for listed in await node.client.services.list()}


def _stored_service_names(stored) -> set[str]:
    return {name for row in stored["services"].values() if not is_hook_job(name := row["spec"]["name"])}


async def _keeps_working(cluster: Cluster, node: Node) -> None:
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
    # restic runs at low priority, so it gets little CPU time beside the other modules.
    await node.cli("volume", "restore", "--as", "again", "--node", node.name, "ledger", timeout_s=240.0)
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


async def _has_what_level_12_added(cluster: Cluster, node: Node) -> None:
    await wait_for_tasks(cluster, "gallery_app", 1)  # with a volume in place of ./data
    assert (await node.client.services.get("strict")).service.spec.kill_unhealthy
    worker = await node.client.nodes.get("node2")
    assert worker.clones and worker.former_boot_ids


async def _has_what_level_13_added(cluster: Cluster, node: Node) -> None:
    """What tasks wrote is back in the tasks, or on the node's disk where two versions had their own trees."""
    for service, path, text in (
        ("photos_app", "pages/upload.jpg", "uploaded"),
        ("photos_app", "pages/index.html", "hello"),
        ("notes_app", "notes.txt", "from the task"),
        ("writer", "upload.jpg", "uploaded"),
    ):
        (pid,) = (await wait_for_tasks(cluster, service, 1)).values()
        assert await asyncio.to_thread(Path(f"/proc/{pid}/root", path).read_text) == text, service
    await wait_for_tasks(cluster, "themes_app", 2)  # the canary too
    volumes = [Path(volume.mountpoint) for volume in await node.client.volumes.list() if not volume.driver]
    for prefix, name, text in (
        ("themes_", "upload-0.jpg", "uploaded"),
        ("themes_", "upload-1.jpg", "uploaded"),
        ("forgetful_rescued-", "notes.db", "rescued rows"),
    ):
        found = (path for volume in volumes if volume.parent.name.startswith(prefix) for path in volume.rglob(name))
        assert {path.read_text() for path in found} == {text}, name


async def _keeps_hostnames_of_level_5(node: Node) -> None:
    """That release named a container after its own id. One of these was restarted since, the other was not."""
    for name in ("single", "ended"):
        container = await node.client.containers.get(name)
        shown = await node.cli("inspect", "--format", "{{.Config.Hostname}}", name)
        assert shown.out == f"{container.id[:12]}\n"
