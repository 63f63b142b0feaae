"""Tests of an upgrade's plan, the admins' requests and the leader's loop, with fake nodes."""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, not_found, precondition
from swarmpy.manager.membership.plan import next_feature_level
from swarmpy.manager.store.tables import CLUSTERS, NODES, UPGRADES
from swarmpy.manager.upgrades import requests
from swarmpy.manager.upgrades.loop import NODE_TIMEOUT_S, POLL_INTERVAL_S, UpgradeRunner
from swarmpy.manager.upgrades.plan import after_recovery
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Capability, ManagerStatus, Node, NodeDescription, NodeSpec, Platform
from swarmpy.model.cluster.upgrade import UPGRADE_ID, Upgrade, UpgradeAction, UpgradeArchive, upload_name
from swarmpy.model.states import Availability, NodeState
from tests.support.clock import FakeClock, settle
from tests.support.raft_group import FakeGroup
from tests.support.store import put, running_store

OLD = "0.9.0-old"
ARCHIVE = UpgradeArchive("0.10.0", "x86_64", "a" * 64)
NEW = ARCHIVE.release
DESCRIPTION = NodeDescription(
    engine_version="0.9.0", platform=Platform("linux", "x86_64"), capabilities=tuple(Capability)
)
RESUME, ROLLBACK, FINALIZE = UpgradeAction
VERSIONS = (
    "0.10.0.dev1",
    "0.10.0a2",
    "0.10.0b1",
    "0.10.0rc1",
    "0.10.0rc10",
    "0.10.0",
    "0.10.0.post1",
    "0.10.1rc1",
    "0.100.0",
)
FIVE = "m1 m2 m3 w1 w2"


class FakeNode:
    """A node's side of an upgrade. A switch takes two calls: one restarts the node, and the next has the outcome."""

    def __init__(self, name: str, restarts: list[str]) -> None:
        self.running, self.skip_reason, self.stage_error = OLD, "", ""
        self.broken_releases: set[str] = set()
        self.is_reachable, self.has_archive, self.was_pruned = True, False, False
        self._name, self._restarts, self._attempt = name, restarts, 0

    def _connect(self) -> None:
        if not self.is_reachable:
            raise SwarmError(Code.UNAVAILABLE, "no response")

    async def upload(self, path: Path, sha256: str) -> None:
        self.has_archive = True

    async def stage(self, archive: UpgradeArchive) -> tuple[str, str]:
        self._connect()
        if self.stage_error:
            raise precondition(self.stage_error)
        if not self.has_archive and not self.skip_reason:
            raise not_found("not uploaded")
        return self.running, self.skip_reason

    async def switch(self, release: str, attempt: int, *, may_restart: bool, may_confirm: bool) -> bool:
        self._connect()
        if self.running == release:
            return may_confirm
        if attempt == self._attempt:
            raise precondition(f"it returned to {self.running}")
        if may_restart:
            if self.skip_reason:
                raise precondition(self.skip_reason)
            self._attempt = attempt
            self._restarts.append(self._name)
            self.running = self.running if release in self.broken_releases else release
        return False

    async def prune(self) -> None:
        self._connect()
        self.was_pruned = True


@dataclasses.dataclass
class MovingLeader(FakeGroup):
    leader: int = 1

    def status(self):
        return replace(super().status(), member_id=self.leader, leader_id=self.leader)

    async def transfer(self, to: int = 0) -> None:
        self.leader = min(self.voters - self.silent - {self.leader})


