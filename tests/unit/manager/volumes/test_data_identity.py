"""A replica starts on its own newest data, or waits."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.api.data_overrides import release_claims
from swarmpy.manager.dispatcher.endpoints import service_endpoint
from swarmpy.manager.store.tables import BACKUPS, CLUSTERS, NODES, SERVICE_VERSIONS, SERVICES, TASKS, VOLUME_CLAIMS
from swarmpy.manager.store.view import get_cluster
from swarmpy.manager.volumes import transitions
from swarmpy.manager.volumes.groups import required_copies
from swarmpy.manager.volumes.reports import left_behind_copy
from swarmpy.manager.volumes.transfers.existing_copies import use_copy
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.states import Availability, Defaults, NodeState, TaskState, VolumeAffinity
from swarmpy.model.storage.backup import BackupPoint, BackupStatus
from swarmpy.model.storage.volume_claim import OtherCopy
from swarmpy.model.storage.volume_copy import VolumeCopy
from swarmpy.reasons import Reason
from tests.support.store import put
from tests.support.volume_swarm import database, three_nodes

DATA = VolumeCopy(created_at=10.0, used_at=20.0, used_by="db/1", inode=7)
LOSSES = {
    "no volume": {},
    "a new volume of that name": {"db": VolumeCopy(created_at=30.0, inode=7)},
    "a snapshot of the disk": {"db": replace(DATA, used_at=15.0)},
    "an empty mount point": {"db": replace(DATA, inode=8, is_empty=True)},
}


@asynccontextmanager
async def stopped_database(defaults=Defaults.SAFE, **fields):
    """Yield a swarm whose database has written to `DATA` on node a, and was then scaled to zero."""
    async with three_nodes(defaults=defaults) as swarm:
        await swarm.report_copies("a", db=DATA)
        await swarm.deploy(database(**fields))
        assert swarm.nodes() == ["a"]
        await swarm.deploy(database(replicas=0, **fields))
        yield swarm


def only_claim(swarm):
    (claim,) = swarm.store.view().all(VOLUME_CLAIMS)
    return claim


@pytest.mark.parametrize("change", [{"state": NodeState.DOWN}, {"availability": Availability.DRAIN}])
@pytest.mark.parametrize(
    ("defaults", "fields", "waits"),
    [
        (Defaults.SAFE, {}, True),
        (Defaults.SAFE, {"volume_affinity": VolumeAffinity.PREFER}, False),
        (Defaults.SAFE, {"volume_affinity": VolumeAffinity.NONE}, False),
        (Defaults.SAFE, {"source": "/srv/db"}, False),
        (Defaults.SAFE, {"replicas": 2}, True),
        (Defaults.SAFE, {"replicas": 2, "max_replicas": 1}, False),
        (Defaults.DOCKER, {}, True),
    ],
)
async def test_by_default_only_replicas_with_the_only_copy_wait_for_their_node(defaults, fields, waits, change):
    async with three_nodes(defaults=defaults) as swarm:
        await swarm.deploy(database(**fields))
        await swarm.set_node("a", **change)
        await swarm.clock.advance(120)
        await swarm.settle()
        elsewhere = [task for task in swarm.running("db") if task.slot == 1 and task.node_id != "a"]
        assert bool(elsewhere) != waits


async def test_autoscaled_service_that_asks_to_spread_fails_over_at_one_replica():
    async with three_nodes(defaults=Defaults.SAFE) as swarm:
        await swarm.deploy(
            replace(
                database(max_replicas=1), autoscaling=AutoscalingPolicy(min_replicas=1, max_replicas=3, connections=50)
            )
        )
        await swarm.set_node("a", state=NodeState.DOWN)
        assert swarm.newest().node_id == "b"


@pytest.mark.parametrize("loss", LOSSES)
async def test_replica_waits_while_its_data_is_missing(loss):
    async with stopped_database() as swarm:
        await swarm.report_copies("a", **LOSSES[loss])
        await swarm.deploy(database())
        assert swarm.nodes() == []
        assert Reason.DATA_MISSING in swarm.newest().pending_causes
        assert "volume db), which is missing from node a" in swarm.newest().pending_reason
        await swarm.report_copies("a", db=DATA)
        assert swarm.nodes() == ["a"]


@pytest.mark.parametrize("copy", [replace(DATA, is_empty=True), replace(DATA, inode=8), replace(DATA, used_at=21.0)])
async def test_data_that_was_emptied_relocated_or_used_is_not_missing(copy):
    async with stopped_database() as swarm:
        await swarm.report_copies("a", db=copy)
        await swarm.deploy(database())
        assert swarm.nodes() == ["a"]


@pytest.mark.parametrize("name", ["db", "renamed"])
async def test_new_service_waits_for_the_missing_data_of_a_removed_one(name):
    async with stopped_database() as swarm:
        await swarm.remove("db")
        await swarm.report_copies("a")
        await swarm.deploy(database(name=name), "second")
        assert Reason.DATA_MISSING in swarm.newest("second").pending_causes


async def test_release_starts_the_replica_without_its_data():
    async with stopped_database() as swarm:
        await swarm.report_copies("a")
        await swarm.deploy(database())
        await swarm.store.update(partial(release_claims, "db", 0))
        await swarm.settle()
        assert swarm.nodes() == ["a"]
        assert "without its data" in swarm.newest().volume_warning
        new = VolumeCopy(created_at=40.0, inode=9)
        await swarm.report_copies("a", db=new)
        assert (only_claim(swarm).copy, only_claim(swarm).is_missing) == (new, False)


@pytest.mark.parametrize(("created_at", "starts"), [(DATA.created_at, True), (30.0, False)])
async def test_only_the_removal_of_that_very_copy_gives_it_up(created_at, starts):
    async with stopped_database() as swarm:
        await swarm.report_copies("a", removed=[VolumeCopy(created_at).removal_key("db")])
        await swarm.deploy(database())
        assert bool(swarm.nodes()) == starts


async def test_replica_that_prefers_its_data_starts_without_it_and_says_so():
    async with stopped_database(volume_affinity=VolumeAffinity.PREFER) as swarm:
        await swarm.report_copies("a")
        await swarm.deploy(database(volume_affinity=VolumeAffinity.PREFER))
        assert swarm.nodes() == ["a"]
        assert "missing from node a" in swarm.newest().volume_warning


async def test_identity_survives_a_task_that_is_recorded_after_the_disk_has_failed():
    async with stopped_database() as swarm:
        swarm.recorder.set_volumes("a", None)
        await swarm.deploy(database())
        await swarm.report_copies("a")
        assert only_claim(swarm).is_missing


async def test_data_stays_missing_if_a_task_that_ran_on_it_is_reported_late():
    async with stopped_database() as swarm:
        await swarm.report_copies("a")
        await swarm.deploy(database())
        await put(swarm.store, TASKS, replace(swarm.newest(), node_id="a", state=TaskState.FAILED, exit_code=1))
        await swarm.settle()
        assert (only_claim(swarm).copy, only_claim(swarm).is_missing) == (DATA, True)


@pytest.mark.parametrize(
    ("copy", "expected"),
    [
        (VolumeCopy(created_at=30.0, transfer_id="move"), OtherCopy("b", is_newer=True)),
        (VolumeCopy(created_at=5.0, used_at=30.0, used_by="db/1"), OtherCopy("b", is_newer=True)),
        (VolumeCopy(created_at=30.0), OtherCopy("b")),
        (VolumeCopy(created_at=30.0, is_empty=True), None),
    ],
)
async def test_missing_claim_names_a_copy_on_another_node(copy, expected):
    async with stopped_database() as swarm:
        await swarm.report_copies("a")
        await swarm.report_copies("b", db=copy)
        assert only_claim(swarm).other_copy == expected


async def test_reader_waits_with_the_writer_whose_data_is_missing():
    reader = database(name="reader")
    mounts = (replace(reader.task.container.mounts[0], read_only=True),)
    reader = replace(reader, task=replace(reader.task, container=replace(reader.task.container, mounts=mounts)))
    async with stopped_database() as swarm:
        await swarm.report_copies("a")
        await swarm.deploy(database())
        await swarm.deploy(reader)
        assert swarm.nodes("reader") == []
        await swarm.report_copies("a", db=DATA)
        assert swarm.nodes("reader") == swarm.nodes() == ["a"]
        view, task = swarm.store.view(), swarm.newest("reader")
        assert required_copies(view, task, view.get(SERVICE_VERSIONS, task.service_version_id)) == {"db": DATA}


@pytest.mark.parametrize(
    ("fields", "expected"),
    [({}, ("db",)), ({"replicas": 2}, ("db",)), ({"replicas": 2, "max_replicas": 1}, ()), ({"source": "/srv"}, ())],
)
async def test_prune_skips_the_volumes_that_a_service_waits_for(fields, expected):
    async with three_nodes(defaults=Defaults.SAFE) as swarm:
        await swarm.deploy(database(**fields))
        service = replace(swarm.store.view().get(SERVICES, "db"), has_safe_defaults=True)
        assert service_endpoint(service).volumes == expected


def issues(swarm):
    return [
        one for one in find_issues(Observations(swarm.store.view(), swarm.clock.now())).issues if one.kind == "service"
    ]


async def test_missing_data_is_one_issue_whose_remedies_depend_on_the_other_copies():
    async with stopped_database() as swarm:
        await swarm.report_copies("a")
        await swarm.deploy(database())
        (issue,) = issues(swarm)
        assert (issue.condition, issue.cause) == (
            "data_missing",
            "db.1 waits: node a no longer has the newest data of volume db",
        )
        assert [one.command for one in issue.remedies] == [("service", "abandon-data", "db.1")]
        await swarm.report_copies("b", db=VolumeCopy(created_at=30.0, transfer_id="move"))
        remedy, _ = issues(swarm)[0].remedies
        assert (remedy.command, remedy.gives_up_data) == (("volume", "adopt", "--node", "b", "db"), False)


@pytest.mark.parametrize(("used_at", "starts"), [(15.0, True), (30.0, False)])
async def test_restored_swarm_waits_for_all_nodes_and_refuses_a_copy_that_one_has_overtaken(used_at, starts):
    async with stopped_database() as swarm:
        view = swarm.store.view()
        node = view.get(NODES, "b")
        await put(swarm.store, NODES, replace(node, description=replace(node.description, capabilities=("container",))))
        await put(swarm.store, CLUSTERS, replace(get_cluster(view), recovered_at=swarm.clock.now() + 0.5))
        await put(swarm.store, VOLUME_CLAIMS, replace(only_claim(swarm), is_unchecked=True))
        await swarm.deploy(database())
        await swarm.report_copies("a", db=DATA)
        await swarm.report_copies("c")
        assert "nodes are reconnecting" in swarm.newest().pending_reason
        await swarm.report_copies("b", db=VolumeCopy(created_at=5.0, used_at=used_at, used_by="db/1"))
        assert bool(swarm.nodes()) == starts
        await swarm.report_copies("b")
        assert bool(swarm.nodes()) == starts, "the loss of the later copy does not make the earlier one current"


@pytest.mark.parametrize("keeps", [True, False])
async def test_replica_that_has_run_through_a_restore_keeps_its_copy(keeps):
    async with three_nodes() as swarm:
        await swarm.report_copies("a", db=DATA)
        await swarm.deploy(database())
        cluster = get_cluster(swarm.store.view())
        await put(swarm.store, CLUSTERS, replace(cluster, recovered_at=swarm.clock.now() + 0.5))
        swarm.recorder.set_running_tasks("a", {swarm.newest().id} if keeps else set())
        await swarm.report_copies("a", db=DATA)
        await swarm.report_copies("b", db=VolumeCopy(created_at=5.0, used_at=30.0, used_by="db/1"))
        assert [issue.cause for issue in issues(swarm)] == keeps * ["db.1 was started without its volume db on node b"]
        await swarm.deploy(database(image="db:2"))
        assert [task.spec_version for task in swarm.running("db")] == [2 if keeps else 1]


async def test_copy_that_a_replica_waits_for_is_not_reported_as_left_behind():
    async with stopped_database() as swarm:
        later = VolumeCopy(created_at=25.0, used_at=30.0, used_by="db/1")
        left = left_behind_copy(only_claim(swarm), "b", "b", later, swarm.clock.now())
        await swarm.report_copies("b", db=later)
        await swarm.store.update(lambda tx: transitions.leave_behind(tx, left))
        await swarm.report_copies("a")
        await swarm.deploy(database())
        assert {issue.condition for issue in issues(swarm)} == {"data_missing"}
        await swarm.store.update(partial(release_claims, "db", 0))
        await swarm.settle()
        assert "data_left_behind" in {issue.condition for issue in issues(swarm)}


async def test_newer_copy_is_offered_once_a_node_that_the_accepted_state_lacks_has_joined_again():
    async with stopped_database() as swarm:
        await swarm.store.update(lambda tx: transitions.mark_outdated(tx, only_claim(swarm), "former id of c"))
        await swarm.deploy(database())
        await swarm.report_copies("a", db=replace(DATA, used_at=50.0))
        await swarm.report_copies("b", db=VolumeCopy(created_at=5.0, used_at=6.0, used_by="db/1"))
        await swarm.report_copies("c", db=VolumeCopy(created_at=30.0, used_at=40.0, used_by="db/1"))
        assert swarm.nodes() == []
        remedy = issues(swarm)[0].remedies[0]
        assert (remedy.command, remedy.gives_up_data) == (("volume", "adopt", "--node", "c", "db"), False)


async def test_newer_copy_follows_a_machine_that_has_left_and_joined_again():
    async with stopped_database() as swarm:
        await swarm.store.update(lambda tx: transitions.mark_outdated(tx, only_claim(swarm), "b"))
        await swarm.report_copies("a", db=DATA)
        await swarm.set_node("b", state=NodeState.DOWN)
        await swarm.report_copies("c", db=VolumeCopy(created_at=5.0, used_at=6.0, used_by="db/1"))
        assert only_claim(swarm).other_copy == OtherCopy("b", is_newer=True)
        node = swarm.store.view().get(NODES, "c")
        await put(swarm.store, NODES, replace(node, spec=replace(node.spec, name="b"), created_at=node.created_at + 1))
        await swarm.report_copies("c", db=VolumeCopy(created_at=30.0, used_at=40.0, used_by="db/1"))
        assert only_claim(swarm).other_copy == OtherCopy("c", is_newer=True)


async def test_earlier_copy_is_not_newer_than_a_restored_one_that_was_lost_before_its_first_use():
    async with stopped_database() as swarm:
        restored = VolumeCopy(created_at=40.0, transfer_id="restore")
        await put(swarm.store, VOLUME_CLAIMS, replace(only_claim(swarm), copy=restored))
        await swarm.report_copies("a", db=DATA)
        assert only_claim(swarm).other_copy == OtherCopy("a", is_newer=False)


@pytest.mark.parametrize("node", ["a", "b"])
async def test_copy_made_by_hand_can_be_adopted(node):
    async with stopped_database() as swarm:
        await swarm.report_copies("a")
        await swarm.deploy(database())
        await swarm.report_copies(node, db=VolumeCopy(created_at=30.0))
        assert swarm.nodes() == []
        assert await swarm.store.update(
            lambda tx: use_copy(tx, "db", tx.get(NODES, node), VolumeCopy(created_at=30.0))
        ) == ["db.1"]
        await swarm.settle()
        assert swarm.nodes() == [node]
        assert not swarm.newest().volume_warning


async def test_adoption_takes_a_replica_only_from_a_node_that_is_down():
    async with stopped_database() as swarm:
        await swarm.deploy(database())
        with pytest.raises(SwarmError, match=r"db\.1 is using volume db on node a"):
            await swarm.store.update(lambda tx: use_copy(tx, "db", tx.get(NODES, "b"), VolumeCopy(created_at=30.0)))
        await swarm.set_node("a", state=NodeState.DOWN)
        await swarm.store.update(lambda tx: use_copy(tx, "db", tx.get(NODES, "b"), VolumeCopy(created_at=30.0)))
        await swarm.settle()
        assert [task.node_id for task in swarm.tasks("db") if task.is_wanted] == ["b"]


@pytest.mark.parametrize(
    ("name", "copy", "follows"), [("a", DATA, True), ("clone", DATA, False), ("a", replace(DATA, used_at=15.0), False)]
)
async def test_replica_follows_a_machine_that_has_joined_again_with_its_data(name, copy, follows):
    async with stopped_database() as swarm:
        await swarm.deploy(database())
        await swarm.set_node("a", state=NodeState.DOWN)
        node = swarm.store.view().get(NODES, "b")
        described = replace(node.description, hostname=name)
        await put(swarm.store, NODES, replace(node, spec=replace(node.spec, name=name), description=described))
        await swarm.report_copies("b", db=copy)
        assert [task.node_id for task in swarm.tasks("db") if task.is_wanted] == ["b" if follows else "a"]


async def test_replica_that_a_constraint_keeps_from_its_data_is_offered_a_move():
    async with stopped_database() as swarm:
        await swarm.deploy(database(constraints=("node.id==b",)))
        assert "run `swarmpy volume move db --to NODE`; to start without" in swarm.newest().pending_reason


async def test_replica_on_a_removed_node_is_pointed_to_its_backup():
    async with stopped_database() as swarm:
        await put(swarm.store, BACKUPS, BackupStatus(id="db", volume="db", latest=BackupPoint(id="1")))
        await swarm.remove_node("a")
        await swarm.deploy(database())
        assert "the node was removed; to restore it, see `swarmpy alert issues`" in swarm.newest().pending_reason


async def test_new_copy_that_is_lost_before_its_first_task_is_missing():
    async with stopped_database() as swarm:
        await swarm.report_copies("b")
        await swarm.store.update(lambda tx: use_copy(tx, "db", tx.get(NODES, "b"), VolumeCopy(created_at=30.0)))
        await swarm.deploy(database())
        assert "missing from node b" in swarm.newest().pending_reason
