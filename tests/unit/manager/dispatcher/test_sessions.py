"""Tests of worker sessions over a real gRPC stream."""

from __future__ import annotations

import asyncio
import gc
import weakref
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import msgspec
import pytest

from scripts.cluster import until
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.errors import Code
from swarmpy.manager.dispatcher.servicer import MAX_FAULT_USES, MAX_PROGRAM_FAULTS
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.host_programs import ProgramFault
from swarmpy.model.cluster.node import Node, NodeSpec, UnservedPort
from swarmpy.model.networking.endpoints import decoder
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.service import RegistryAuth
from swarmpy.model.workload.task import MAX_STATUS_TEXT_LENGTH, Task
from swarmpy.reasons import Reason
from tests.support.clock import settle
from tests.support.cluster import run_control_loops
from tests.support.dispatcher_harness import ScriptedWorker, report, run_dispatcher
from tests.support.store import put


def shut_down(task: Task) -> Task:
    return msgspec.structs.replace(task, desired_state=TaskState.SHUTDOWN, desired_reason="scaled down")


def running(task: Task) -> Task:
    return msgspec.structs.replace(task, state=TaskState.RUNNING, ready=True)


async def test_hello_gets_complete_assignments_and_marks_the_node_ready(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker(data_addr="127.0.0.7") as worker:
        batch = await worker.next("assignments")
        assert batch.complete
        assert [t.id for t in batch.tasks] == ["t1"]
        assert [v.id for v in batch.service_versions] == ["s.1"]
        assert harness.node().state is NodeState.READY
        assert harness.node().data_addr == "127.0.0.7"
        assert harness.node().name == "host"


def _create(task: Task, tx: Transaction) -> str:
    return tx.create(TASKS, task).id


async def test_version_with_new_credentials_is_resent_with_its_next_task(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await worker.next("assignments")

        def renew(tx: Transaction) -> str:
            version = tx.get(SERVICE_VERSIONS, "s.1")
            assert version is not None
            return tx.update(
                SERVICE_VERSIONS, msgspec.structs.replace(version, pull_auth=RegistryAuth(registry="hub", username="a"))
            ).id

        await harness.store.update(renew)
        for number, told in (("t2", ["a"]), ("t3", [])):
            task = Task(id=number, service_id="s", spec_version=1, slot=2, node_id="n1", state=TaskState.ASSIGNED)
            await harness.store.update(partial(_create, task))
            batch = await worker.next("assignments")
            assert [v.pull_auth.username for v in batch.service_versions] == told


async def test_incremental_updates_send_each_version_once_and_removals_last(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await worker.next("assignments")
        second = Task(id="t2", service_id="s", spec_version=1, slot=2, node_id="n1", state=TaskState.ASSIGNED)
        await harness.store.update(lambda tx: tx.create(TASKS, second).id)
        batch = await worker.next("assignments")
        assert (batch.complete, [t.id for t in batch.tasks], list(batch.service_versions)) == (False, ["t2"], [])
        await harness.change_task("t2", shut_down)
        (task,) = (await worker.next("assignments")).tasks
        assert (task.desired_state, task.desired_reason) == (int(TaskState.SHUTDOWN), "scaled down")

        def remove(tx: Transaction) -> None:
            for task_id in ("t1", "t2"):
                tx.delete(TASKS, task_id)
            tx.delete(SERVICE_VERSIONS, "s.1")

        await harness.store.update(remove)
        batch = await worker.next("assignments")
        assert sorted(batch.removed_tasks) == ["t1", "t2"]
        assert list(batch.removed_versions) == ["s.1"]


async def test_status_is_acknowledged_only_after_commit(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await worker.next("assignments")
        harness.log.hold = True
        await worker.report(1, report("t1", TaskState.RUNNING, ready=True))
        answer = asyncio.ensure_future(worker.next("status_ack"))
        await until(lambda: harness.log.in_flight)
        # What says the same again is no news to the overlay, and yet it must wait for what is in flight.
        await worker.report(2, report("t1", TaskState.RUNNING, ready=True))
        await settle()
        assert not answer.done()
        assert harness.task().state is TaskState.ASSIGNED
        harness.log.release()
        assert (await answer).sequence >= 1
        assert harness.task().ready


async def test_the_newest_status_wins_while_an_older_one_is_in_flight(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await worker.report(1, report("t1", TaskState.RUNNING))
        await worker.next("status_ack")
        harness.log.hold = True
        await worker.report(2, report("t1", TaskState.RUNNING, ready=True))
        await until(lambda: harness.log.in_flight)
        await worker.report(3, report("t1", TaskState.RUNNING, ready=False))
        await settle()
        harness.log.release()
        while (await worker.next("status_ack")).sequence < 3:
            pass
        assert not harness.task().ready


async def test_unserved_ports_are_stored(tmp_path: Path) -> None:
    taken = UnservedPort(port=80, reason="port 80 is used by another program")
    row = types_pb2.UnservedPort(port=80, transport=types_pb2.TRANSPORT_TCP, reason=taken.reason)
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await worker.send(unserved_ports=pb.UnservedPorts(ports=[row]))
        await worker.report(1, report("t1", TaskState.RUNNING))  # answered after that
        await worker.next("status_ack")
        assert harness.node().unserved_ports == (taken,)


async def test_firewall_problems_and_program_faults_are_stored(tmp_path: Path) -> None:
    faults = (ProgramFault("runc", "is missing", ("runtime:",), "runc", "unmask it"),)
    async with (
        run_dispatcher(tmp_path) as harness,
        harness.worker(firewall_problems=("it drops",), program_faults=faults),
    ):
        description = harness.node().description
        assert (description.firewall_problems, description.program_faults) == (("it drops",), faults)


async def test_program_faults_are_bounded_and_printable(tmp_path: Path) -> None:
    text = "\x1b[2J" + "x" * 2 * MAX_STATUS_TEXT_LENGTH
    faults = (ProgramFault(text, text, (text,) * 20, text, text), *[ProgramFault("runc", "is missing")] * 100)
    async with run_dispatcher(tmp_path) as harness, harness.worker(program_faults=faults):
        stored = harness.node().description.program_faults
    short = "x" * MAX_STATUS_TEXT_LENGTH + " ..."
    assert len(stored) == MAX_PROGRAM_FAULTS
    assert stored[0] == ProgramFault(short, short, (short,) * MAX_FAULT_USES, short, short)


async def test_invalid_status_reports_are_ignored(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker(node_id="n2") as other, harness.worker() as worker:
        await other.report(1, report("t1", TaskState.FAILED), report("nobody", TaskState.FAILED))
        await other.next("status_ack")
        assert harness.task().state is TaskState.ASSIGNED
        await worker.report(1, report("t1", TaskState.RUNNING))
        await worker.report(2, report("t1", TaskState.PREPARING))
        await worker.report(3, report("t1", TaskState.FAILED))
        await worker.report(4, report("t1", TaskState.SHUTDOWN))
        while (await worker.next("status_ack")).sequence < 4:
            pass
        assert harness.task().state is TaskState.FAILED


async def test_statuses_in_the_hello_are_stored_first(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker(reports=[report("t1", TaskState.RUNNING)]) as worker:
        await worker.sync(1)
        assert harness.task().state is TaskState.RUNNING


async def test_endpoints_revision_is_trusted_only_with_a_known_boot_id(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        async with harness.worker(boot_id="b") as worker:
            revision = decoder().decode((await worker.next("endpoints")).update).revision
        await harness.clock.advance(0.01)  # publishing the boot id has started the delay between two updates
        async with harness.worker(boot_id="b", applied=revision) as worker:
            await worker.report(1, report("t1", TaskState.RUNNING, ready=True))
            assert not decoder().decode((await worker.next("endpoints")).update).complete
        # As the state is after a recovery: the same revision may have been another one.
        await put(harness.store, NODES, msgspec.structs.replace(harness.node(), boot_id=""))
        async with harness.worker(boot_id="b", applied=revision) as worker:
            assert decoder().decode((await worker.next("endpoints")).update).complete


async def test_oversized_messages_do_not_cost_leadership(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        rows = [
            Task(id=f"x{n}", service_id="s", spec_version=1, slot=n, node_id="n1", state=TaskState.ASSIGNED)
            for n in range(200)
        ]
        await put(harness.store, TASKS, *rows)
        reports = [report(row.id, TaskState.FAILED) for row in rows]
        for one in reports:
            one.status.error = "why: " + "x" * 50_000
        await worker.report(1, *reports)
        while (await worker.next("status_ack")).sequence < 1:
            pass
        assert harness.task("x199").error.startswith("why: xxx")
        assert len(harness.task("x199").error) < 5000
        names = [f"large{n}" for n in range(5)]
        for name in names:
            await put(
                harness.store, NODES, Node(id=name, spec=NodeSpec(labels={"a": "b" * 1_400_000}), state=NodeState.READY)
            )
        async with AsyncExitStack() as stack:
            for name in names:
                await stack.enter_async_context(harness.worker(name, plane=False))
            await harness.clock.advance(60.0)
            await until(lambda: all(harness.node(name).state is NodeState.DOWN for name in names))


async def test_a_newer_session_ends_the_older_one(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as older, harness.worker() as newer:
        error = await older.wait_for_end()
        assert (error.code, "newer session" in error.message) == (Code.UNAVAILABLE, True)
        assert (await newer.next("assignments")).complete
        await newer.sync(1)


async def test_cloned_machine_cannot_take_over_a_session(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker(boot_id="a") as worker:
        copy = ScriptedWorker(harness.session())
        await copy.hello(boot_id="b", welcome=False)
        refusal = await copy.wait_for_end()
        assert "another machine is connected as this node, host at 127.0.0.9" in refusal.message
        assert refusal.reason is Reason.NODE_CLONED
        await worker.sync(1)
        await harness.clock.advance(5.0)  # nothing is heard of it, as when its power has failed
        async with harness.worker(boot_id="b"):
            assert "newer session" in (await worker.wait_for_end()).message


async def test_removed_node_is_disconnected_rejected_and_forgotten(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker(applied=1) as worker:
        await worker.next("assignments")
        assert harness.dispatcher.watermark.min_revision(99) == 1
        await harness.store.update(lambda tx: tx.delete(NODES, "n1"))
        assert (await worker.wait_for_end()).code is Code.NODE_REMOVED
        call = harness.session()
        again = ScriptedWorker(call)
        await again.hello(welcome=False)
        assert (await again.wait_for_end()).code is Code.NODE_REMOVED
        assert harness.dispatcher.watermark.min_revision(99) == 99, "a node that is gone holds nobody up"
        assert not list(harness.dispatcher.connected_nodes())


async def test_node_removed_during_session_setup_leaves_no_state(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        harness.log.hold = True
        removing = asyncio.ensure_future(harness.store.update(lambda tx: tx.delete(NODES, "n1")))
        await until(lambda: harness.log.in_flight)
        worker = ScriptedWorker(harness.session())
        await worker.hello(applied=1, welcome=False)
        await asyncio.sleep(0)
        await settle()
        harness.log.release()
        await removing
        assert (await worker.wait_for_end()).code is Code.NODE_REMOVED
        assert harness.dispatcher.watermark.min_revision(99) == 99
        assert not list(harness.dispatcher.connected_nodes())


async def test_drain_state_is_sent_only_to_workers_with_stopping_tasks(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker, harness.worker(node_id="n2") as other:
        await harness.change_task("t1", running)
        await worker.next("assignments")
        assert decoder().decode((await worker.next("endpoints")).update).complete
        await harness.clock.advance(1.0)
        await harness.change_task("t1", shut_down)
        (task,) = (await worker.next("assignments")).tasks
        assert task.withdrawn_at == harness.store.revision
        assert (await worker.next("drain")).settled < task.withdrawn_at
        await until(lambda: harness.dispatcher.endpoints.published_revision == task.withdrawn_at)
        await worker.applied(task.withdrawn_at)
        await other.applied(task.withdrawn_at, busy=["t1"])
        drain = await worker.next("drain")
        while drain.settled < task.withdrawn_at:
            drain = await worker.next("drain")
        assert list(drain.busy) == ["t1"], "a connection through another node counts"
        await other.applied(task.withdrawn_at)
        assert list((await worker.next("drain")).busy) == []
        await worker.report(1, report("t1", TaskState.SHUTDOWN))
        await worker.next("status_ack")
        await other.report(1)
        seen: list[str | None] = []
        while not seen or seen[-1] != "status_ack":
            seen.append((await other.read()).WhichOneof("message"))
        assert "drain" not in seen


async def test_withdrawal_is_never_sent_with_an_earlier_revision(tmp_path: Path) -> None:
    """The state may be ahead of what the dispatcher's loop has seen when a session is written to."""
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await harness.change_task("t1", running)
        await worker.sync(1)
        session = harness.dispatcher.get_session("n1")
        assert session is not None
        harness.log.hold = True
        changing = asyncio.ensure_future(harness.change_task("t1", shut_down))
        await until(lambda: harness.log.in_flight)
        session.mark_dirty("t1")
        harness.log.commit()
        (told,) = [m for m in harness.dispatcher.messages_for(session) if m.HasField("assignments")]
        assert told.assignments.tasks[0].withdrawn_at == harness.store.revision
        await changing


async def test_node_without_a_data_plane_does_not_delay_draining(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker(plane=False) as worker:
        await worker.sync(1)
        assert harness.dispatcher.watermark.min_revision(99) == 99


async def test_new_leader_starts_from_the_stored_state(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path, leads=False) as harness:
        refused = ScriptedWorker(harness.session())
        await refused.hello(welcome=False)
        assert (await refused.wait_for_end()).code is Code.NOT_LEADER
        worker = ScriptedWorker(harness.session())
        async with run_control_loops(harness.dispatcher):
            await worker.hello(applied=1)
            await worker.report(1, report("t1", TaskState.RUNNING))
            await worker.next("status_ack")
        assert (await worker.wait_for_end()).code is Code.NOT_LEADER
        async with run_control_loops(harness.dispatcher):
            assert harness.dispatcher.watermark.min_revision(99) == 0, "its data plane may send connections anywhere"
            async with harness.worker(applied=1) as worker:
                assert (await worker.next("assignments")).tasks[0].state == int(TaskState.RUNNING)
                await worker.report(1, report("t1", TaskState.RUNNING, ready=True))
                await worker.next("status_ack")
                assert harness.task().ready
            await harness.clock.advance(13.0)
            await until(lambda: harness.node().state is NodeState.DOWN)
            assert harness.dispatcher.watermark.min_revision(99) == 99


@pytest.mark.parametrize(
    ("message", "code", "words"),
    [
        (pb.WorkerMessage(heartbeat=pb.Heartbeat()), Code.INVALID_ARGUMENT, "must start with a hello"),
        (
            pb.WorkerMessage(hello=pb.Hello(protocol_min=7, protocol_max=9)),
            Code.NOT_SUPPORTED,
            "protocol versions 7 to 9",
        ),
    ],
)
async def test_invalid_first_message_is_rejected(
    tmp_path: Path, message: pb.WorkerMessage, code: Code, words: str
) -> None:
    async with run_dispatcher(tmp_path) as harness:
        worker = ScriptedWorker(harness.session())
        await worker.call.write(message)
        error = await worker.wait_for_end()
        assert error.code is code
        assert words in error.message


async def test_second_hello_or_closed_stream_ends_the_session(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        async with harness.worker() as worker:
            await worker.hello(welcome=False)
            assert (await worker.wait_for_end()).code is Code.INVALID_ARGUMENT
        async with harness.worker() as worker:
            await worker.call.done_writing()
            assert (await worker.wait_for_end()).code is Code.UNAVAILABLE
        await until(lambda: not list(harness.dispatcher.connected_nodes()))


async def test_session_blocked_on_a_write_does_not_block_its_replacement(tmp_path: Path) -> None:
    """Its worker does not read; what there is to tell does not fit in the stream's window."""
    async with run_dispatcher(tmp_path) as harness, harness.worker(applied=1):
        many = [
            Task(id=f"m{i:05}", service_id="s", spec_version=1, slot=i, node_id="n1", state=TaskState.ASSIGNED)
            for i in range(5000)
        ]
        await put(harness.store, TASKS, *many)
        await settle()
        async with harness.worker(applied=7) as newer:
            batch = await newer.next("assignments")
            while "m04999" not in {t.id for t in batch.tasks}:
                batch = await newer.next("assignments")
            await newer.sync(1)
            assert harness.dispatcher.watermark.min_revision(99) == 7, "the older session has no say any more"
            assert list(harness.dispatcher.connected_nodes()) == ["n1"]


async def test_ended_session_is_freed_without_garbage_collection(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        session = weakref.ref(harness.dispatcher.get_session("n1"))
        gc.disable()
        try:
            await worker.call.done_writing()
            await worker.wait_for_end()
            await until(lambda: session() is None)
        finally:
            gc.enable()
