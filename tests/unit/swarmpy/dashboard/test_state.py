"""The mirror, its freshness, and the query cache."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.client import Change, Changes, Code, ServiceSpec, SwarmError, TaskState
from swarmpy.dashboard.mirror import ClusterMirror
from swarmpy.dashboard.queries import MAX_AGE_S, MIN_AGE_S
from swarmpy.dashboard.state import NO_LEADER, PROBE_INTERVAL_S, RETRY_PAUSE_S, ClusterState
from swarmpy.dashboard.status import service_badge
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import NodeState, UpdateState
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.unit.swarmpy.dashboard.fakes import FakeClient

WEB = Service("s1", ServiceSpec(name="web"))
NEW = Task("t1", "s1", 1, 1, version=1)
READY = replace(NEW, node_id="n1", state=TaskState.RUNNING, ready=True, version=2)


def apply(mirror, *rows, removed=False):
    mirror.apply([Change(object=row, removed=removed) for row in rows], 1)


@asynccontextmanager
async def following(client):
    clock = FakeClock()
    state = ClusterState(client, clock)
    await state.load()
    async with asyncio.TaskGroup() as group:
        running = group.create_task(state.run())
        await settle()
        yield state, clock
        running.cancel()


def test_indexes_follow_a_task_and_ignore_replayed_versions():
    mirror = ClusterMirror()
    apply(mirror, WEB, NEW, READY, NEW)
    assert (list(mirror.tasks_on("")), list(mirror.tasks_on("n1"))) == ([], [READY])
    apply(mirror, READY, READY, removed=True)
    assert (list(mirror.tasks_on("n1")), list(mirror.tasks_of("s1"))) == ([], [])


def test_badge_follows_tasks_and_nodes():
    mirror, labels = ClusterMirror(), []
    pending = replace(NEW, state=TaskState.PENDING, pending_reason="no suitable node")
    for row in (NEW, pending, READY, Node("n1", state=NodeState.DOWN)):
        apply(mirror, WEB, row)
        labels.append(service_badge(mirror, WEB, 0.0, ()).label)
    assert labels == ["Starting", "Down", "Healthy", "Down"]


def test_neither_ready_tasks_nor_an_update_hide_an_outage():
    mirror, updating = ClusterMirror(), replace(WEB, update_status=UpdateStatus(state=UpdateState.UPDATING))
    errors = [ClusterIssue("key", "critical", "service", "s1", "web", "", condition=Condition.SERVER_ERRORS)]
    apply(mirror, updating, NEW)
    paused = replace(WEB, update_status=UpdateStatus(state=UpdateState.PAUSED))
    badges = [service_badge(mirror, row, 0.0, ()) for row in (updating, paused)]
    apply(mirror, READY)
    badges += (service_badge(mirror, row, 0.0, issues) for row in (updating, WEB) for issues in ((), errors))
    assert [(badge.label, badge.is_problem) for badge in badges] == [
        ("Down, updating", True),
        ("Down, update paused", True),
        ("Updating", False),
        ("Failing requests", True),
        ("Healthy", False),
        ("Failing requests", True),
    ]


async def test_watch_updates_the_mirror_and_notifies():
    client = FakeClient(WEB)
    async with following(client) as (state, _):
        changed = state.next_change()
        client.changes.put_nowait(Changes(revision=5, changes=(Change(object=NEW),)))
        await changed.wait()
        assert (state.mirror.tasks, state.mirror.revision) == ({"t1": NEW}, 5)


async def test_broken_watch_is_stale_until_the_mirror_is_reloaded():
    client = FakeClient(WEB, NEW)
    async with following(client) as (state, clock):
        client.rows.remove(NEW)
        client.changes.put_nowait(SwarmError(Code.UNAVAILABLE, "the manager is down"))
        await settle()
        assert (state.stale_reason, list(state.mirror.tasks)) == ("the manager is down", ["t1"])
        await clock.advance(RETRY_PAUSE_S)
        assert (state.stale_reason, list(state.mirror.tasks)) == ("", [])


@pytest.mark.parametrize(("field", "value"), [("term", 2), ("applied_index", 0)])
async def test_mirror_is_reloaded_after_a_restore_that_the_watch_does_not_report(field, value):
    client = FakeClient(WEB, NEW)
    async with following(client) as (state, clock):
        client.rows.remove(NEW)
        setattr(client, field, value)
        await clock.advance(PROBE_INTERVAL_S)
        assert (state.stale_reason, list(state.mirror.tasks)) == ("", [])


async def test_bug_in_a_query_fails_only_that_query():
    async def fetch():
        raise KeyError("name")

    async with following(FakeClient()) as (state, _):
        query = state.queries.get("key", fetch)
        await settle()
        assert "KeyError" in query.error


async def test_silent_watch_without_a_leader_is_stale():
    client = FakeClient()
    async with following(client) as (state, clock):
        confirmed_at, client.leader_id = state.confirmed_at, 0
        await clock.advance(PROBE_INTERVAL_S)
        assert (state.stale_reason, state.confirmed_at) == (NO_LEADER, confirmed_at)


async def test_query_is_shared_and_refreshed_only_on_demand():
    calls = []

    async def fetch():
        calls.append(None)
        if len(calls) == 3:
            raise SwarmError(Code.UNAVAILABLE, "no leader")
        return len(calls)

    async with following(FakeClient()) as (state, clock):

        async def get(revision):
            queries = [state.queries.get("key", fetch, revision=revision) for _ in range(10)]
            await settle()
            return queries[-1].value, queries[-1].error

        assert await get(1) == (1, "")
        await clock.advance(2 * MIN_AGE_S)
        assert await get(1) == (1, "")
        assert await get(2) == (2, "")
        await clock.advance(3 * MAX_AGE_S)
        assert len(calls) == 2
        assert await get(2) == (None, "no leader")
