"""Volume affinity through the real orchestrator, scheduler, reaper and claim recorder; workers are simulated."""

from __future__ import annotations

from functools import partial

import pytest

from swarmpy.errors import SwarmError
from swarmpy.manager.api.data_overrides import release_claims
from swarmpy.manager.store.tables import VOLUME_CLAIMS
from swarmpy.manager.volumes import recorder
from swarmpy.model.states import Availability, NodeState, TaskState, UpdateOrder, UpdateState, VolumeAffinity
from swarmpy.model.storage.volume_claim import VolumeClaim
from tests.support.cluster import TaskBehavior
from tests.support.store import put
from tests.support.volume_swarm import NFS, PER_SLOT, PREFER, database, start_on_c, three_nodes


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("source", ["db", PER_SLOT, "db-{{.Node.Hostname}}", "/srv/db"])
async def test_updates_and_restarts_keep_each_slot_on_its_node(source, order):
    async with three_nodes() as swarm:
        spec = partial(database, source, replicas=2, order=order, memory=60, max_replicas=2)
        await swarm.deploy(spec())
        for number in range(2, 5):
            await swarm.deploy(spec(image=f"db:{number}"))
            assert [(task.node_id, task.spec_version) for task in swarm.running("db")] == [("a", number), ("b", number)]
        await swarm.end_task(swarm.running("db")[1].id)
        await swarm.settle()
        assert swarm.nodes() == ["a", "b"]
        assert not any(task.volume_warning for task in swarm.tasks("db"))


@pytest.mark.parametrize(
    "fields", [{"volume_affinity": VolumeAffinity.NONE}, {"options": NFS}, {"source": "tmp-{{.Task.ID}}"}]
)
async def test_without_affinity_an_update_goes_to_the_emptiest_node(fields):
    async with three_nodes() as swarm:
        await start_on_c(swarm, database(**fields))
        await swarm.deploy(database(image="db:2", **fields))
        assert (swarm.nodes(), swarm.newest().volume_warning) == (["a"], "")


@pytest.mark.parametrize("name", ["db", "renamed"])
async def test_a_new_service_finds_the_data_of_a_removed_one(name):
    async with three_nodes() as swarm:
        await start_on_c(swarm, database())
        await swarm.remove("db")
        await swarm.deploy(database(name=name), "second")
        assert swarm.nodes("second") == ["c"]


async def test_scaling_to_zero_and_back_finds_the_data():
    async with three_nodes() as swarm:
        await start_on_c(swarm, database())
        await swarm.deploy(database(replicas=0))
        assert swarm.tasks("db") == []
        await swarm.deploy(database())
        assert swarm.nodes() == ["c"]


async def test_a_rollback_to_another_volume_returns_to_its_node():
    async with three_nodes() as swarm:
        await start_on_c(swarm, database("old"))
        for image in ("db:2", "db:3", "db:4"):
            await swarm.deploy(database("new", image=image))
        assert swarm.nodes() == ["a"]
        await swarm.deploy(database("old"))
        assert swarm.nodes() == ["c"]


async def test_services_that_use_one_volume_name_keep_their_own_nodes():
    async with three_nodes() as swarm:
        await swarm.deploy_apart(database(), database(name="other"))
        await swarm.deploy(database(image="db:2"))
        assert (swarm.nodes(), swarm.nodes("other")) == (["a"], ["b"])


@pytest.mark.parametrize("options", [{}, NFS])
async def test_new_service_waits_for_a_removed_one_of_the_same_name_to_stop(options):
    async with three_nodes() as swarm:
        await swarm.deploy(database(options=options))
        swarm.workers.script = lambda task: TaskBehavior.HANG_ON_STOP
        await swarm.remove("db")
        await swarm.deploy(database(options=options), "second")
        assert swarm.newest("second").pending_reason == "waits for the tasks of the removed service db to stop"
        swarm.workers.script = lambda task: TaskBehavior.SERVE
        await swarm.settle()
        assert swarm.nodes("second") == ["a"]


async def test_a_task_waits_for_its_node_while_swarmpyd_restarts():
    async with three_nodes() as swarm:
        await start_on_c(swarm, database())
        await swarm.set_node("c", state=NodeState.UNKNOWN)
        assert swarm.nodes() == ["c"]
        await swarm.deploy(database(image="db:2"))
        assert swarm.newest().pending_reason.endswith("(volume db): its swarmpyd is restarting")
        await swarm.set_node("c", state=NodeState.READY)
        assert swarm.nodes() == ["c"]


async def test_tasks_of_a_down_node_move_once_a_restarting_node_is_back():
    async with three_nodes() as swarm:
        await start_on_c(swarm, database(volume_affinity=VolumeAffinity.NONE))
        for name, state in (("a", NodeState.UNKNOWN), ("b", NodeState.DOWN), ("c", NodeState.DOWN)):
            await swarm.set_node(name, state=state)
        await swarm.set_node("a", state=NodeState.READY)
        assert swarm.newest().node_id == "a"


