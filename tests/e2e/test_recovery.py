"""Disaster recovery after permanent loss of managers: restoring a snapshot, and forcing a new cluster."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from scripts.cluster import Cluster, Node, until
from swarmpy.backup.snapshot.reader import SnapshotFile
from swarmpy.client import Client
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log.wal import DEFAULT_SEGMENT_BYTES
from swarmpy.model.access.settings import AccessSpec
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import Node as NodeRow
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.states import Availability, NodeRole, NodeState
from swarmpy.util.addresses import USER_PORT
from tests.support.api import expect_error
from tests.support.snapshots import write
from tests.support.swarm import Swarm, process_spec
from tests.support.users import grant

pytestmark = [pytest.mark.e2e]

QUICK = ClusterSpec(heartbeat_period_s=0.5)
FORCE = ("swarm", "init", "--force-new-cluster")


async def save(node: Node, file: Path) -> Path:
    output = await node.cli("swarm", "snapshot", "save", str(file))
    assert output.out.startswith("Saved revision ")
    return file


async def refusal(node: Node, *words: str) -> str:
    output = await node.cli(*words, check=False)
    assert (output.status, output.out) == (1, "")
    return output.err.removeprefix("Error: ").removesuffix("\n")


async def row_by_id(client: Client, node_id: str) -> NodeRow:
    return next(row for row in await client.nodes.list() if row.id == node_id)


async def test_swarm_is_restored_from_a_snapshot_after_losing_its_manager() -> None:
    async with Swarm(2) as swarm:
        manager = swarm.manager
        old = (await manager.client.node.info()).node_id
        await swarm.set_availability("node1", Availability.DRAIN)
        await swarm.create(process_spec("web", "sleep", "1000", replicas=2))
        before = {task.id: task.pid for task in await swarm.running("web", 2)}
        file = await save(manager, swarm.root / "a.snap")
        await swarm.create(process_spec("late", "sleep", "1000"))
        await swarm.running("late", 1)

        await manager.cli("swarm", "leave", "--force")
        output = await manager.cli("swarm", "snapshot", "restore", str(file))
        await manager.close()
        new = (await manager.client.node.info()).node_id
        assert output.out.startswith(
            f"Swarm restored: current node ({new}) is now its manager, at {manager.address}:2377.\n\n"
            "- kept: the state at revision "
        )
        assert f"- demoted manager: node1 ({manager.address}:2377); it is now a worker" in output.out

        # The worker has the same certificate, and its tasks never stopped.
        await swarm.wait_for_node_state("node2", NodeState.READY)
        assert {task.id: task.pid for task in await swarm.running("web", 2)} == before
        assert [listed.service.name for listed in await swarm.client.services.list()] == ["web"]
        gone = await row_by_id(swarm.client, old)
        assert (gone.state, gone.manager, gone.spec.role) == (NodeState.DOWN, None, NodeRole.WORKER)
        own = await row_by_id(swarm.client, new)
        assert own.manager is not None
        assert (own.manager.raft_id, own.manager.leader) == (2, True)
        await manager.cli("node", "rm", old)
        await swarm.create(process_spec("next", "sleep", "1000"))
        await swarm.running("next", 1)
        assert not (manager.state_dir / "manager" / "restore.snapshot").exists()


async def test_a_snapshot_restores_the_user_port_and_the_tokens_that_were_valid_then() -> None:
    async with Cluster(spec=ClusterSpec(access=AccessSpec(port=USER_PORT))) as cluster:
        manager = cluster.manager
        await manager.client.users.create("anna", [grant("viewer", "shop")])
        revoked_before, revoked_after = [(await manager.client.tokens.create(name, user="anna")).text for name in "ab"]
        await manager.client.tokens.revoke("a")
        file = await save(manager, cluster.root / "a.snap")
        await manager.client.tokens.revoke("b")
        created_after = (await manager.client.tokens.create("c", user="anna")).text

        await manager.cli("swarm", "leave", "--force")
        await manager.cli("swarm", "snapshot", "restore", str(file))
        async with Client.connect_to(manager.address, revoked_after) as client:
            assert (await client.users.whoami()).grants == (grant("viewer", "shop"),)
        for token in (revoked_before, created_after):
            async with Client.connect_to(manager.address, token) as client:
                assert (await expect_error(client.users.whoami())).code is Code.UNAUTHENTICATED


async def test_rejected_restore_leaves_the_node_unchanged() -> None:
    async with Swarm(2) as swarm:
        free = await swarm.add("node3")
        file = await save(swarm.manager, swarm.root / "a.snap")
        restore = ("swarm", "snapshot", "restore", str(file))
        part = "This node is already part of a swarm: use `swarmpy swarm leave` to leave it before joining another"
        for node in swarm.nodes[:2]:
            assert await refusal(node, *restore) == part

        with SnapshotFile(file) as saved:
            broken = write(swarm.root / "b.snap", [b"this is no state"], saved.header)
        said = await refusal(free, "swarm", "snapshot", "restore", str(broken))
        assert said.startswith("the snapshot was not restored: the snapshot has an invalid file signature: ")
        assert (await free.client.node.info()).cluster_id == ""
        assert not (free.state_dir / "manager").exists()
        assert "manager" not in free.pids()

        assert await refusal(free, *FORCE) == (
            "This node is not part of a swarm: run `swarmpy swarm init` without --force-new-cluster to create one"
        )
        assert await refusal(swarm.nodes[1], *FORCE) == (
            "this node is a worker and has no copy of the swarm's state: run this on a manager"
        )
        assert await refusal(swarm.manager, *FORCE) == (
            "manager node1 is the swarm's leader, so no recovery is needed: --force-new-cluster is for a swarm whose "
            "managers have lost quorum; if quorum was lost only seconds ago, try again"
        )
        await swarm.join([free])


async def test_force_new_cluster_on_the_last_of_three_managers() -> None:
    async with Cluster(managers=3, workers=1, spec=QUICK) as cluster:
        first, *lost = cluster.managers
        worker = cluster.nodes[3]
        await cluster.client.configs.create(ConfigSpec(name="site", data=b"x"))
        with SnapshotFile(await save(lost[1], cluster.root / "a.snap")) as saved:
            assert saved.verify().header.objects["configs"] == 1
        for node in lost:
            node.power_off()

        async def forced() -> str:
            output = await first.cli(*FORCE, check=False)
            assert output.status == 0 or " is the swarm's leader, so no recovery is needed: " in output.err, output.err
            return output.out

        said = await until(forced, what="nobody leads any more, and the first manager begins anew")
        own = (await first.client.node.info()).node_id
        assert said.startswith(
            f"Swarm reinitialized: current node ({own}) is now its only manager.\n\n- kept: the state "
        )
        named = ", ".join(f"{node.name} ({node.address}:2377)" for node in lost)
        assert f"- demoted managers: {named}; they are now workers, and down until they reconnect\n" in said
        assert "- warning: former managers that restart with their old state may elect their own leader" in said
        assert len(list((first.state_dir / "manager").glob("raft.old-*"))) == 1

        assert [config.name for config in await cluster.client.configs.list()] == ["site"]
        await cluster.client.configs.create(ConfigSpec(name="more", data=b"y"))
        await _is(cluster, first, NodeState.READY, NodeRole.MANAGER)
        await _is(cluster, worker, NodeState.READY, NodeRole.WORKER)
        for node in lost:
            row = await _is(cluster, node, NodeState.DOWN, NodeRole.WORKER)
            assert row.manager is None

        # One that has lost what it stored is a worker, and so is one that has not: alone it has no quorum.
        shutil.rmtree(lost[0].state_dir / "manager")
        for node in lost:
            node.start()
        for node in lost:
            await node.ready()
            await _is(cluster, node, NodeState.READY, NodeRole.WORKER)
            await _has_no_manager(node)
        await first.cli("node", "promote", lost[0].name)

        async def votes() -> bool:
            row = await _is(cluster, lost[0], NodeState.READY, NodeRole.MANAGER)
            return row.manager is not None and not row.manager.learner

        await until(votes, what="the promoted one has a vote")
        await first.restart()
        assert sorted(config.name for config in await cluster.client.configs.list()) == ["more", "site"]


async def _is(cluster: Cluster, node: Node, state: NodeState, role: NodeRole) -> NodeRow:
    async def ask() -> NodeRow | None:
        try:
            rows = await cluster.list_nodes()
        except SwarmError:
            return None
        return next((r for r in rows if (r.name, r.state, r.spec.role) == (node.name, state, role)), None)

    return await until(ask, what=f"{node.name} is {state.name} as a {role.name}")


async def _has_no_manager(node: Node) -> None:
    async def ask() -> bool:
        return "manager" not in node.pids() and not (node.state_dir / "manager").exists()

    await until(ask, what=f"{node.name} runs no manager, and has nothing of one")


@contextlib.contextmanager
def small_disk(size_mb: int) -> Iterator[Path]:
    directory = Path(tempfile.mkdtemp(prefix="swarmpy-"))
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_mb}m", "none", directory], check=True)
    try:
        yield directory
    finally:
        subprocess.run(["umount", "-l", directory], check=True)
        directory.rmdir()


@pytest.mark.needs("root")
async def test_restore_on_a_full_disk_leaves_nothing() -> None:
    with small_disk((DEFAULT_SEGMENT_BYTES >> 20) // 2) as disk:
        async with Swarm(1, state_dirs={"node2": disk / "state"}) as swarm:
            file = await save(swarm.manager, swarm.root / "a.snap")
            small = await swarm.add("node2")
            said = await refusal(small, "swarm", "snapshot", "restore", str(file))
            assert said.startswith(f"the snapshot was not restored: disk full on {disk}/state/manager")
            assert not (disk / "state" / "manager").exists()
            await swarm.join([small])

            full = await refusal(swarm.manager, "swarm", "snapshot", "save", str(disk / "none" / "a.snap"))
            assert full == f"cannot write {disk}/none/a.snap: no such file or directory; nothing was saved"
            with (disk / "ballast").open("wb", buffering=0) as ballast, contextlib.suppress(OSError):
                while True:
                    ballast.write(bytes(1 << 16))
            full = await refusal(swarm.manager, "swarm", "snapshot", "save", str(disk / "a.snap"))
            assert full == f"cannot write {disk}/a.snap: no space left on device; nothing was saved"
            assert not list(disk.glob("a.snap*"))
            (disk / "ballast").unlink()
