"""The manager's history of swarm events."""

from __future__ import annotations

import asyncio
from contextlib import aclosing, asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import events_pb2 as pb
from swarmpy.manager.api.event_history import MAX_EVENTS, MAX_EVENTS_PER_SOURCE, EventHistory
from swarmpy.manager.api.ready_events import CONFIRM_AFTER_S
from swarmpy.manager.store.tables import ALERTS, NODES, SERVICES, TASKS
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.alerts.receivers import Alert
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.states import ModeKind, NodeState, RunState, TaskState, UpdateState
from swarmpy.model.workload.job import Run
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.store import put, running_store

WEB = Service(id="s", spec=ServiceSpec(name="web"), created_at=10.0, updated_at=10.0)


@asynccontextmanager
async def recording(store, caught_up=None):
    """Yield a function that lists events. The manager is current once `caught_up` is set, or at once."""
    history = EventHistory(store, FakeClock(), caught_up.wait if caught_up else settle)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(history.run())
        await settle()
        await settle()
        yield lambda **times: history.ListEvents(pb.ListEventsRequest(**times), None)
        task.cancel()


async def test_events_are_listed_by_time_with_the_revision_reached() -> None:
    async with running_store() as store, recording(store) as listed:
        await put(store, SERVICES, WEB)
        await put(store, TASKS, Task(id="t", service_id="s", spec_version=1, slot=1))
        scaled = ServiceSpec(name="web", mode=ServiceMode(replicas=3))
        await put(store, SERVICES, replace(store.view().get(SERVICES, "s"), spec=scaled, updated_at=20.0))
        await store.update(lambda tx: tx.delete(SERVICES, "s"))
        response = await listed()
        assert [event.action for event in response.events] == ["create", "update", "remove"]
        assert response.revision == store.revision
        [update] = (await listed(since=15.0, until=25.0)).events
        assert dict(update.attributes) == {"name": "web", "replicas.old": "1", "replicas.new": "3"}


async def test_replayed_entries_are_not_events() -> None:
    caught_up = asyncio.Event()
    async with running_store() as store, recording(store, caught_up) as listed:
        await put(store, SERVICES, WEB)
        await store.update(lambda tx: tx.delete(SERVICES, "s"))
        caught_up.set()
        await settle()
        await put(store, NODES, Node(id="n"))
        assert [event.id for event in (await listed()).events] == ["n"]


async def test_only_the_latest_events_are_kept() -> None:
    async with running_store() as store, recording(store) as listed:
        await store.update_each([Node(id=f"n{n}") for n in range(MAX_EVENTS + 5)], lambda tx, n: tx.create(NODES, n))
        events = (await listed()).events
        assert (len(events), events[0].id) == (MAX_EVENTS, "n5")


RUNNING = Task(id="t", service_id="s", spec_version=1, slot=1, node_id="n", state=TaskState.RUNNING, ready=True)


async def change(store, table, before, **fields):
    await put(store, table, before)
    await put(store, table, replace(before, **fields))


async def detailed(listed, since=1000.0):
    """Return the events that Docker does not have."""
    events = (await listed(since=since, detailed=True)).events
    return [event for event in events if event.action not in ("create", "update")]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"state": TaskState.FAILED, "error": "exited with code 3"}, [("fail", "exited with code 3")]),
        ({"state": TaskState.FAILED, "error": "killed", "status_reason": "out_of_memory"}, [("oom", "killed")]),
        ({"ready": False, "not_ready_reason": "503", "status_reason": "unhealthy"}, [("unhealthy", "503")]),
        ({"ready": False, "not_ready_reason": "x" * 999}, [("not-ready", "x" * 300 + " ...")]),
        ({"ready": False, "desired_state": TaskState.SHUTDOWN}, []),
        ({"state": TaskState.SHUTDOWN, "ready": False}, []),
    ],
)
async def test_task_changes_are_detailed_events(fields, expected) -> None:
    async with running_store() as store, recording(store) as listed:
        await change(store, TASKS, RUNNING, **fields)
        assert [(event.action, event.attributes["message"]) for event in await detailed(listed)] == expected
        assert not (await listed()).events


async def test_node_outages_rollouts_and_job_runs_are_detailed_events() -> None:
    run = Run(iteration=1, spec_version=1)
    async with running_store() as store, recording(store) as listed:
        await change(store, NODES, Node(id="n", state=NodeState.READY), state=NodeState.UNKNOWN)
        await put(store, NODES, Node(id="n", state=NodeState.DOWN, message="left"))
        await change(store, SERVICES, WEB, update_status=UpdateStatus(state=UpdateState.PAUSED, message="why"))
        await change(store, SERVICES, replace(WEB, runs=(run,)), runs=(replace(run, state=RunState.FAILED),))
        assert [(event.action, event.attributes.get("message")) for event in await detailed(listed)] == [
            ("down", "left"),
            ("rollout: paused", "why"),
            ("run: failed", None),
        ]


async def test_a_crash_loop_displaces_only_its_own_events_and_leaves_a_gap() -> None:
    async with running_store() as store, recording(store) as listed:
        await change(store, TASKS, replace(RUNNING, id="other", service_id="db"), state=TaskState.FAILED)
        tasks = await put(store, TASKS, *(replace(RUNNING, id=f"t{n}") for n in range(MAX_EVENTS + 1)))
        await put(store, TASKS, *(replace(task, state=TaskState.FAILED) for task in tasks))
        gap, other, *own = await detailed(listed)
        assert (gap.action, other.id) == ("gap", "other")
        assert (len(own), own[-1].id) == (MAX_EVENTS_PER_SOURCE, f"t{MAX_EVENTS}")