async def test_a_task_waits_for_capacity_that_is_being_freed_on_its_node():
    async with three_nodes() as swarm:
        await start_on_c(swarm, database(memory=60))
        await swarm.deploy(database(replicas=0, memory=60))
        await swarm.deploy(database("x", name="other", memory=60, constraints=("node.id==c",)))
        swarm.workers.script = lambda task: TaskBehavior.HANG_ON_STOP
        await swarm.remove("other")
        await swarm.deploy(database(memory=60))
        assert swarm.newest().pending_reason.endswith("(volume db): other tasks there are stopping")
        swarm.workers.script = lambda task: TaskBehavior.SERVE
        await swarm.settle()
        assert swarm.nodes() == ["c"]


@pytest.mark.parametrize("fields", [{"availability": Availability.DRAIN}, {"state": NodeState.DOWN}])
async def test_prefer_moves_the_task_and_reports_where_its_data_is(fields):
    async with three_nodes() as swarm:
        await swarm.deploy(database(**PREFER))
        await swarm.set_node("a", **fields)
        assert (swarm.nodes(), swarm.newest().volume_warning) == (["b"], "its data is on node a (volume db)")
        left = swarm.service("db").data_left_behind
        assert (left.slot, left.source, left.old_node, left.new_node) == (1, "db", "a", "b")

        await swarm.set_node("a", availability=Availability.ACTIVE, state=NodeState.READY)
        await swarm.deploy(database(image="db:2", **PREFER))
        assert (swarm.nodes(), swarm.newest().volume_warning) == (["b"], "earlier data is on node a (volume db)")
        assert swarm.service("db").data_left_behind == left

        await swarm.report_volumes("a")
        await swarm.deploy(database(image="db:3", **PREFER))
        assert (swarm.nodes(), swarm.newest().volume_warning) == (["b"], "")
        assert swarm.claims() == [("db", "b")]


async def test_a_bind_mount_is_reported_only_if_the_service_asks_for_affinity():
    async with three_nodes() as swarm:
        await swarm.deploy(database("/srv/{{.Task.Slot}}"))
        await swarm.set_node("a", availability=Availability.DRAIN)
        assert (swarm.nodes(), swarm.newest().volume_warning) == (["b"], "")
        await swarm.deploy(database("/srv/{{.Task.Slot}}", volume_affinity=VolumeAffinity.PREFER))
        await swarm.set_node("b", availability=Availability.DRAIN)
        assert swarm.newest().volume_warning == "its data is on node b (directory /srv/1)"


BOUND = [database(PER_SLOT), database("db-1", volume_affinity=VolumeAffinity.REQUIRE)]


@pytest.mark.parametrize("spec", BOUND)
async def test_require_waits_for_a_drained_node(spec):
    async with three_nodes() as swarm:
        await swarm.deploy(spec)
        await swarm.set_node("a", availability=Availability.DRAIN)
        assert swarm.nodes() == []
        assert swarm.newest().pending_reason == (
            "waits for node a, which has its data (volume db-1): the node is drained; "
            "to start without that data, run `swarmpy service abandon-data db.1`"
        )
        await swarm.set_node("a", availability=Availability.ACTIVE)
        assert swarm.nodes() == ["a"]


@pytest.mark.parametrize("spec", BOUND)
async def test_require_keeps_a_task_across_a_network_cut(spec):
    async with three_nodes() as swarm:
        await swarm.deploy(spec)
        before = swarm.tasks("db")
        await swarm.set_node("a", state=NodeState.DOWN)
        await swarm.set_node("a", state=NodeState.READY)
        assert swarm.tasks("db") == before


@pytest.mark.parametrize("affinity", [VolumeAffinity.PREFER, VolumeAffinity.NONE])
async def test_a_weaker_affinity_gives_up_the_task_on_a_down_node(affinity):
    async with three_nodes() as swarm:
        await swarm.deploy(database(PER_SLOT))
        await swarm.set_node("a", state=NodeState.DOWN)
        await swarm.deploy(database(PER_SLOT, volume_affinity=affinity))
        assert swarm.nodes() == ["b"]


async def test_an_update_waits_for_the_node_with_the_data_without_failing():
    async with three_nodes() as swarm:
        await swarm.deploy(database(PER_SLOT))
        await swarm.set_node("a", state=NodeState.DOWN)
        await swarm.deploy(database(PER_SLOT, image="db:2"))
        assert swarm.newest().pending_reason.startswith("waits for node a, which has its data (volume db-1)")
        await swarm.clock.advance(3600)
        await swarm.set_node("a", state=NodeState.READY)
        assert [(task.node_id, task.spec_version) for task in swarm.running("db")] == [("a", 2)]
        assert swarm.service("db").update_status.state is UpdateState.COMPLETED


async def test_a_release_applies_to_one_waiting_slot_once():
    async with three_nodes() as swarm:
        await swarm.deploy(database(PER_SLOT, replicas=2))
        with pytest.raises(SwarmError, match="no task of db is waiting"):
            await swarm.store.update(partial(release_claims, "db", 0))
        await swarm.remove_node("a")
        await swarm.set_node("b", state=NodeState.DOWN)
        assert await swarm.store.update(partial(release_claims, "db", 1)) == [1]
        await swarm.settle()
        moved, _ = swarm.running("db")
        assert (moved.slot, moved.node_id, moved.volume_warning) == (1, "c", "its data is on node a (volume db-1)")
        assert swarm.claims() == [("db-1", "a"), ("db-1", "c"), ("db-2", "b")]
        await swarm.set_node("b", state=NodeState.READY)
        await swarm.set_node("c", availability=Availability.DRAIN)
        assert [task.slot for task in swarm.running("db")] == [2]


