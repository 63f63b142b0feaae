"""A leader that opens the state of an older release."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.manager.leadership.consensus import LeaderTracker
from swarmpy.manager.leadership.initial_state import ClusterInitializer
from swarmpy.manager.raft.types import LeadershipStatus
from swarmpy.manager.store.tables import CLUSTERS, NODES, UPGRADES
from swarmpy.manager.store.view import cluster_level
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import ManagerStatus, Node
from swarmpy.model.cluster.upgrade import UPGRADE_ID, NodeUpgrade, Upgrade, UpgradeState, UpgradeStep
from swarmpy.model.features import LAST_LEVEL
from tests.support.clock import settle
from tests.support.raft_group import FakeGroup
from tests.support.store import put, running_store


@pytest.mark.parametrize(
    ("before", "has_ended", "after"),
    [
        (UpgradeState.UPGRADED, False, UpgradeState.FINALIZED),
        (UpgradeState.UPGRADING, False, UpgradeState.CANCELED),
        (UpgradeState.ROLLING_BACK, False, UpgradeState.CANCELED),
        (UpgradeState.ROLLED_BACK, True, UpgradeState.CANCELED),  # its skipped node could be rolled back again
    ],
)
async def test_one_write_raises_the_level_and_ends_an_old_upgrade(tmp_path, before, has_ended, after) -> None:
    nodes = (NodeUpgrade("absent", step=UpgradeStep.SKIPPED, attempt=1),)
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=9))
        await put(store, NODES, Node(id="absent", manager=ManagerStatus(raft_id=2, feature_level=9)))
        await put(store, UPGRADES, Upgrade(UPGRADE_ID, state=before, nodes=nodes, has_ended=has_ended))
        revision = store.revision
        for _ in range(2):
            await ClusterInitializer(store, tmp_path / "seed").run()
        assert (cluster_level(store.view()), store.revision) == (LAST_LEVEL, revision + 1)
        upgrade = store.view().get(UPGRADES, UPGRADE_ID)
        assert (upgrade.state, upgrade.has_ended, upgrade.nodes) == (after, True, nodes)


async def test_directories_in_old_state_join_backups_only_with_a_later_deploy(tmp_path) -> None:
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=12))
        revision = store.revision
        await ClusterInitializer(store, tmp_path / "seed").run()
        assert revision <= store.view().get(CLUSTERS, "c").finalized_revision <= store.revision


async def test_upgrade_from_the_last_release_is_left_alone(tmp_path) -> None:
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=LAST_LEVEL))
        await put(store, UPGRADES, Upgrade(UPGRADE_ID, state=UpgradeState.UPGRADED))
        revision = store.revision
        await ClusterInitializer(store, tmp_path / "seed").run()
        assert store.revision == revision


async def test_api_neither_writes_nor_reads_before_the_level_is_raised(tmp_path) -> None:
    async with running_store() as store, asyncio.TaskGroup() as group:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=LAST_LEVEL - 1))
        tracker = LeaderTracker(store, lambda: asyncio.sleep(0), FakeGroup().status)
        tracker.set_leadership(LeadershipStatus(is_leader=True, term=1, leader_id=1))
        read = group.create_task(tracker.read_barrier())
        await settle()
        assert (tracker.is_leader, read.done()) == (False, False)
        await ClusterInitializer(store, tmp_path / "seed").run()
        await settle()
        assert (tracker.is_leader, read.done()) == (True, True)