class Swarm:
    """Managers are named m1, m2 and so on, after their Raft member ids."""

    def __init__(self, store, state_dir: Path) -> None:
        self.store, self.clock, self.raft = store, FakeClock(), MovingLeader(voters=set())
        self.nodes: dict[str, FakeNode] = {}
        self.restarts: list[str] = []
        self.archive_path = state_dir / upload_name(ARCHIVE.sha256)
        self._runner = UpgradeRunner(store, self.raft, self.clock, state_dir, lambda key: nullcontext(self.nodes[key]))
        self._running: asyncio.Task[None] | None = None

    @property
    def plan(self) -> Upgrade:
        return self.store.view().get(UPGRADES, UPGRADE_ID)

    @property
    def progress(self) -> str:
        return self.plan.summary.removeprefix("to 0.10.0, ")

    @property
    def messages(self) -> dict[str, str]:
        return {one.name: one.message for one in self.plan.nodes if one.message}

    @property
    def holds_level(self) -> bool:
        view = self.store.view()
        return next_feature_level(Cluster("c"), view.all(NODES), self.raft.status(), self.plan) is None

    async def join(self, name: str, **description) -> None:
        member_id = int(name[1:]) if name.startswith("m") else 0
        manager = ManagerStatus(raft_id=member_id, reachable=True, feature_level=features.LEVEL) if member_id else None
        self.raft.voters |= {member_id} - {0}
        self.nodes[name] = FakeNode(name, self.restarts)
        described = replace(DESCRIPTION, **description)
        row = Node(name, NodeSpec(name=name), state=NodeState.READY, description=described, manager=manager)
        await put(self.store, NODES, row)

    async def change(self, name: str, **fields) -> None:
        await put(self.store, NODES, replace(self.store.view().get(NODES, name), **fields))

    async def set_down(self, name: str, is_down: bool = True) -> None:
        self.nodes[name].is_reachable = not is_down
        await self.change(name, state=NodeState.DOWN if is_down else NodeState.READY)

    async def start(self, *archives: UpgradeArchive, unlock_key: str = "") -> None:
        def change(tx) -> None:
            upgrade = requests.start(tx, archives or [ARCHIVE], unlock_key, 0.0)
            (tx.update if upgrade.version else tx.create)(UPGRADES, upgrade)

        await self.store.update(change)

    async def control(self, action: UpgradeAction) -> None:
        await self.store.update(lambda tx: tx.update(UPGRADES, requests.control(tx, action)))

    async def run(self, seconds: float = 30.0) -> str:
        """Let the leader work for a while, and return the progress."""
        self._running = self._running or asyncio.create_task(self._runner.run())
        await self.clock.advance(seconds)
        assert not self._running.done(), self._running.exception()
        return self.progress

    async def run_until_restart_of(self, name: str) -> None:
        before = self.restarts.count(name)
        await self.run(0.0)
        for _ in range(100):
            if self.restarts.count(name) > before:
                return
            await self.run(POLL_INTERVAL_S)
        pytest.fail(f"{name} was not restarted: {self.progress}")

    async def stop_loop(self) -> None:
        if self._running is not None:
            self._running.cancel()
            await settle()
        self._running = None


@asynccontextmanager
async def swarm_of(names: str, state_dir: Path, **cluster) -> AsyncIterator[Swarm]:
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster("c", **{"feature_level": features.LEVEL, **cluster}))
        swarm = Swarm(store, state_dir)
        swarm.archive_path.parent.mkdir()
        swarm.archive_path.touch()
        for name in names.split():
            await swarm.join(name)
        try:
            yield swarm
        finally:
            await swarm.stop_loop()


@pytest.fixture
async def swarm(tmp_path: Path) -> AsyncIterator[Swarm]:
    async with swarm_of(FIVE, tmp_path) as five:
        yield five


async def upgraded(swarm: Swarm) -> None:
    await swarm.start()
    assert await swarm.run() == f"upgraded (not finalized): {len(swarm.nodes)} upgraded"
    swarm.restarts.clear()


