"""No task is parted from its data without a warning before, and an issue after."""

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.policy import ALERT_AFTER_S
from swarmpy.manager.api.data_overrides import acknowledge_data, release_claims
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.volumes.data_moves import inherited_claims, node_warnings, spec_warnings
from swarmpy.model.states import Availability, NodeState, UpdateOrder, VolumeAffinity
from tests.support.cluster import TaskBehavior
from tests.support.volume_swarm import NFS, PER_SLOT, PREFER, database, three_nodes

MOVES = "db.1 will start on another node with no data, because its data (volume db) stays on node a"
WAITS = "db.1 will not run, because its data (volume db) stays on node a"
REQUIRE = {"volume_affinity": VolumeAffinity.REQUIRE}


def issue(swarm, condition):
    issues = find_issues(Observations(swarm.store.view(), swarm.clock.now())).issues
    return next((one for one in issues if one.condition == condition), None)


def warnings_for(swarm, spec):
    return spec_warnings(swarm.store.view(), spec, swarm.service("db").spec)


def impact(swarm, name, **fields):
    """Return the warnings for changing these fields of a node's spec, or for removing the node."""
    node = swarm.store.view().get(NODES, name)
    return node_warnings(swarm.store.view(), node, replace(node, spec=replace(node.spec, **fields)) if fields else None)


def mounted_at(target):
    spec = database()
    container = replace(spec.task.container, mounts=(replace(spec.task.container.mounts[0], target=target),))
    return replace(spec, task=replace(spec.task, container=container))


async def move_to_b(swarm):
    await swarm.deploy(database(**PREFER))
    await swarm.set_node("a", state=NodeState.DOWN)
    await swarm.set_node("a", state=NodeState.READY)
    assert swarm.nodes() == ["b"]


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        (database(image="db:2"), []),
        (database(constraints=("node.id==a",)), []),
        (database(constraints=("node.id!=a",)), [f"{WAITS}: node a no longer meets the constraint node.id!=a"]),
        (
            database(constraints=("node.id!=a",), **PREFER),
            [f"{MOVES}: node a no longer meets the constraint node.id!=a"],
        ),
        (database(memory=200, **REQUIRE), [f"{WAITS}: the node is too small for the reservation"]),
        (mounted_at("/data/"), []),
        (
            mounted_at("/db"),
            [
                "volume db moves from /data to /db: a program that still uses /data starts without its data, and loses "
                "what it writes there"
            ],
        ),
        (
            database(order=UpdateOrder.START_FIRST),
            [
                "with the order start-first, two tasks write to volume db during an update, which corrupts most "
                "databases: use stop-first, or set the volume affinity if the program allows that"
            ],
        ),
        (database("other"), ["db.1 will no longer mount volume db on node a, which has its data"]),
        (
            database(volume_affinity=VolumeAffinity.NONE),
            ["with volume affinity none, db.1 may start on any node, without its data (volume db on node a)"],
        ),
    ],
)
async def test_an_update_warns_if_it_parts_a_task_from_its_data(changed, expected):
    async with three_nodes() as swarm:
        await swarm.deploy(database())
        assert warnings_for(swarm, changed) == expected


async def test_a_paused_node_matters_only_to_an_update_that_replaces_the_task():
    async with three_nodes() as swarm:
        await swarm.deploy(database())
        await swarm.set_node("a", availability=Availability.PAUSE)
        assert warnings_for(swarm, replace(database(), labels={"a": "b"})) == []
        assert warnings_for(swarm, database(image="db:2")) == [f"{WAITS}: the node is paused"]


@pytest.mark.parametrize(
    "fields", [{}, {"source": PER_SLOT}, {"options": NFS}, {"volume_affinity": VolumeAffinity.NONE}]
)
async def test_replicas_that_see_the_same_files_or_may_differ_get_no_warning(fields):
    async with three_nodes() as swarm:
        assert not spec_warnings(swarm.store.view(), database(replicas=2, **fields), None)


@pytest.mark.parametrize(("fields", "expected"), [(PREFER, MOVES), ({}, WAITS), (REQUIRE, WAITS)])
async def test_a_drain_and_a_removal_name_the_data_that_they_leave(fields, expected):
    async with three_nodes() as swarm:
        await swarm.deploy(database(**fields))
        assert impact(swarm, "a", availability=Availability.DRAIN) == [expected]
        assert impact(swarm, "a") == [expected.replace("stays", "is")]  # an uninstall may delete it
        assert impact(swarm, "a", availability=Availability.PAUSE) == impact(swarm, "b") == []


async def test_a_node_change_names_the_services_that_no_other_node_can_take():
    async with three_nodes() as swarm:
        await swarm.set_node("a", labels={"disk": "ssd"})
        await swarm.deploy(database(options=NFS, constraints=("node.labels.disk==ssd",)))
        assert impact(swarm, "a", labels={}) == ["db will not run, because no node but a can take it"]


