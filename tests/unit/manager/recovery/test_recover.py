"""Tests of recovery to a single manager, including a crash at every step."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.snapshots import save_snapshot
from swarmpy.manager.membership.member_record import RaftMemberRecord
from swarmpy.manager.raft.log.disk import Disk
from swarmpy.manager.raft.log.replay import replay
from swarmpy.manager.raft.types import ConfState, LogMetadata
from swarmpy.manager.recovery.recover import recover
from swarmpy.manager.recovery.source import RecoverySource, read_log
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import (
    ALERT_RECEIVERS,
    BACKUP_TARGETS,
    CLUSTERS,
    CONFIGS,
    NODES,
    SERVICES,
    UPGRADES,
    VOLUME_CLAIMS,
    VOLUME_TRANSFERS,
)
from swarmpy.model import features
from swarmpy.model.alerts.receivers import AlertReceiver, ReceiverKind
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeDescription, NodeSpec
from swarmpy.model.cluster.reboot import NodeReboot
from swarmpy.model.cluster.recovery import (
    ORDER_FILE,
    REPORT_FILE,
    STATE_FILE,
    RecoveryKind,
    RecoveryOrder,
    RecoveryReport,
)
from swarmpy.model.cluster.upgrade import UPGRADE_ID, NodeUpgrade, Upgrade
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import NodeRole, NodeState
from swarmpy.model.storage.backup_target import BackupTarget, Ownership
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.model.workload.helper_services import loader_name
from swarmpy.model.workload.service import Service
from swarmpy.security.identity import Identity
from swarmpy.util.files import write_atomic
from tests.support.clock import FakeClock
from tests.support.recovery import CrashingDisk, SimulatedCrash, counting_bytes, make_sealer, write_log
from tests.support.store import FakeProposer, put, running_store

CLUSTER: Final = Cluster(id="cluster1", next_raft_id=4, feature_level=features.LEVEL)
NOW_S: Final = 1_700_000_000.0
FORCE: Final = RecoveryOrder(id="order1", kind=RecoveryKind.FORCE)
RESTORE: Final = RecoveryOrder(id="order2", kind=RecoveryKind.RESTORE, hostname="m9")
ADDR: Final = "10.0.0.1:2377"


def manager(number: int) -> Node:
    status = ManagerStatus(raft_id=number, addr=f"10.0.0.{number}:2377", leader=number == 2, reachable=True)
    return Node(
        id=f"n{number}",
        spec=NodeSpec(role=NodeRole.MANAGER),
        description=NodeDescription(hostname=f"m{number}"),
        state=NodeState.READY,
        manager=status,
    )


def identity(node_id: str = "n1", cluster_id: str = "cluster1") -> Identity:
    return Identity(
        cluster_id=cluster_id, node_id=node_id, role=NodeRole.MANAGER, key_pem=b"", cert_pem=b"", root_pem=b""
    )


async def fill(store: Store) -> None:
    await put(store, CLUSTERS, CLUSTER)
    worker = Node(id="w1", state=NodeState.READY, boot_id="b", reboot=NodeReboot(boot_id="b"))
    await put(store, NODES, manager(1), manager(2), manager(3), worker)
    await put(store, CONFIGS, Config(id="c1", spec=ConfigSpec(name="first", data=b"x")))
    await put(store, CONFIGS, Config(id="c2", spec=ConfigSpec(name="second", data=b"y")))


@pytest.fixture
async def entries() -> list[bytes]:
    """Four entries: the cluster, its nodes, and two configs."""
    log = FakeProposer()
    async with running_store(log) as store:
        await fill(store)
    return log.log


@pytest.fixture
async def snapshot() -> bytes:
    """A snapshot file of the same state."""
    async with running_store() as store:
        await fill(store)
        return b"".join([piece async for piece in save_snapshot(store, 6, NOW_S)])


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "manager"
    path.mkdir()
    return path


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def give(directory: Path, order: RecoveryOrder) -> None:
    write_atomic(directory / ORDER_FILE, msgspec.msgpack.encode(order))


def run(directory: Path, disk: Disk | None = None, who: Identity | None = None, level: int = features.LEVEL) -> None:
    recover(
        directory,
        who or identity(),
        ADDR,
        FakeClock(NOW_S),
        counting_bytes,
        feature_level=level,
        disk=disk or CrashingDisk(),
    )


def opened(directory: Path) -> tuple[RecoverySource, RecoveryReport, RaftMemberRecord]:
    """Return what the manager would start with."""
    report = msgspec.msgpack.decode((directory / "raft" / REPORT_FILE).read_bytes(), type=RecoveryReport)
    place = msgspec.msgpack.decode((directory / "place.msgpack").read_bytes(), type=RaftMemberRecord)
    source = read_log(CrashingDisk(), directory / "raft", make_sealer(directory), "cluster1")
    log = replay(CrashingDisk(), directory / "raft" / "wal", make_sealer(directory))
    assert log.metadata == LogMetadata("cluster1", place.member_id)
    assert log.mark.conf == ConfState(voters=(place.member_id,))
    assert (log.entries, log.torn) == ([], None)
    return source, report, place


def check_rows(source: RecoverySource, own: str, others: set[str]) -> None:
    (cluster,) = source.state.rows(CLUSTERS).all()
    assert cluster.next_raft_id == 5
    rows = {row.id: row for row in source.state.rows(NODES).all()}
    for node_id, row in rows.items():
        is_manager = node_id == own
        assert (row.manager is not None, row.spec.role is NodeRole.MANAGER) == (is_manager, is_manager), row
        up = NodeState.UNKNOWN if own == "n9" else NodeState.READY  # n9 has restored a snapshot
        assert row.state is (NodeState.DOWN if node_id in others or own == "n9" == node_id else up)
    status = rows[own].manager
    assert status is not None
    assert (status.raft_id, status.addr, status.leader) == (4, ADDR, True)
    assert not [row for row in rows.values() if row.boot_id], "what they have heard of is of another history"
    assert not [row for row in rows.values() if row.reboot], "a restored state must not reboot nodes again"
    assert all(rows[i].version == rows[i].spec_revision == source.state.revision for i in {own, *others})


@pytest.mark.parametrize("taken", [0, 2, 4])
def test_whole_log_is_kept_including_uncommitted_entries(directory: Path, entries: list[bytes], taken: int) -> None:
    committed = max(taken, 3)
    write_log(directory, LogMetadata("cluster1", 1), entries, committed=committed, snapshot=taken)
    give(directory, FORCE)
    run(directory)
    source, report, place = opened(directory)
    before = len(entries)
    assert (source.state.index, source.index, source.term) == (before + 1, before + 1, 2)
    assert {row.spec.name for row in source.state.rows(CONFIGS).all()} == {"first", "second"}
    check_rows(source, "n1", {"n2", "n3"})
    assert (report.order_id, report.member_id, place.member_id) == ("order1", 4, 4)
    old = directory / "raft.old-20231114T221320Z"
    unsure = (
        "kept: the last entry of its log (4 to 4), not known to be committed: clients may have "
        "been told that these writes failed"
    )
    sure = "every entry of its log was known to be committed; what other managers committed later is lost"
    assert report.kept == (
        f"kept: the state of this manager at revision {source.state.revision - 1}: 4 nodes, 0 services, 2 configs, "
        "0 networks, 0 tasks",
        unsure if committed == 3 else sure,
        "demoted managers: m2 (10.0.0.2:2377), m3 (10.0.0.3:2377); they are now workers, and down until they reconnect",
        "warning: former managers that restart with their old state may elect their own leader: "
        "first remove the `manager` directory from each one's state directory",
        f"the previous log is in {old}: remove it once the swarm is healthy",
    )
    assert read_log(CrashingDisk(), old, make_sealer(directory), "cluster1").index == before
    assert names(directory) == ["place.msgpack", "raft", "raft-key", old.name]


def test_entries_of_the_old_group_are_not_applied_after_recovery(directory: Path, entries: list[bytes]) -> None:
    write_log(directory, LogMetadata("cluster1", 1), entries[:3], committed=3)
    give(directory, FORCE)
    run(directory)
    source, _, _ = opened(directory)
    assert source.state.apply(source.index + 1, entries[3]) is None, "it was built on another state"


async def test_recovery_is_later_than_the_previous_one_even_if_the_clock_is_behind(directory: Path) -> None:
    log, before = FakeProposer(), msgspec.structs.replace(CLUSTER, recovered_at=NOW_S + 3600)
    async with running_store(log) as store:
        await put(store, CLUSTERS, before)
        await put(store, NODES, manager(1))
    write_log(directory, LogMetadata("cluster1", 1), log.log, committed=len(log.log))
    give(directory, FORCE)
    run(directory)
    (cluster,) = opened(directory)[0].state.rows(CLUSTERS).all()
    assert cluster.recovered_at > before.recovered_at, "the nodes' marks would halt the recovered swarm"
    assert cluster.identity != before.identity


def test_snapshot_file_is_restored_on_a_new_node(directory: Path, snapshot: bytes) -> None:
    (directory / STATE_FILE).write_bytes(snapshot)
    give(directory, RESTORE)
    run(directory, who=identity("n9"))
    source, report, _ = opened(directory)
    check_rows(source, "n9", {"n1", "n2", "n3"})
    own = source.state.rows(NODES).get("n9")
    assert own is not None
    assert (own.name, source.term) == ("m9", 6)
    assert report.kept == (
        f"kept: the state at revision {source.state.revision - 1}: 5 nodes, 0 services, 2 configs, 0 networks, 0 tasks",
        "kept: the swarm's id (cluster1), root certificate and join tokens: certificates remain valid",
        "not kept: changes made after 2023-11-14 22:13:20 UTC, and this node's previous identity",
        "demoted managers: m1 (10.0.0.1:2377), m2 (10.0.0.2:2377), m3 (10.0.0.3:2377); they are now workers, "
        "and down until they reconnect",
        "warning: former managers that restart with their old state may elect their own leader: "
        "first remove the `manager` directory from each one's state directory",
    )
    assert names(directory) == ["place.msgpack", "raft", "raft-key"]


@pytest.mark.parametrize("has_target", [False, True])
async def test_a_restored_swarm_with_backups_waits_for_its_data_and_writes_to_no_target(
    directory: Path, has_target: bool
) -> None:
    async with running_store() as store:
        await fill(store)
        await put(store, VOLUME_CLAIMS, VolumeClaim("db/1/w1/db", "db", 1, "db", "w1"))
        if has_target:
            await put(store, BACKUP_TARGETS, BackupTarget("t1", "main", "/mnt/backups"))
        write_atomic(directory / STATE_FILE, b"".join([piece async for piece in save_snapshot(store, 6, NOW_S)]))
    give(directory, RESTORE)
    run(directory, who=identity("n9"))
    state = opened(directory)[0].state
    assert [claim.is_pinned for claim in state.rows(VOLUME_CLAIMS).all()] == [has_target]
    assert [target.is_read_only for target in state.rows(BACKUP_TARGETS).all()] == [True] * has_target


def test_a_restored_worker_is_not_ready_until_it_connects(directory: Path, snapshot: bytes) -> None:
    (directory / STATE_FILE).write_bytes(snapshot)
    give(directory, RESTORE)
    run(directory, who=identity("n9"))
    worker = opened(directory)[0].state.rows(NODES).get("w1")
    assert (worker.status_text, worker.is_unconfirmed) == ("Unknown", True)


@pytest.mark.parametrize(("is_drill", "receivers"), [(False, len(ReceiverKind)), (True, 0)])
async def test_only_a_drill_starts_without_alert_receivers(directory: Path, is_drill: bool, receivers: int) -> None:
    async with running_store() as store:
        await fill(store)
        for kind in ReceiverKind:
            await put(store, ALERT_RECEIVERS, AlertReceiver(id=kind.name, name=kind.name, kind=kind, sealed_url=b"x"))
        write_atomic(directory / STATE_FILE, b"".join([piece async for piece in save_snapshot(store, 6, NOW_S)]))
    give(directory, msgspec.structs.replace(RESTORE, is_drill=is_drill))
    run(directory, who=identity("n9"))
    assert len(opened(directory)[0].state.rows(ALERT_RECEIVERS)) == receivers
    assert [cluster.is_drill for cluster in opened(directory)[0].state.rows(CLUSTERS).all()] == [is_drill]


async def test_a_restored_swarm_repeats_no_transfer(directory: Path) -> None:
    transfer = VolumeTransfer(id="t1", kind=TransferKind.RESTORE, volumes=("db",))
    async with running_store() as store:
        await fill(store)
        await put(store, VOLUME_TRANSFERS, transfer)
        for name in ("db", loader_name("db", transfer.id)):
            await put(store, SERVICES, Service(id=name, spec=ServiceSpec(name=name)))
        write_atomic(directory / STATE_FILE, b"".join([piece async for piece in save_snapshot(store, 6, NOW_S)]))
    give(directory, RESTORE)
    run(directory, who=identity("n9"))
    state = opened(directory)[0].state
    assert [(one.has_ended, bool(one.error)) for one in state.rows(VOLUME_TRANSFERS).all()] == [(True, True)]
    assert [service.name for service in state.rows(SERVICES).all()] == ["db"]


async def test_a_restored_swarm_has_a_new_identity_and_inherits_only_its_own_targets(directory: Path) -> None:
    async with running_store() as store:
        await fill(store)
        foreign = BackupTarget(id="b", name="b", url="/b", is_read_only=True, ownership=Ownership.FOREIGN)
        await put(store, BACKUP_TARGETS, BackupTarget(id="a", name="a", url="/a"), foreign)
        write_atomic(directory / STATE_FILE, b"".join([piece async for piece in save_snapshot(store, 6, NOW_S)]))
    give(directory, RESTORE)
    run(directory, who=identity("n9"))
    state = opened(directory)[0].state
    assert state.rows(CLUSTERS).get(CLUSTER.id).identity != CLUSTER.identity
    assert {one.id: (one.ownership, one.other_owner, one.is_read_only) for one in state.rows(BACKUP_TARGETS).all()} == {
        "a": (Ownership.INHERITED, CLUSTER.identity, True),
        "b": (Ownership.FOREIGN, "", True),
    }


def test_same_order_is_executed_once(directory: Path, entries: list[bytes]) -> None:
    write_log(directory, LogMetadata("cluster1", 1), entries, committed=4)
    for _ in range(2):
        give(directory, FORCE)
        run(directory)
    source, report, _ = opened(directory)
    assert (report.member_id, source.state.revision) == (4, len(entries) + 1)
    give(directory, msgspec.structs.replace(FORCE, id="again"))
    run(directory)
    _, report, _ = opened(directory)
    assert (report.order_id, report.member_id) == ("again", 5)
    assert len([name for name in names(directory) if name.startswith("raft.old-")]) == 2


def in_every_cut(tmp_path: Path, begin: Path, order: RecoveryOrder, who: Identity) -> int:
    """Cut the work off at every operation; the next start must end as if nothing had been. Return how often."""
    cut = 0
    while True:
        cut += 1
        directory = tmp_path / f"cut{cut}"
        shutil.copytree(begin, directory)
        give(directory, order)
        disk = CrashingDisk(cut)
        try:
            run(directory, disk, who)
        except SimulatedCrash:
            run(directory, CrashingDisk(), who)
        source, report, _ = opened(directory)
        check_rows(source, who.node_id, {"n1", "n2", "n3"} - {who.node_id})
        assert (report.order_id, report.member_id, source.state.revision) == (order.id, 4, source.state.index)
        assert not {"raft.new", ORDER_FILE, STATE_FILE} & set(names(directory)), cut
        shutil.rmtree(directory)
        if disk.operations < cut:
            return cut


@pytest.mark.slow
@pytest.mark.parametrize("taken", [0, 2])
def test_forced_recovery_survives_a_crash_at_any_step(
    tmp_path: Path, directory: Path, entries: list[bytes], taken: int
) -> None:
    write_log(directory, LogMetadata("cluster1", 1), entries, committed=4, snapshot=taken)
    assert in_every_cut(tmp_path, directory, FORCE, identity()) > 20


@pytest.mark.slow
def test_restore_survives_a_crash_at_any_step(tmp_path: Path, directory: Path, snapshot: bytes) -> None:
    (directory / STATE_FILE).write_bytes(snapshot)
    assert in_every_cut(tmp_path, directory, RESTORE, identity("n9")) > 20


def test_interrupted_recovery_is_dropped_if_the_order_is_withdrawn(
    tmp_path: Path, directory: Path, entries: list[bytes]
) -> None:
    write_log(directory, LogMetadata("cluster1", 1), entries, committed=4)
    for cut in range(1, 20):
        copy = tmp_path / f"cut{cut}"
        shutil.copytree(directory, copy)
        give(copy, FORCE)
        with pytest.raises(SimulatedCrash):
            run(copy, CrashingDisk(cut))
        was_swapped = not (copy / "raft").exists()
        (copy / ORDER_FILE).unlink()
        run(copy)
        assert (copy / "raft" / REPORT_FILE).exists() is was_swapped
        assert "raft.new" not in names(copy)


Damage = Callable[[Path], object]


def refused(directory: Path, order: RecoveryOrder, who: Identity, level: int = features.LEVEL) -> str:
    """Return why; all but the order and the key must be as before, and the next start an ordinary one."""
    before = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    give(directory, order)
    with pytest.raises(SwarmError) as caught:
        run(directory, who=who, level=level)
    assert caught.value.code is Code.FAILED_PRECONDITION
    after = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    after.pop(directory / "raft-key", None)
    assert after == {path: data for path, data in before.items() if path.name not in (STATE_FILE, "raft-key")}
    run(directory)
    return caught.value.message


def test_failed_forced_recovery_changes_nothing(directory: Path, entries: list[bytes]) -> None:
    lead = "a new cluster was not forced, and nothing was changed: "
    assert refused(directory, FORCE, identity()).startswith(f"{lead}there is no log in {directory}/raft/wal: ")
    write_log(directory, LogMetadata("cluster1", 1), entries, committed=4)
    assert refused(directory, FORCE, identity("n8")) == (
        f"{lead}the swarm state on this node does not include this node: it was removed from the swarm"
    )
    assert refused(directory, FORCE, identity(cluster_id="other")) == (
        f"{lead}{directory}/raft belongs to cluster cluster1, not to other"
    )
    assert refused(directory, FORCE, identity(), level=features.LAST_LEVEL) == (
        f"{lead}the state has feature level {features.LEVEL}, but this release supports {features.LAST_LEVEL}: "
        "install a newer release of swarmpy on this node"
    )


def test_manager_without_state_cannot_force_a_new_cluster(directory: Path) -> None:
    write_log(directory, LogMetadata("cluster1", 1), [], committed=0)
    assert refused(directory, FORCE, identity()) == (
        "a new cluster was not forced, and nothing was changed: "
        "this manager has not received the state of the swarm yet: recover the swarm from another manager"
    )


def test_corrupt_log_is_reported_and_not_recovered(directory: Path, entries: list[bytes]) -> None:
    write_log(directory, LogMetadata("cluster1", 1), entries, committed=4)
    (segment,) = (directory / "raft" / "wal").iterdir()
    data = bytearray(segment.read_bytes())
    data[700] ^= 1
    segment.write_bytes(data)
    assert f"{segment} is damaged at byte " in refused(directory, FORCE, identity())


def test_failed_restore_reports_the_reason(directory: Path, snapshot: bytes) -> None:
    file = directory / STATE_FILE
    file.write_bytes(snapshot[:-1])
    assert refused(directory, RESTORE, identity("n9")).startswith(
        f"the snapshot was not restored: {file} is truncated after {len(snapshot) - 1} bytes: "
    )
    file.write_bytes(snapshot)
    assert refused(directory, RESTORE, identity("n9", "other")) == (
        f"the snapshot was not restored: {file} is a snapshot of cluster cluster1, not of other"
    )


def test_full_disk_fails_before_anything_changes(directory: Path, entries: list[bytes]) -> None:
    class FullDisk(CrashingDisk):
        def step(self) -> None:
            super().step()
            if self.operations > 8:
                raise OSError(28, "No space left on device")

    write_log(directory, LogMetadata("cluster1", 1), entries, committed=4)
    give(directory, FORCE)
    with pytest.raises(SwarmError, match="nothing was changed: disk full on ") as caught:
        run(directory, FullDisk())
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert names(directory) == ["raft", "raft-key"]


def test_a_start_without_an_order_changes_nothing(directory: Path) -> None:
    run(directory)
    assert names(directory) == []


async def test_upgrade_that_was_in_progress_is_paused(directory: Path) -> None:
    log = FakeProposer()
    async with running_store(log) as store:
        await fill(store)
        await put(store, UPGRADES, Upgrade(UPGRADE_ID, nodes=(NodeUpgrade("w1"),)))
    write_log(directory, LogMetadata("cluster1", 1), log.log, committed=len(log.log), snapshot=0)
    give(directory, FORCE)
    run(directory)
    (upgrade,) = opened(directory)[0].state.rows(UPGRADES).all()
    assert upgrade.is_paused