@pytest.mark.parametrize(
    ("names", "order"),
    [(FIVE, "w1 m2 m3 m1 w2"), ("m1", "m1"), ("m1 m2", "m2 m1"), ("m1 w1 w2", "w1 m1 w2")],
)
async def test_one_worker_goes_first_and_the_leader_is_the_last_manager(tmp_path, names, order) -> None:
    async with swarm_of(names, tmp_path) as swarm:
        await swarm.start()
        await swarm.run_until_restart_of("m1")
        assert (swarm.raft.leader == 1) is ("m2" not in names)
        await swarm.run()
        assert swarm.restarts == order.split()
        assert {node.running for node in swarm.nodes.values()} == {NEW}


async def test_a_tenth_of_the_workers_switch_at_a_time(tmp_path) -> None:
    async with swarm_of("m1 " + " ".join(f"w{n:02}" for n in range(21)), tmp_path) as swarm:
        await swarm.start()
        await swarm.run_until_restart_of("w01")
        assert swarm.restarts == ["w00", "m1", "w01", "w02", "w03"]


async def test_level_is_held_and_releases_are_kept_until_finalized(swarm) -> None:
    await upgraded(swarm)
    assert swarm.holds_level
    assert not any(node.was_pruned for node in swarm.nodes.values())
    await swarm.control(FINALIZE)
    assert await swarm.run() == "finalized: 5 upgraded"
    assert (swarm.plan.has_ended, swarm.holds_level) == (True, False)
    assert all(node.was_pruned for node in swarm.nodes.values())
    with pytest.raises(SwarmError, match="was finalized"):
        await swarm.control(ROLLBACK)


async def test_every_node_restarts_once_however_often_the_leader_changes(swarm) -> None:
    await swarm.start()
    for _ in range(30):
        await swarm.run(0.0)
        await swarm.stop_loop()
        swarm.raft.leader = swarm.raft.leader % 3 + 1
    assert swarm.progress == "upgraded (not finalized): 5 upgraded"
    assert sorted(swarm.restarts) == FIVE.split()


async def test_failure_to_stage_cancels_the_upgrade_before_any_restart(swarm) -> None:
    swarm.nodes["w2"].stage_error = "the disk is full"
    await swarm.start()
    assert await swarm.run() == "canceled: 4 staged, 1 failed"
    assert (swarm.messages, swarm.restarts, swarm.plan.has_ended) == ({"w2": "the disk is full"}, [], True)


async def test_leader_without_the_archive_asks_for_it_and_the_same_command_resumes(swarm) -> None:
    await upgraded(swarm)
    swarm.archive_path.unlink()
    await swarm.join("w3")
    await swarm.control(RESUME)
    assert "(paused)" in await swarm.run()
    assert "run `swarmpy swarm upgrade ARCHIVE` again" in swarm.messages["w3"]
    swarm.archive_path.touch()
    await swarm.start()
    assert await swarm.run() == "upgraded (not finalized): 6 upgraded"


async def test_node_that_returns_pauses_the_upgrade_until_it_is_resumed(swarm) -> None:
    swarm.nodes["m2"].broken_releases = {NEW}
    await swarm.start()
    assert await swarm.run() == "upgrading (paused): 3 staged, 1 upgraded, 1 failed"
    with pytest.raises(SwarmError, match="not complete"):
        await swarm.control(FINALIZE)
    swarm.nodes["m2"].broken_releases = set()
    await swarm.control(RESUME)
    assert await swarm.run() == "upgraded (not finalized): 5 upgraded"
    assert swarm.restarts == ["w1", "m2", "m2", "m3", "m1", "w2"]


async def test_node_that_vanishes_in_its_switch_pauses_the_upgrade(swarm) -> None:
    await swarm.start()
    await swarm.run_until_restart_of("w1")
    await swarm.set_down("w1")
    assert await swarm.run(NODE_TIMEOUT_S + 1) == "upgrading (paused): 4 staged, 1 failed"
    await swarm.control(RESUME)
    assert await swarm.run() == "upgraded (not finalized): 4 upgraded, 1 skipped"


