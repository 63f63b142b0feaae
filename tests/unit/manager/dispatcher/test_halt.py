"""Tests of the halt that a node's newer state causes, over real gRPC streams."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from scripts.cluster import until
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.alerts.halt import halt_issue
from swarmpy.manager.dispatcher.clones import LeaderMachine
from swarmpy.manager.dispatcher.halt import CHECK_INTERVAL_S
from swarmpy.manager.policy.halt import accept_older_state, is_halted, newer_mark
from swarmpy.manager.recovery.history import POLL_INTERVAL_S, HistoryMonitor
from swarmpy.manager.store.tables import CLUSTERS, NEWER_STATES, SERVICES, STATE_HISTORY
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.state_history import HISTORY_ID, MAX_EPOCHS, Epoch, StateHistory, StateMark
from swarmpy.model.states import TaskState
from swarmpy.reasons import Reason
from tests.support.clock import settle
from tests.support.cluster import random_source, run_control_loops
from tests.support.dispatcher_harness import DispatcherHarness, ScriptedWorker, report, run_dispatcher
from tests.support.store import put

HISTORY = StateHistory(HISTORY_ID, b"key", (Epoch("a", 1), Epoch("c", 3)))
LOST = StateMark("a", 3)


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[DispatcherHarness]:
    async with run_dispatcher(tmp_path) as harness:
        await put(harness.store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        await put(harness.store, STATE_HISTORY, HISTORY)
        yield harness


async def connect(harness: DispatcherHarness, node_id: str, **hello: object) -> ScriptedWorker:
    worker = ScriptedWorker(harness.session(node_id))
    await worker.hello(welcome=False, **hello)
    return worker


async def report_newer_state(
    harness: DispatcherHarness, node_id: str, mark: StateMark = LOST, **hello: object
) -> ScriptedWorker:
    """Return a worker that has halted the swarm, and has been refused."""
    worker = await connect(harness, node_id, answers_probes=True, state_mark=HISTORY.sign(mark, node_id), **hello)
    assert (await worker.next("probe")).wants_inventory
    await worker.send(probe_reply=pb.ProbeReply(tasks={"new": "web.2"}))
    await worker.next("refusal")
    return worker


@pytest.mark.parametrize(
    ("mark", "is_contained"),
    [(StateMark("a", 2), True), (StateMark("c", 9), True), (LOST, False), (StateMark("b", 5), False)],
)
def test_history_is_compared_by_epoch_and_revision(mark: StateMark, is_contained: bool) -> None:
    assert HISTORY.contains(mark, revision=9) is is_contained


def test_mark_from_before_the_oldest_epoch_is_trusted() -> None:
    history = HISTORY
    for number in range(MAX_EPOCHS):
        history = history.with_epoch(Epoch(str(number), 10 + number))
    assert len(history.epochs) == MAX_EPOCHS
    assert history.contains(StateMark("c", 9), revision=1000)


@pytest.mark.parametrize(
    "claim",
    [b"", b"newer", replace(HISTORY, key=b"guess").sign(LOST, "n1"), HISTORY.sign(LOST, "n2")],
    ids=["none", "garbage", "wrong key", "of another node"],
)
async def test_mere_claim_halts_nothing(harness: DispatcherHarness, claim: bytes) -> None:
    async with harness.worker(answers_probes=True, state_mark=claim) as worker:
        assert (await worker.next("assignments")).complete
    assert not is_halted(harness.store.view())


async def test_assignments_carry_a_mark_that_the_history_contains(harness: DispatcherHarness) -> None:
    async with harness.worker() as worker:
        while not (message := await worker.read()).HasField("assignments"):
            pass
    assert HISTORY.verify(message.state_mark, "n1") == StateMark("c", harness.store.revision)


async def test_halt_refuses_outdated_nodes_too(harness: DispatcherHarness) -> None:
    await report_newer_state(harness, "n2")
    older = await connect(harness, "n1")
    assert (await older.wait_for_end()).reason is Reason.STATE_OUTDATED
    assert harness.node("n1").is_unconfirmed and harness.node("n2").is_unconfirmed


async def test_node_that_joined_later_is_not_told_that_it_was_removed(harness: DispatcherHarness) -> None:
    assert (await (await connect(harness, "n9")).wait_for_end()).code is Code.NODE_REMOVED
    assert (await (await report_newer_state(harness, "n9")).wait_for_end()).reason is Reason.STATE_OUTDATED
    issue = halt_issue(harness.store.view())
    assert issue is not None and "has joined since" in issue.cause and "web.2" in issue.cause


@pytest.mark.parametrize(("at_most_one", "stopped"), [(False, []), (True, ["t1"])])
async def test_only_a_copy_that_must_not_overlap_is_stopped(
    harness: DispatcherHarness, at_most_one: bool, stopped: list[str]
) -> None:
    (service,) = harness.store.view().all(SERVICES)
    await put(harness.store, SERVICES, replace(service, spec=replace(service.spec, at_most_one=at_most_one)))
    await report_newer_state(harness, "n2")
    worker = await connect(harness, "n1", answers_probes=True)
    assert list((await worker.next("refusal")).stop_tasks) == stopped


async def test_acceptance_covers_nodes_that_report_later_even_if_the_clock_is_behind(
    harness: DispatcherHarness,
) -> None:
    mark = StateMark("b", 5, recovered_at=1000.0)
    with pytest.raises(SwarmError, match="nothing to accept"):
        await harness.store.update(lambda tx: accept_older_state(tx, 1.0))
    await report_newer_state(harness, "n2", mark)
    await harness.store.update(lambda tx: accept_older_state(tx, 1.0))
    assert halt_issue(harness.store.view()) is None
    assert newer_mark(harness.store.view(), "n1", HISTORY.sign(mark, "n1")) is None


async def test_acceptance_waits_until_the_only_copy_has_stopped(harness: DispatcherHarness) -> None:
    (service,) = harness.store.view().all(SERVICES)
    await put(harness.store, SERVICES, replace(service, spec=replace(service.spec, at_most_one=True)))
    await report_newer_state(harness, "n2")
    restarted = asyncio.Event()
    async with run_control_loops(HistoryMonitor(harness.store, harness.clock, random_source(), restarted.set)):
        await harness.store.update(lambda tx: accept_older_state(tx, 1.0))
        for state, stopped in ((TaskState.RUNNING, ["new"]), (TaskState.SHUTDOWN, [])):
            await settle()
            assert is_halted(harness.store.view())
            worker = await connect(harness, "n2", answers_probes=True, reports=[report("new", state)])
            assert list((await worker.next("refusal")).stop_tasks) == stopped
            await harness.clock.advance(POLL_INTERVAL_S)
        await until(restarted.is_set)
    assert not is_halted(harness.store.view())


async def test_halted_node_serves_tunnels_but_gets_no_state_and_changes_none(harness: DispatcherHarness) -> None:
    worker = await report_newer_state(harness, "n1", supports_tunnels=True)
    session, revision = harness.dispatcher.get_session("n1"), harness.store.revision
    assert session is not None
    async with asyncio.TaskGroup() as group:
        result = group.create_task(session.request_tunnel(pb.TunnelRequest(id="exec")))
        assert (await worker.read()).tunnel_request.id == "exec"
        await worker.report(1, report("t1", TaskState.FAILED))
        await worker.send(tunnel_result=pb.TunnelResult(id="exec"))
    await settle()
    assert (result.result(), harness.store.revision) == (pb.TunnelResult(id="exec"), revision)

    await harness.store.update(lambda tx: accept_older_state(tx, 1.0))
    await harness.clock.advance(CHECK_INTERVAL_S)
    assert (await worker.wait_for_end()).reason is Reason.STATE_OUTDATED


async def test_node_with_a_newer_root_halts_the_swarm_and_never_gets_a_session(harness: DispatcherHarness) -> None:
    await (await report_newer_state(harness, "n2", has_newer_root=True)).wait_for_end()
    issue = halt_issue(harness.store.view())
    assert issue is not None and "trusts a newer root CA" in issue.cause

    await harness.store.update(lambda tx: accept_older_state(tx, 1.0))
    await harness.store.update(lambda tx: tx.delete(NEWER_STATES, "n2"))
    worker = await connect(harness, "n2", has_newer_root=True, state_mark=HISTORY.sign(LOST, "n2"))
    assert (await worker.wait_for_end()).reason is Reason.STATE_OUTDATED
    assert not harness.node("n2").is_ready


async def test_state_that_the_leaders_clone_has_written_halts_nothing(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path, leader=LeaderMachine("n1", "a")) as harness:
        await put(harness.store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        await put(harness.store, STATE_HISTORY, HISTORY)
        clone = await connect(harness, "n1", boot_id="b", answers_probes=True, state_mark=HISTORY.sign(LOST, "n1"))
        await clone.next("probe")
        await clone.send(probe_reply=pb.ProbeReply())
        assert (await clone.wait_for_end()).reason is Reason.NODE_CLONED
        assert not is_halted(harness.store.view())