async def test_the_time_before_recording_started_is_a_gap() -> None:
    async with running_store() as store, recording(store) as listed:
        assert [(event.action, event.at) for event in await detailed(listed, since=999.0)] == [("gap", 1000.0)]


async def test_a_stream_resumes_at_a_revision_and_reports_falling_behind() -> None:
    async with running_store(history_changes=10) as store:
        await change(store, TASKS, RUNNING, state=TaskState.FAILED)
        request = pb.FollowDetailedEventsRequest(revision=1)
        async with aclosing(EventHistory(store, FakeClock(), settle).FollowDetailedEvents(request, None)) as stream:

            async def actions():
                return [event.action for event in (await anext(stream)).events]

            assert (await actions(), await actions()) == ([], ["fail"])
            await put(store, NODES, *(Node(id=f"n{n}") for n in range(20)))
            assert await actions() == ["gap"]
            await change(store, TASKS, RUNNING, state=TaskState.FAILED)
            assert await actions() == ["fail"]


async def test_a_task_that_fails_at_once_has_no_ready_event() -> None:
    starting = replace(RUNNING, state=TaskState.STARTING, ready=False)
    async with running_store() as store, recording(store) as listed, asyncio.TaskGroup() as group:
        clock, followed = FakeClock(), []
        stream = EventHistory(store, clock, settle).FollowDetailedEvents(pb.FollowDetailedEventsRequest(), None)

        async def follow():
            async for response in stream:
                followed.extend((event.id, event.action) for event in response.events)

        follower = group.create_task(follow())
        await settle()
        for task_id in ("crashes", "lasts"):
            await change(store, TASKS, replace(starting, id=task_id), state=TaskState.RUNNING, ready=True)
        await put(store, TASKS, replace(starting, id="crashes", state=TaskState.FAILED, exit_code=1))
        await clock.advance(CONFIRM_AFTER_S)
        follower.cancel()
        assert followed == [("crashes", "fail"), ("lasts", "ready")]
        events = (await listed(detailed=True)).events
        assert sorted((event.id, event.action) for event in events if event.kind == "task") == followed


async def test_an_alert_is_one_event_however_many_receivers_get_it() -> None:
    issue = ClusterIssue(key="k", severity="warning", kind="service", object_id="s", name="web", summary="it is bad")
    alerts = [Alert(id=name, receiver_id=name, issue=issue, started_at=1.0) for name in ("a", "b")]
    async with running_store() as store, recording(store) as listed:
        await store.update_each(alerts, lambda tx, alert: tx.create(ALERTS, alert))
        await store.update_each(
            list(store.view().all(ALERTS)), lambda tx, one: tx.update(ALERTS, replace(one, end_revision=1, ended_at=2))
        )
        events = [event for event in (await listed(detailed=True)).events if event.kind == "service"]
    assert [(event.id, event.action) for event in events] == [("s", "alert: firing"), ("s", "alert: resolved")]


JOB = ServiceSpec(name="web", mode=ServiceMode(kind=ModeKind.REPLICATED_JOB, total_completions=1))
KILLED = {"state": TaskState.SHUTDOWN, "exit_code": -15, "status_at": 1157.0}


async def events_after_outage(spec: ServiceSpec, end: dict, *, was_down: bool = True, **successor) -> list[tuple]:
    """Return the events of a task's end. It was replaced at 1100, and its node is back at 1150."""
    iteration = int(spec.mode.kind.is_job)
    original = replace(RUNNING, created_at=1000.0, iteration=iteration, desired_state=TaskState.SHUTDOWN)
    replacement = replace(RUNNING, id="new", node_id="m", created_at=1099.0, status_at=1100.0, iteration=iteration)
    node = Node(id="n", state=NodeState.DOWN if was_down else NodeState.UNKNOWN)
    async with running_store() as store, recording(store) as listed:
        await put(store, SERVICES, replace(WEB, spec=spec))
        await put(store, TASKS, replace(replacement, **successor))
        await change(store, NODES, node, state=NodeState.READY, updated_at=1150.0)
        await change(store, TASKS, original, **end)
        events = await detailed(listed)
    return [(event.action, event.attributes["message"]) for event in events if event.kind == "task"]


async def test_an_event_says_for_how_long_two_copies_ran() -> None:
    ((action, message),) = await events_after_outage(WEB.spec, KILLED)
    assert action == "two-copies" and "for about 57s" in message and "x-swarmpy.at_most_one" in message


@pytest.mark.parametrize(
    ("spec", "end", "options"),
    [
        pytest.param(WEB.spec, KILLED | {"exit_code": None}, {}, id="the node has rebooted"),
        pytest.param(WEB.spec, KILLED | {"status_at": 1050.0}, {}, id="it had exited before"),
        pytest.param(WEB.spec, KILLED, {"state": TaskState.PREPARING}, id="the replacement has not started"),
        pytest.param(WEB.spec, KILLED, {"was_down": False}, id="an update while the node restarts"),
        pytest.param(WEB.spec, KILLED, {"created_at": 1151.0, "status_at": 1152.0}, id="a later update"),
        pytest.param(replace(WEB.spec, mode=ServiceMode(replicas=2)), KILLED, {}, id="several replicas"),
    ],
)
async def test_no_event_claims_two_copies_without_cause(spec: ServiceSpec, end: dict, options: dict) -> None:
    assert await events_after_outage(spec, end, **options) == []


async def test_a_result_is_late_only_once_a_retry_has_started() -> None:
    completed = {"state": TaskState.COMPLETE, "exit_code": 0, "status_at": 1050.0}
    ((action, message),) = await events_after_outage(JOB, completed)
    assert action == "late-result" and "completed" in message
    assert await events_after_outage(JOB, completed, state=TaskState.PENDING) == []
    assert await events_after_outage(JOB, completed, iteration=2) == []