async def test_node_that_goes_down_is_skipped_until_the_upgrade_is_resumed(swarm) -> None:
    await swarm.start()
    await swarm.run_until_restart_of("w1")
    await swarm.set_down("w2")
    assert await swarm.run() == "upgraded (not finalized): 4 upgraded, 1 skipped"
    assert swarm.messages == {"w2": "it was down"}
    await swarm.set_down("w2", False)
    await swarm.control(RESUME)
    assert await swarm.run() == "upgraded (not finalized): 5 upgraded"


@pytest.mark.parametrize("removed", ["w1", "w2"], ids=["during its switch", "before its switch"])
async def test_removed_node_is_skipped(swarm, removed) -> None:
    await swarm.start()
    await swarm.run_until_restart_of("w1")
    await swarm.store.update(lambda tx: tx.delete(NODES, removed))
    assert await swarm.run() == "upgraded (not finalized): 4 upgraded, 1 skipped"
    assert swarm.messages == {removed: "it was removed from the swarm"}


async def test_nodes_that_join_meanwhile_are_upgraded_or_reported(swarm) -> None:
    await swarm.start()
    await swarm.run_until_restart_of("m2")
    await swarm.join("m4")
    await swarm.join("w3")
    await swarm.join("w4", platform=Platform("linux", "arm64"))
    await swarm.join("w5", engine_version="0.3.0", capabilities=())
    assert await swarm.run() == "upgraded (not finalized): 7 upgraded, 2 skipped"
    assert "needs an archive for arm64" in swarm.messages["w4"]
    assert "was not installed from a release archive" in swarm.messages["w5"]


async def test_drained_node_is_upgraded_and_stays_drained(swarm) -> None:
    await swarm.change("w1", spec=NodeSpec(name="w1", availability=Availability.DRAIN))
    await upgraded(swarm)
    assert swarm.store.view().get(NODES, "w1").spec.availability is Availability.DRAIN


async def test_node_that_runs_the_release_already_is_not_restarted(swarm) -> None:
    swarm.nodes["w1"].running = NEW
    await swarm.start()
    assert await swarm.run() == "upgraded (not finalized): 5 upgraded"
    assert swarm.restarts == ["w2", "m2", "m3", "m1"]


async def test_manager_that_the_quorum_needs_says_whom_it_waits_for(swarm) -> None:
    await swarm.start()
    await swarm.run_until_restart_of("m3")
    swarm.raft.silent = {2}
    assert await swarm.run(2 * NODE_TIMEOUT_S) == (
        "upgrading: 2 staged, 3 upgraded; m1 waits for manager m2 to respond, since a restart now would lose the "
        "quorum: start, unlock or demote m2"
    )
    version = swarm.plan.version
    await swarm.run()
    assert swarm.plan.version == version  # waiting writes nothing
    swarm.raft.silent = set()
    assert await swarm.run() == "upgraded (not finalized): 5 upgraded"
    assert swarm.messages == {}


async def test_quorum_that_is_lost_after_the_order_to_switch_is_reported_too(swarm) -> None:
    await swarm.start()
    await swarm.run_until_restart_of("w1")
    swarm.nodes["m2"].is_reachable = False
    assert "1 switching" in await swarm.run(5.0)
    swarm.nodes["m2"].is_reachable, swarm.raft.silent = True, {3}
    assert "m2 waits for manager m3" in await swarm.run()
    assert swarm.restarts == ["w1"]
    swarm.raft.silent = set()
    assert await swarm.run() == "upgraded (not finalized): 5 upgraded"
    assert swarm.messages == {}


async def test_rollback_restores_only_the_nodes_that_were_switched(swarm) -> None:
    await swarm.start()
    await swarm.run_until_restart_of("m2")
    await swarm.control(ROLLBACK)
    assert await swarm.run() == "rolled back: 3 staged, 2 restored"
    assert swarm.restarts == ["w1", "m2", "w1", "m2"]
    assert {node.running for node in swarm.nodes.values()} == {OLD}
    assert (swarm.plan.has_ended, swarm.holds_level) == (True, False)
    with pytest.raises(SwarmError, match="was rolled back"):
        await swarm.control(ROLLBACK)