async def test_data_left_behind_is_an_issue_until_it_is_acknowledged():
    async with three_nodes() as swarm:
        await move_to_b(swarm)
        for number in range(2, 6):
            await swarm.deploy(database(image=f"db:{number}", **PREFER))
        assert impact(swarm, "a") == ["db.1 has left earlier data in volume db on node a"]
        await swarm.remove_node("a")
        await swarm.settle()
        found = issue(swarm, "data_left_behind")
        assert found.cause == "db.1 was started without its volume db on node a"
        assert "`swarmpy service acknowledge db`" in found.fix and found.condition in ALERT_AFTER_S

        assert await swarm.store.update(partial(acknowledge_data, "db", {})) == ["volume db on node a"]
        await swarm.deploy(database(**PREFER))
        assert (issue(swarm, "data_left_behind"), swarm.claims()) == (None, [("db", "b")])
        with pytest.raises(SwarmError, match="nothing to acknowledge"):
            await swarm.store.update(partial(acknowledge_data, "db", {}))


async def test_removing_the_old_volume_ends_the_issue():
    async with three_nodes() as swarm:
        await move_to_b(swarm)
        await swarm.report_volumes("a")
        assert issue(swarm, "data_left_behind") is None


async def test_going_back_to_the_old_data_reports_the_newer_data():
    async with three_nodes() as swarm:
        await move_to_b(swarm)
        await swarm.deploy(database(constraints=("node.id==a",), **PREFER))
        assert issue(swarm, "data_left_behind").cause == "db.1 was started without its volume db on node b"


async def test_a_renamed_service_reports_the_data_of_its_predecessor():
    async with three_nodes() as swarm:
        await swarm.deploy(database())
        await swarm.remove("db")
        await swarm.deploy(database(name="pg", constraints=("node.id==b",), **PREFER))
        assert issue(swarm, "data_left_behind").cause == "pg.1 was started without its volume db on node a"


async def test_a_renamed_service_that_has_not_started_yet_has_the_data_of_its_predecessor():
    async with three_nodes() as swarm:
        await swarm.deploy(database())
        await swarm.remove("db")
        assert not list(inherited_claims(swarm.store.view(), "a"))
        await swarm.set_node("a", availability=Availability.PAUSE)
        await swarm.deploy(database(name="pg", **REQUIRE))
        assert swarm.newest("pg").pending_reason
        assert impact(swarm, "a", availability=Availability.DRAIN) == [WAITS.replace("db.1", "pg.1")]
        (claim,) = inherited_claims(swarm.store.view(), "a")
        assert (claim.service, claim.source) == ("pg", "db")
        assert not list(inherited_claims(swarm.store.view(), "b"))


@pytest.mark.parametrize("way_out", [partial(release_claims, "db", 1), partial(acknowledge_data, "db", {})])
async def test_a_second_outage_does_not_return_to_the_stale_copy(way_out):
    async with three_nodes() as swarm:
        await move_to_b(swarm)
        before = swarm.tasks("db")
        await swarm.set_node("b", state=NodeState.DOWN)
        assert swarm.tasks("db") == before
        assert "`swarmpy service abandon-data db.1`" in issue(swarm, "replicas_missing").fix
        await swarm.store.update(way_out)
        await swarm.settle()
        assert swarm.nodes() == ["a"]


@pytest.mark.parametrize(
    ("fields", "remedy"),
    [({"state": NodeState.DOWN}, "bring back node a"), ({"availability": Availability.DRAIN}, "active a`")],
)
@pytest.mark.parametrize("spec", [database(**REQUIRE), database(constraints=("node.id==a",))])
async def test_the_advice_for_a_waiting_task_leads_back_to_its_data(spec, fields, remedy):
    async with three_nodes() as swarm:
        await swarm.deploy(spec)
        await swarm.set_node("a", **fields)
        await swarm.clock.advance(60)
        first, alternative = issue(swarm, "replicas_missing").fix.split("; ")
        assert remedy in first and "without that data" in alternative


async def test_a_task_that_waits_for_another_to_stop_is_not_advised_to_give_up_its_data():
    async with three_nodes() as swarm:
        await swarm.deploy(database(**REQUIRE))
        swarm.workers.script = lambda task: TaskBehavior.HANG_ON_STOP
        await swarm.remove("db")
        await swarm.deploy(database(**REQUIRE), "second")
        assert issue(swarm, "replicas_missing").fix.startswith("wait for the tasks")


async def test_the_advice_for_a_removed_node_restores_the_data_before_the_release():
    async with three_nodes() as swarm:
        await swarm.deploy(database(**REQUIRE))
        await swarm.remove_node("a")
        await swarm.settle()
        fix = issue(swarm, "replicas_missing").fix
        assert "run `swarmpy volume adopt db --node NODE`; to start it without that data instead" in fix
