"""Tests of the dispatcher through cuts and changes of the leader."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.manager.dispatcher.returns import RETURN_WAIT_S
from swarmpy.manager.dispatcher.session import WorkerSession
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import AbsenceCause, Capability, Node, NodeAbsence, NodeDescription
from swarmpy.model.networking.endpoints import HostPort, decoder
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.states import ModeKind, NodeState, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.dispatcher_harness import fill_store, run_dispatcher
from tests.support.store import put, running_store

CURRENT = NodeDescription(capabilities=tuple(Capability))
OUTDATED = NodeDescription(engine_version="0.6.0", capabilities=(Capability.DATA_PLANE,))


class Swarm:
    """A store whose leaders come and go."""

    def __init__(self, store):
        self.store, self.clock, self.has_quorum = store, FakeClock(), True

    async def add(self, names, **fields):
        row = Node("", description=CURRENT, state=NodeState.READY, boot_id="boot", data_addr="10.0.0.1")
        await put(self.store, NODES, *(replace(row, id=name, **fields) for name in names))

    @asynccontextmanager
    async def leader(self):
        dispatcher = Dispatcher(self.store, self.clock, read_barrier=self._read_barrier)
        async with run_control_loops(dispatcher):
            await settle()
            yield dispatcher

    async def lead(self, seconds, *, heard=""):
        """Run a term, in which the nodes in `heard` send heartbeats."""
        async with self.leader() as dispatcher:
            for _ in range(seconds):
                await self.clock.advance(1.0)
                for name in heard:
                    dispatcher.record_backup_heartbeat(name, "boot")

    def causes(self):
        return {node.id: node.absence and node.absence.cause for node in self.down()}

    def down(self):
        return [node for node in self.store.view().all(NODES) if node.state is NodeState.DOWN]

    async def _read_barrier(self):
        if not self.has_quorum:
            raise SwarmError(Code.UNAVAILABLE, "no quorum")


@pytest.fixture
async def swarm():
    async with running_store() as store:
        yield Swarm(store)


def connect(dispatcher, name, boot_id="boot"):
    session = WorkerSession(
        "s", name, heartbeat_period_s=20.0, endpoints_revision=0, wants_endpoints=True, boot_id=boot_id
    )
    dispatcher.register(session)
    return session


async def test_node_is_silent_from_the_first_heartbeat_that_its_session_misses_and_while_it_restarts(swarm):
    await swarm.add("a")
    async with swarm.leader() as dispatcher:
        connect(dispatcher, "a")
        await swarm.clock.advance(22.0)
        assert not dispatcher.is_silent("a")
        await swarm.clock.advance(4.0)
        dispatcher.record_backup_heartbeat("a", "boot")
        assert dispatcher.is_silent("a")
        connect(dispatcher, "a")
        await dispatcher.handle_restart("a")
        assert dispatcher.is_silent("a")


async def test_node_with_a_relayed_session_is_cut_off_but_not_silent(swarm):
    await swarm.add("ab")
    async with swarm.leader() as dispatcher:
        connect(dispatcher, "a")
        connect(dispatcher, "b").is_relayed = True
        assert [(dispatcher.is_silent(name), dispatcher.is_cut_off(name)) for name in "ab"] == [
            (False, False),
            (False, True),
        ]


async def test_dead_node_is_marked_down_in_the_second_short_term(swarm):
    await swarm.add("abc")
    await swarm.lead(9, heard="bc")
    assert swarm.causes() == {}
    await swarm.lead(4, heard="bc")
    assert swarm.causes() == {"a": AbsenceCause.SILENT}


async def test_time_without_a_leader_does_not_count(swarm):
    await swarm.add("abc")
    await swarm.lead(9, heard="bc")
    await swarm.clock.advance(1800.0)
    async with swarm.leader() as dispatcher:
        await swarm.clock.advance(3.5)
        dispatcher.record_backup_heartbeat("a", "boot")
        await swarm.clock.advance(5.0)
    assert swarm.causes() == {}


async def test_silence_is_forgotten_once_the_node_is_heard(swarm):
    await swarm.add("a")
    await swarm.lead(9)
    await swarm.lead(3, heard="a")
    await swarm.lead(11)
    assert swarm.causes() == {}


async def test_nothing_is_written_while_all_nodes_are_heard(swarm):
    await swarm.add("ab")
    before = swarm.store.view().revision
    await swarm.lead(10, heard="ab")
    assert swarm.store.view().revision == before


async def test_outdated_node_gets_the_whole_grace_period_from_each_leader(swarm):
    await swarm.add("a", description=OUTDATED)
    for _ in range(3):
        await swarm.lead(11)
    assert swarm.causes() == {}


async def test_wait_for_most_workers_continues_under_the_next_leaders(swarm):
    await swarm.add("abc")
    for _ in range(3):
        await swarm.lead(9, heard="c")
    assert swarm.causes() == {}
    await swarm.lead(6, heard="c")
    assert swarm.causes() == dict.fromkeys("ab", AbsenceCause.NETWORK)


async def test_nodes_of_a_restored_swarm_are_not_blamed_on_the_network(swarm):
    await swarm.add("ab", state=NodeState.UNKNOWN, boot_id="")
    await swarm.lead(30)
    assert swarm.causes() == dict.fromkeys("ab", AbsenceCause.SILENT)


async def test_leader_without_a_quorum_proposes_to_mark_no_node_down(swarm):
    await swarm.add("a")
    swarm.has_quorum = False
    await swarm.lead(15)
    assert swarm.causes() == {}


@pytest.mark.parametrize("boot_id", ["", "of a clone, or after a reboot"])
async def test_heartbeat_without_a_session_needs_the_boot_id(swarm, boot_id):
    await swarm.add("a")
    async with swarm.leader() as dispatcher:
        with pytest.raises(SwarmError, match="no session"):
            dispatcher.record_backup_heartbeat("a", boot_id)


async def test_late_heartbeat_does_not_shorten_the_grace_period_of_a_restart(swarm):
    await swarm.add("a")
    async with swarm.leader() as dispatcher:
        await dispatcher.handle_restart("a")
        with pytest.raises(SwarmError, match="no session"):
            dispatcher.record_backup_heartbeat("a", "boot")


async def test_node_that_leaves_is_off_until_its_next_session(tmp_path):
    async with run_dispatcher(tmp_path) as harness:
        async with harness.worker() as worker:
            await worker.send(goodbye={})
            await worker.sync(1)
            assert harness.node().absence == NodeAbsence(harness.clock.now(), AbsenceCause.OFF)
        async with harness.worker():
            assert harness.node().absence is None


async def test_heartbeat_is_acknowledged_on_request(tmp_path):
    async with run_dispatcher(tmp_path) as harness, harness.worker() as worker:
        await worker.send(heartbeat={"wants_ack": True})
        assert await worker.next("heartbeat_ack") is not None


async def cut_off(swarm, *, seconds_apart=0.0):
    """Store the nodes a and b as down, with a replaced task on a and a desired one on b."""
    await fill_store(swarm.store, nodes=(), tasks=())
    await swarm.add("a", state=NodeState.DOWN, absence=NodeAbsence(100.0))
    await swarm.add("b", state=NodeState.DOWN, absence=NodeAbsence(100.0 + seconds_apart))
    kept = Task(id="kept", service_id="s", spec_version=1, slot=2, node_id="b", state=TaskState.RUNNING, ready=True)
    ports = (HostPort(target=80, port=20_000),)
    replaced = replace(kept, id="replaced", slot=1, node_id="a", desired_state=TaskState.SHUTDOWN, host_ports=ports)
    await put(swarm.store, TASKS, kept, replace(replaced, has_listened=True))


def desired_states(dispatcher, session):
    tasks = (task for message in dispatcher.messages_for(session) for task in message.assignments.tasks)
    return [TaskState(task.desired_state) for task in tasks]


async def test_returning_node_keeps_its_replaced_task_until_the_others_are_back(swarm):
    await cut_off(swarm)
    async with swarm.leader() as dispatcher:
        first = connect(dispatcher, "a")
        assert desired_states(dispatcher, first) == [TaskState.RUNNING]
        await swarm.clock.advance(RETURN_WAIT_S - 1)
        assert desired_states(dispatcher, first) == []
        connect(dispatcher, "b")
        await swarm.clock.advance(0.25)
        assert desired_states(dispatcher, first) == [TaskState.SHUTDOWN]


async def test_wait_for_the_others_outlasts_a_new_session_and_then_ends(swarm):
    await cut_off(swarm)
    async with swarm.leader() as dispatcher:
        connect(dispatcher, "a")
        await swarm.add("a")
        session = connect(dispatcher, "a")
        assert desired_states(dispatcher, session) == [TaskState.RUNNING]
        await swarm.clock.advance(RETURN_WAIT_S)
        assert desired_states(dispatcher, session) == [TaskState.SHUTDOWN]


@pytest.mark.parametrize(("seconds_apart", "boot_id"), [(60.0, "boot"), (0.0, "rebooted")])
async def test_no_wait_for_an_unrelated_node_or_after_a_reboot(swarm, seconds_apart, boot_id):
    await cut_off(swarm, seconds_apart=seconds_apart)
    async with swarm.leader() as dispatcher:
        assert desired_states(dispatcher, connect(dispatcher, "a", boot_id)) == [TaskState.SHUTDOWN]


@pytest.mark.parametrize("fields", [{"at_most_one": True}, {"mode": ServiceMode(kind=ModeKind.REPLICATED_JOB)}])
async def test_task_that_must_not_overlap_stops_at_once(swarm, fields):
    await cut_off(swarm)
    await put(swarm.store, SERVICES, Service(id="s", spec=ServiceSpec(name="web", **fields)))
    async with swarm.leader() as dispatcher:
        assert desired_states(dispatcher, connect(dispatcher, "a")) == [TaskState.SHUTDOWN]


async def test_returning_node_gets_the_endpoints_on_nodes_that_are_still_down(swarm):
    await cut_off(swarm)
    async with swarm.leader() as dispatcher:
        messages = dispatcher.messages_for(connect(dispatcher, "a"))
    (update,) = (decoder().decode(message.endpoints.update) for message in messages if message.HasField("endpoints"))
    assert [(backend.task_id, backend.node_is_down) for backend in update.backends] == [("kept", True)]


async def test_heartbeat_period_allows_for_the_return_of_cut_off_nodes(swarm):
    for start in range(0, 1000, 200):
        absence = NodeAbsence(since=0.0, cause=AbsenceCause.NETWORK)
        await swarm.add(map(str, range(start, start + 200)), state=NodeState.DOWN, absence=absence)
    async with swarm.leader() as dispatcher:
        assert dispatcher.heartbeat_period_s == 4.0


async def test_returning_node_may_repeat_its_handshake_until_its_first_heartbeat(swarm):
    await swarm.add("ab", state=NodeState.DOWN, absence=NodeAbsence(since=0.0, cause=AbsenceCause.NETWORK))
    await swarm.add("cd")
    async with swarm.leader() as dispatcher:
        connect(dispatcher, "a")
        connect(dispatcher, "b")
        await swarm.add("ab")
        dispatcher.record_heartbeat(dispatcher.get_session("b"))
        for _ in range(70):
            await swarm.clock.advance(1.0)
            for name in "cd":
                dispatcher.record_backup_heartbeat(name, "boot")
        assert swarm.causes() == {"b": AbsenceCause.SILENT}


async def test_no_node_is_marked_down_while_many_others_are_returning(swarm):
    names = [f"w{number}" for number in range(200)]
    await swarm.add(names, state=NodeState.DOWN, absence=NodeAbsence(since=0.0, cause=AbsenceCause.NETWORK))
    await swarm.add(["slow"])
    async with swarm.leader() as dispatcher:
        for name in names[:40]:
            connect(dispatcher, name)
            await swarm.clock.advance(0.5)
            for session in map(dispatcher.get_session, list(dispatcher.connected_nodes())):
                dispatcher.record_heartbeat(session)
        assert "slow" not in swarm.causes()