async def test_rollback_skips_the_nodes_that_cannot_return_and_can_be_repeated_for_them(swarm) -> None:
    await upgraded(swarm)
    swarm.nodes["w1"].broken_releases = {OLD}
    swarm.nodes["m2"].skip_reason = "it opts out"
    await swarm.set_down("w2")
    await swarm.control(ROLLBACK)
    assert await swarm.run() == "rolled back: 2 restored, 3 skipped"
    assert swarm.messages == {"m2": "it opts out", "w1": f"it returned to {NEW}", "w2": "it was down"}
    assert [name for name, node in swarm.nodes.items() if node.was_pruned] == ["m1", "m3"]

    swarm.nodes["w1"].broken_releases, swarm.nodes["m2"].skip_reason = set(), ""
    await swarm.set_down("w2", False)
    await swarm.control(ROLLBACK)
    assert await swarm.run() == "rolled back: 5 restored"
    assert all(node.was_pruned and node.running == OLD for node in swarm.nodes.values())


async def test_node_that_a_rollback_has_skipped_is_restored_by_the_rollback_of_the_next_upgrade(swarm) -> None:
    await upgraded(swarm)
    await swarm.set_down("w2")
    await swarm.control(ROLLBACK)
    assert await swarm.run() == "rolled back: 4 restored, 1 skipped"
    await swarm.set_down("w2", False)
    await swarm.change("w2", description=replace(DESCRIPTION, engine_version=ARCHIVE.version))
    await upgraded(swarm)
    await swarm.control(ROLLBACK)
    assert await swarm.run() == "rolled back: 5 restored"
    assert {node.running for node in swarm.nodes.values()} == {OLD}


async def test_rollback_reports_a_node_that_has_no_previous_release(swarm) -> None:
    swarm.nodes["w1"].running = NEW
    await upgraded(swarm)
    await swarm.control(ROLLBACK)
    assert await swarm.run() == "rolled back: 4 restored, 1 skipped"
    assert "ran 0.10.0 before this upgrade" in swarm.messages["w1"]


@pytest.mark.parametrize("is_rollback", [False, True])
async def test_recovered_plan_restarts_no_node_until_it_is_resumed(swarm, is_rollback) -> None:
    await swarm.start()
    if is_rollback:
        await swarm.run()
        await swarm.control(ROLLBACK)
    await swarm.run_until_restart_of("m2")
    await swarm.stop_loop()
    await put(swarm.store, UPGRADES, after_recovery(swarm.plan))
    swarm.restarts.clear()
    assert "(paused)" in await swarm.run()
    assert swarm.restarts == []
    await swarm.control(RESUME)
    assert await swarm.run() == ("rolled back: 5 restored" if is_rollback else "upgraded (not finalized): 5 upgraded")


async def test_recovered_plan_does_not_downgrade_a_node_that_has_had_a_later_upgrade(swarm) -> None:
    await swarm.start()
    await swarm.run_until_restart_of("w1")
    await swarm.stop_loop()
    await put(swarm.store, UPGRADES, after_recovery(swarm.plan))
    await swarm.change("w2", description=replace(DESCRIPTION, engine_version="0.11.0"))
    await swarm.control(RESUME)
    assert await swarm.run() == "upgraded (not finalized): 4 upgraded, 1 skipped"
    assert "cannot be downgraded" in swarm.messages["w2"]


async def test_level_is_held_for_a_manager_that_a_rollback_has_skipped(tmp_path) -> None:
    async with swarm_of("m1 w1", tmp_path) as swarm:
        await upgraded(swarm)
        swarm.nodes["m1"].skip_reason = "it opts out"
        await swarm.control(ROLLBACK)
        assert await swarm.run() == "rolled back: 1 restored, 1 skipped"
        assert swarm.holds_level


