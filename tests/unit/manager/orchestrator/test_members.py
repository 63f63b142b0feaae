"""While one member of a service with per-slot volumes is missing, updates and drains stop no other."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.api.data_overrides import override_member_wait
from swarmpy.manager.operations.members import STATUS_REPORT_S
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.model.spec.service_spec import UpdateConfig
from swarmpy.model.states import Availability, FailureAction, NodeState, TaskState, UpdateState
from tests.support.cluster import TaskBehavior
from tests.support.store import put
from tests.support.volume_swarm import NFS, PER_SLOT, database, three_nodes

AWAY = [{"availability": Availability.DRAIN}, {"state": NodeState.DOWN}]
BACK = {"availability": Availability.ACTIVE, "state": NodeState.READY}


def members(image="db:1", replicas=3, options=None, **update):
    spec = database(PER_SLOT, replicas=replicas, image=image, options=options or {})
    return replace(spec, update=UpdateConfig(monitor_s=0, **update))


@asynccontextmanager
async def three_members(**fields):
    """Yield a swarm with the members 1, 2 and 3 on the nodes a, b and c."""
    async with three_nodes() as swarm:
        await swarm.deploy(members(**fields))
        yield swarm


def versions(swarm):
    """Return the version that serves in each slot."""
    up = {node.id for node in swarm.store.view().all(NODES) if node.state is NodeState.READY}
    return {task.slot: task.spec_version for task in swarm.running("db") if task.node_id in up}


def waiting(swarm):
    wait = swarm.service("db").member_wait
    return wait and (wait.missing, wait.held)


def script(swarm, behavior, when):
    swarm.workers.script = lambda task: behavior if when(task) else TaskBehavior.SERVE


async def make_unready(swarm, *slots):
    """Let the running tasks of these slots fail their readiness checks from now on."""
    tasks = [task for task in swarm.running("db") if task.slot in slots]
    script(swarm, TaskBehavior.NEVER_READY, lambda task: task.id in {one.id for one in tasks})
    await swarm.store.update(lambda tx: [tx.update(TASKS, replace(task, ready=False)) for task in tasks] and None)
    await swarm.settle()


async def settle_keeping(swarm, serving):
    """Settle, and check after every step that this many members serve."""
    while await swarm.step():
        assert len(versions(swarm)) >= serving
    await swarm.settle()


async def proceed(swarm):
    await swarm.store.update(partial(override_member_wait, "db", swarm.clock.now()))
    await swarm.settle()


@pytest.mark.parametrize("away", AWAY)
async def test_an_update_waits_for_a_member_that_is_away_and_continues_when_it_is_back(away):
    async with three_members() as swarm:
        await swarm.set_node("c", **away)
        await swarm.deploy(members("db:2"))
        await swarm.clock.advance(3600)
        await swarm.settle()
        assert (versions(swarm), waiting(swarm)) == ({1: 1, 2: 1}, ((3,), (1, 2)))
        issues = {
            issue.condition: issue for issue in find_issues(Observations(swarm.store.view(), swarm.clock.now())).issues
        }
        assert issues["member_awaited"].cause == "db.1, db.2 will not be stopped until db.3 is ready"
        assert "`swarmpy service proceed db`" in issues["member_awaited"].fix

        await swarm.change_node("c", **BACK)
        await settle_keeping(swarm, 2)
        assert (versions(swarm), waiting(swarm)) == ({1: 2, 2: 2, 3: 2}, None)
        assert swarm.service("db").update_status.state is UpdateState.COMPLETED


async def test_an_ordinary_update_reports_no_wait():
    async with three_members() as swarm:
        await swarm.update_service("db", members("db:2"))
        script(swarm, TaskBehavior.NEVER_READY, lambda task: task.spec_version == 2)
        await swarm.settle()
        assert (versions(swarm), waiting(swarm)) == ({2: 1, 3: 1}, None)
        with pytest.raises(SwarmError, match="no update or operation of service db is waiting"):
            await proceed(swarm)


@pytest.mark.parametrize("options", [None, NFS])
async def test_an_update_replaces_the_unready_member_first(options):
    async with three_members(options=options) as swarm:
        await make_unready(swarm, 3)
        await swarm.update_service("db", members("db:2", options=options, parallelism=2))
        script(swarm, TaskBehavior.NEVER_READY, lambda task: task.slot == 3)
        await swarm.settle()
        assert (versions(swarm), waiting(swarm), swarm.newest().spec_version) == ({1: 1, 2: 1}, ((3,), (1, 2)), 2)
        await proceed(swarm)
        assert (versions(swarm), waiting(swarm)) == ({1: 2, 2: 2}, None)


@pytest.mark.parametrize("away", AWAY)
async def test_an_override_covers_one_update(away):
    async with three_members() as swarm:
        await swarm.set_node("c", **away)
        await swarm.deploy(members("db:2"))
        await proceed(swarm)
        assert versions(swarm) == {1: 2, 2: 2}
        await swarm.deploy(members("db:3"))
        assert versions(swarm) == {1: 2, 2: 2}


async def test_an_update_of_all_members_at_once_does_not_wait():
    async with three_members() as swarm:
        await swarm.set_node("c", state=NodeState.DOWN)
        await swarm.deploy(members("db:2", parallelism=0))
        assert versions(swarm) == {1: 2, 2: 2}


async def test_members_that_are_all_unready_are_replaced_together():
    async with three_members() as swarm:
        await make_unready(swarm, 1, 2, 3)

        def lacks_quorum(_):
            return sum(task.spec_version == 2 and task.state is TaskState.RUNNING for task in swarm.tasks("db")) < 2

        script(swarm, TaskBehavior.NEVER_READY, lacks_quorum)
        await swarm.deploy(members("db:2"))
        assert versions(swarm) == {1: 2, 2: 2, 3: 2}


async def test_members_that_are_unready_while_a_peer_restarts_are_not_stopped():
    async with three_members() as swarm:
        others = swarm.running("db")[1:]
        script(swarm, TaskBehavior.NEVER_READY, lambda task: task.spec_version == 2)
        await swarm.deploy(members("db:2"))
        swarm.workers.script = lambda task: TaskBehavior.NEVER_READY
        await swarm.rewrite_statuses("db", ready=False)
        await swarm.settle()
        assert all(swarm.store.view().get(TASKS, task.id).is_wanted for task in others)


async def test_a_broken_version_is_rolled_back():
    async with three_members() as swarm:
        script(swarm, TaskBehavior.FAIL, lambda task: task.spec_version == 2)
        await swarm.update_service("db", members("db:2", failure_action=FailureAction.ROLLBACK))
        await settle_keeping(swarm, 2)
        assert (versions(swarm), waiting(swarm)) == ({1: 3, 2: 1, 3: 1}, None)


async def test_a_member_is_not_stopped_if_another_is_lost_while_its_successor_is_prepared():
    async with three_members() as swarm:
        script(swarm, TaskBehavior.PREPARING, lambda task: task.spec_version == 2)
        await swarm.deploy(members("db:2"))
        await swarm.set_node("c", state=NodeState.DOWN)
        swarm.workers.script = lambda task: TaskBehavior.SERVE
        for _ in range(3):
            await swarm.settle()
            await swarm.clock.advance(500)
        assert versions(swarm) == {1: 1, 2: 1}
        await swarm.set_node("c", **BACK)
        assert versions(swarm) == {1: 2, 2: 2, 3: 2}


async def test_a_cut_does_not_stop_a_member_whose_prepared_successor_waits_for_another():
    async with three_members() as swarm:
        script(swarm, TaskBehavior.PREPARING, lambda task: task.spec_version == 2)
        await swarm.deploy(members("db:2"))
        await swarm.set_node("c", state=NodeState.DOWN)
        swarm.workers.script = lambda task: TaskBehavior.SERVE
        await swarm.settle()
        assert [task.node_id for task in swarm.tasks("db") if task.state is TaskState.READY] == ["a"]
        await swarm.set_node("a", state=NodeState.DOWN)
        await swarm.set_node("a", **BACK)
        assert versions(swarm) == {1: 1, 2: 1}


@pytest.mark.parametrize("away", AWAY)
async def test_a_drain_waits_for_a_member_that_is_away(away):
    async with three_members() as swarm:
        await swarm.set_node("c", **away)
        await swarm.set_node("a", availability=Availability.DRAIN)
        await swarm.clock.advance(3600)
        await swarm.settle()
        assert (versions(swarm), waiting(swarm)) == ({1: 1, 2: 1}, ((3,), (1,)))
        await swarm.set_node("c", **BACK)
        assert (versions(swarm), waiting(swarm)) == ({2: 1, 3: 1}, None)


async def test_a_drain_stops_one_of_two_members_on_a_node_until_it_is_overridden():
    async with three_members(replicas=4) as swarm:
        await swarm.set_node("a", availability=Availability.DRAIN)
        assert len(versions(swarm)) == 3
        await proceed(swarm)
        assert (len(versions(swarm)), waiting(swarm)) == (2, None)


async def test_a_held_member_keeps_its_task_if_the_drain_is_undone():
    async with three_members() as swarm:
        first = swarm.running("db")[0]
        await swarm.set_node("c", state=NodeState.DOWN)
        await swarm.set_node("a", availability=Availability.DRAIN)
        await swarm.set_node("a", **BACK)
        assert (swarm.running("db")[0], waiting(swarm)) == (first, None)


async def test_a_held_member_keeps_its_task_if_the_drain_is_undone_during_a_paused_update():
    async with three_members() as swarm:
        script(swarm, TaskBehavior.FAIL, lambda task: task.spec_version == 2)
        await swarm.deploy(members("db:2"))
        assert swarm.service("db").update_status.state is UpdateState.PAUSED
        serving = swarm.running("db")
        for availability in (Availability.DRAIN, Availability.ACTIVE):
            await swarm.set_node(serving[0].node_id, availability=availability)
        assert (swarm.running("db"), waiting(swarm)) == (serving, None)


async def test_a_node_that_returns_gets_time_to_report_that_its_member_has_died():
    async with three_members() as swarm:
        await swarm.set_node("c", state=NodeState.DOWN)
        await swarm.set_node("a", availability=Availability.DRAIN)
        await swarm.clock.advance(60)
        node = swarm.store.view().get(NODES, "c")
        await put(swarm.store, NODES, replace(node, state=NodeState.READY, updated_at=swarm.clock.now()))
        await swarm.settle()
        assert 1 in versions(swarm)
        await swarm.clock.advance(STATUS_REPORT_S)
        await swarm.settle()
        assert 1 not in versions(swarm)