async def test_a_volume_that_the_node_does_not_report_as_local_binds_nothing():
    """A volume that is mounted by name may be a plugin's, or on a file server."""
    async with three_nodes() as swarm:
        await swarm.report_volumes("a", "unrelated")
        await swarm.deploy(database(PER_SLOT))
        await swarm.set_node("a", state=NodeState.DOWN)
        assert (swarm.nodes(), swarm.newest().volume_warning) == (["b"], "")


async def test_a_removed_volume_is_forgotten():
    async with three_nodes() as swarm:
        await start_on_c(swarm, database(PER_SLOT))
        await swarm.remove("db")
        await swarm.report_volumes("c", "db-1")
        assert swarm.claims() == [("db-1", "c")]
        await swarm.report_volumes("c")
        assert swarm.claims() == []


async def test_claims_of_removed_services_are_bounded(monkeypatch):
    monkeypatch.setattr(recorder, "MAX_ORPHANS_PER_NODE", 2)
    async with three_nodes() as swarm:
        for number, source in enumerate(["old", "/1", "/2", "/3"]):
            await swarm.deploy(database(source, name=f"s{number}"))
            await swarm.remove(f"s{number}")
        assert swarm.claims() == [("/3", "a"), ("old", "a")]


async def test_a_renamed_service_waits_for_the_old_task_on_its_volume():
    async with three_nodes() as swarm:
        await swarm.deploy(database())
        swarm.workers.script = lambda task: TaskBehavior.HANG_ON_STOP
        await swarm.remove("db")
        await swarm.deploy(database(name="pg"))
        assert swarm.newest("pg").pending_reason.endswith("(volume db): other tasks there are stopping")
        swarm.workers.script = lambda task: TaskBehavior.SERVE
        await swarm.settle()
        assert swarm.nodes("pg") == ["a"]


async def test_a_node_that_returns_gets_the_successor_only_after_its_old_task_has_stopped():
    async with three_nodes() as swarm:
        await swarm.deploy(database(PER_SLOT))
        await swarm.set_node("a", state=NodeState.DOWN, availability=Availability.DRAIN)
        swarm.workers.script = lambda task: TaskBehavior.HANG_ON_STOP
        await swarm.set_node("a", state=NodeState.READY, availability=Availability.ACTIVE)
        assert swarm.newest().state < TaskState.STARTING
        swarm.workers.script = lambda task: TaskBehavior.SERVE
        await swarm.settle()
        assert swarm.nodes() == ["a"]


async def test_a_single_replica_finds_the_data_that_it_had_under_another_slot_number():
    async with three_nodes() as swarm:
        claim = VolumeClaim(id="db/2/c/db", service="db", slot=2, source="db", node_id="c", node_name="c")
        await put(swarm.store, VOLUME_CLAIMS, claim)
        await swarm.deploy(database())
        assert swarm.nodes() == ["c"]


async def test_scaling_down_keeps_a_low_slot_that_waits_for_its_node():
    async with three_nodes() as swarm:
        spec = partial(database, volume_affinity=VolumeAffinity.REQUIRE)
        await swarm.deploy(spec(replicas=2))
        await swarm.set_node("a", availability=Availability.DRAIN)
        await swarm.deploy(spec(replicas=1))
        assert {task.slot for task in swarm.tasks("db")} == {1}


async def test_claims_on_directories_that_a_service_no_longer_mounts_are_bounded(monkeypatch):
    monkeypatch.setattr(recorder, "MAX_ORPHANS_PER_NODE", 2)
    async with three_nodes() as swarm:
        for number in range(8):
            await swarm.deploy(database(f"/releases/{number}", constraints=("node.id==a",)))
        assert [source for source, _ in swarm.claims()] == [f"/releases/{number}" for number in range(4, 8)]


async def test_a_task_does_not_wait_for_capacity_that_a_paused_update_holds():
    async with three_nodes() as swarm:
        await start_on_c(swarm, database(memory=40, **PREFER))
        await swarm.deploy(database(replicas=0, memory=40, **PREFER))
        other = partial(database, "x", name="other", memory=40, constraints=("node.id==c",))
        await swarm.deploy(other(order=UpdateOrder.START_FIRST))
        swarm.workers.script = lambda task: (
            TaskBehavior.NEVER_READY if task.service_id == "other" else TaskBehavior.SERVE
        )
        await swarm.deploy(other(order=UpdateOrder.START_FIRST, image="db:2"))
        await swarm.deploy(database(memory=40, **PREFER))
        assert swarm.newest().state is TaskState.PENDING
        await swarm.clock.advance(700)
        await swarm.settle()
        assert swarm.newest().volume_warning == "its data is on node c (volume db)"