async def test_rollback_pauses_if_a_node_vanishes_since_the_next_might_too(swarm) -> None:
    await upgraded(swarm)
    await swarm.control(ROLLBACK)
    await swarm.run_until_restart_of("w1")
    await swarm.set_down("w1")
    assert await swarm.run(NODE_TIMEOUT_S + 1) == "rolling back (paused): 4 upgraded, 1 failed"
    await swarm.control(RESUME)
    assert await swarm.run() == "rolled back: 4 restored, 1 skipped"


@pytest.mark.parametrize(
    ("archives", "message"),
    [
        ([replace(ARCHIVE, version="0.8.9")], "m1 runs 0.9.0, and cannot be downgraded to 0.8.9"),
        ([replace(ARCHIVE, architecture="aarch64")], "m1 needs an archive for x86_64"),
        ([ARCHIVE, replace(ARCHIVE, sha256="b" * 64)], "only one for each architecture"),
        ([ARCHIVE, UpgradeArchive("0.11.0", "aarch64", "b" * 64)], "archives of one version"),
        ([replace(ARCHIVE, sha256="../raft")], "64 hexadecimal digits"),
    ],
)
async def test_unsuitable_archives_are_refused(swarm, archives, message) -> None:
    with pytest.raises(SwarmError, match=message):
        await swarm.start(*archives)
    assert swarm.plan is None


@pytest.mark.parametrize(("older", "newer"), list(itertools.pairwise(VERSIONS)))
async def test_versions_are_ordered_as_in_pip(tmp_path, older, newer) -> None:
    async with swarm_of("m1", tmp_path) as swarm:
        await swarm.change("m1", description=replace(DESCRIPTION, engine_version=newer))
        with pytest.raises(SwarmError, match="cannot be downgraded"):
            await swarm.start(replace(ARCHIVE, version=older))
        await swarm.change("m1", description=replace(DESCRIPTION, engine_version=older))
        await swarm.start(replace(ARCHIVE, version=newer))


async def test_node_that_was_installed_with_pip_needs_no_archive(swarm) -> None:
    await swarm.join("w3", platform=Platform("linux", "armv7l"), capabilities=())
    await swarm.start()
    assert await swarm.run() == "upgraded (not finalized): 5 upgraded, 1 skipped"
    assert "was not installed from a release archive" in swarm.messages["w3"]


async def test_upgrade_is_refused_while_a_manager_is_down_or_another_upgrade_is_open(swarm) -> None:
    await swarm.set_down("m3")
    with pytest.raises(SwarmError, match="manager m3 is unreachable"):
        await swarm.start()
    await swarm.set_down("m3", False)
    await upgraded(swarm)
    with pytest.raises(SwarmError, match=r"the upgrade to 0\.10\.0 has not ended"):
        await swarm.start(UpgradeArchive("0.11.0", "x86_64", "b" * 64))


async def test_outdated_manager_is_upgraded_although_its_manager_has_stopped(swarm) -> None:
    status = replace(swarm.store.view().get(NODES, "m3").manager, reachable=False)
    await swarm.change("m3", manager=status)
    with pytest.raises(SwarmError, match="manager m3 is unreachable"):
        await swarm.start()
    await swarm.change("m3", description=replace(DESCRIPTION, engine_version="0.5.0"))
    await swarm.start()
    await swarm.run()
    assert swarm.nodes["m3"].running == NEW


async def test_autolocked_managers_are_upgraded_only_with_their_key(tmp_path) -> None:
    async with swarm_of("m1", tmp_path, unlock_key="key") as swarm:
        with pytest.raises(SwarmError, match="will need the unlock key"):
            await swarm.start(unlock_key="wrong")
        await swarm.start(unlock_key="key")
        assert await swarm.run() == "upgraded (not finalized): 1 upgraded"
