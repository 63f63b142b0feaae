"""Tests of the scheduler loop with a real store."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest

from swarmpy.manager.scheduler.loop import BATCH_SIZE, Scheduler
from swarmpy.manager.scheduler.nodes import FAILURE_THRESHOLD, NodeSet, task_footprint
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NETWORKS, NODES, SERVICE_VERSIONS, SERVICES, TASKS, T, Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.spec.service_spec import (
    EndpointSpec,
    NetworkAttachment,
    OmittedSettings,
    PortSpec,
    ServiceSpec,
    UpdateConfig,
)
from swarmpy.model.states import Availability, NetworkDriver, NodeState, TaskState, UpdateOrder
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import FakeProposer, put, running_store
from tests.unit.manager.scheduler.test_placement import make_node, make_version


def pending(number: int, service: str = "web") -> Task:
    return Task(id=f"{service}{number:05}", service_id=service, spec_version=1, slot=number, state=TaskState.PENDING)


async def change(store: Store, table: Table[T], row_id: str, **fields: object) -> None:
    def update(tx: Transaction) -> None:
        row = tx.get(table, row_id)
        assert row is not None
        tx.update(table, msgspec.structs.replace(row, **fields))  # type: ignore[type-var]  # rows are structs

    await store.update(update)


@asynccontextmanager
async def scheduling(
    *nodes: Node, version: ServiceVersion | None = None, log: FakeProposer | None = None
) -> AsyncIterator[Store]:
    async with running_store(log) as store:
        await put(store, NODES, *nodes)
        await put(store, SERVICE_VERSIONS, version or make_version())
        async with run_control_loops(Scheduler(store, FakeClock())):
            yield store


def task(store: Store, number: int, service: str = "web") -> Task:
    row = store.view().get(TASKS, f"{service}{number:05}")
    assert row is not None
    return row


def spread(store: Store) -> Counter[str]:
    return Counter(t.node_id for t in store.view().all(TASKS) if t.state is TaskState.ASSIGNED)


async def test_pending_tasks_are_assigned_evenly() -> None:
    async with scheduling(make_node("a"), make_node("b"), make_node("c", state=NodeState.DOWN)) as store:
        await put(
            store, TASKS, *(pending(i) for i in range(4)), msgspec.structs.replace(pending(9), state=TaskState.NEW)
        )
        await settle()
        assert spread(store) == {"a": 2, "b": 2}
        assert task(store, 9).node_id == ""


async def test_pinned_task_waits_for_its_node() -> None:
    async with scheduling(make_node("a"), make_node("b", state=NodeState.DOWN)) as store:
        await put(store, TASKS, *(msgspec.structs.replace(pending(i), slot=0, pinned_to="ab"[i]) for i in range(2)))
        await settle()
        assert spread(store) == {"a": 1}
        assert task(store, 1).pending_reason == "node b cannot run it (not ready)"
        await change(store, NODES, "b", state=NodeState.READY)
        await settle()
        assert spread(store) == {"a": 1, "b": 1}


async def test_older_node_gets_no_task_on_a_lan_network() -> None:
    lan = NetworkSpec(name="lan", driver=NetworkDriver.MACVLAN, options={"parent": "eth0"})
    version = make_version()
    joined = msgspec.structs.replace(version.task, networks=(NetworkAttachment(target="lan"),))
    async with running_store() as store:
        for name, further in (("a", ()), ("b", (Capability.MACVLAN,))):
            node = make_node(name)
            capabilities = (*node.description.capabilities, Capability.NETWORK, *further)
            description = msgspec.structs.replace(node.description, capabilities=capabilities)
            await put(store, NODES, msgspec.structs.replace(node, description=description))
        await put(store, NETWORKS, Network(id="lan", spec=lan))
        await put(store, SERVICE_VERSIONS, msgspec.structs.replace(version, task=joined))
        async with run_control_loops(Scheduler(store, FakeClock())):
            await put(store, TASKS, *(pending(i) for i in range(3)))
            await settle()
            assert spread(store) == {"b": 3}
            await change(store, NODES, "b", state=NodeState.DOWN)
            await put(store, TASKS, pending(4))
            await settle()
            assert "no capability macvlan" in task(store, 4).pending_reason


async def test_group_larger_than_a_batch_is_spread_evenly() -> None:
    count = 2 * BATCH_SIZE + 100
    async with scheduling(*(make_node(f"n{i}") for i in range(7))) as store:
        await put(store, TASKS, *(pending(i) for i in range(count)))
        await settle()
        counts = spread(store)
        assert sum(counts.values()) == count
        assert max(counts.values()) - min(counts.values()) <= 1


async def test_unschedulable_task_gets_a_reason_and_is_retried() -> None:
    async with scheduling(make_node("a", cpus=2), version=make_version(cpus=1)) as store:
        await put(store, TASKS, *(pending(i) for i in range(3)))
        await settle()
        assert task(store, 2).pending_reason == "no suitable node (insufficient resources on 1 node)"
        await change(store, TASKS, "web00000", state=TaskState.FAILED)
        await settle()
        assert (task(store, 2).state, task(store, 2).pending_reason) == (TaskState.ASSIGNED, "")
        await put(store, TASKS, pending(3))
        await settle()
        assert task(store, 3).state is TaskState.PENDING
        await put(store, NODES, make_node("b", cpus=1))
        await settle()
        assert task(store, 3).node_id == "b"
        await store.update(lambda tx: tx.delete(TASKS, "web00003"))
        await put(store, TASKS, pending(4))
        await settle()
        assert task(store, 4).node_id == "b", "what a removed task held is free again"


async def test_reasons_of_many_tasks_are_not_rewritten_for_each_node_change() -> None:
    async with scheduling(version=make_version(cpus=9)) as store:
        await put(store, TASKS, *(pending(i) for i in range(300)))
        await settle()
        await put(store, NODES, make_node("a"))
        await settle()
        assert task(store, 0).pending_reason == "no suitable node (insufficient resources on 1 node)"
        before = store.revision
        await put(store, NODES, make_node("b"))
        await settle()
        assert store.revision == before + 1, "the same words with another count"


async def test_node_that_becomes_unavailable_during_assignment_gets_no_task() -> None:
    log = FakeProposer()
    async with scheduling(make_node("a"), log=log) as store:
        node = store.view().get(NODES, "a")
        assert node is not None
        paused = msgspec.structs.replace(node.spec, availability=Availability.PAUSE)
        log.hold = True
        async with asyncio.TaskGroup() as group:
            group.create_task(put(store, TASKS, pending(1)))
            await settle()
            # In flight behind the task: the scheduler places it before it has seen the node close.
            group.create_task(change(store, NODES, "a", spec=paused))
            await settle()
            log.release()
        await settle()
        assert task(store, 1).state is TaskState.PENDING
        assert "not available for new tasks" in task(store, 1).pending_reason


async def test_new_leader_counts_existing_tasks() -> None:
    async with running_store() as store:
        await put(store, NODES, make_node("a", cpus=2), make_node("b", cpus=2))
        await put(store, SERVICE_VERSIONS, make_version(cpus=1))
        for number, node_id in enumerate(["a", "a", "gone"]):
            await put(
                store,
                TASKS,
                msgspec.structs.replace(pending(number), state=TaskState.RUNNING, node_id=node_id),
            )
        await put(store, TASKS, *(pending(i) for i in range(10, 13)))
        async with run_control_loops(Scheduler(store, FakeClock())):
            assert [task(store, i).node_id for i in range(10, 13)] == ["b", "b", ""]
            await put(store, NODES, make_node("gone", cpus=2))
            await settle()
            assert task(store, 12).node_id == "gone", "its own task is counted there, and one more fits"
            await put(store, TASKS, pending(13))
            await settle()
            assert task(store, 13).state is TaskState.PENDING


async def test_successor_gets_the_capacity_of_its_predecessor() -> None:
    """Its image is pulled there meanwhile; without that the old one would have to stop first."""
    async with scheduling(make_node("a", cpus=1), version=make_version(cpus=1)) as store:
        old = msgspec.structs.replace(pending(1), id="old", created_at=1.0, state=TaskState.RUNNING, node_id="a")
        await put(store, TASKS, old)
        held = msgspec.structs.replace(pending(1), created_at=2.0, desired_state=TaskState.READY)
        await put(store, TASKS, held, pending(2), msgspec.structs.replace(pending(3), desired_state=TaskState.READY))
        await settle()
        assert (task(store, 1).state, task(store, 1).node_id) == (TaskState.ASSIGNED, "a")
        assert task(store, 2).pending_reason == task(store, 3).pending_reason != ""


async def test_successors_share_the_capacity_of_their_predecessors() -> None:
    """Of three processors two tasks have one each; the new version takes two: there will be room for one."""
    async with running_store() as store:
        await put(store, NODES, make_node("a", cpus=3))
        await put(store, SERVICE_VERSIONS, make_version(cpus=2), make_version(cpus=1, number=2))
        for number in (1, 2):
            new = msgspec.structs.replace(pending(number), created_at=2.0, desired_state=TaskState.READY)
            old = msgspec.structs.replace(pending(number), id=f"old{number}", spec_version=2, created_at=1.0)
            await put(store, TASKS, new, msgspec.structs.replace(old, state=TaskState.RUNNING, node_id="a"))
        async with run_control_loops(Scheduler(store, FakeClock())):
            assert [task(store, number).node_id for number in (1, 2)] == ["a", ""]


async def test_successor_uses_its_predecessors_node_if_others_are_at_max_replicas() -> None:
    """In a stop-first update no node has more of the service's tasks at any time than it may."""
    versions = make_version(cap=1), make_version(cap=1, number=2, args=("new",))
    async with running_store() as store:
        await put(store, NODES, make_node("a"), make_node("b"))
        await put(store, SERVICE_VERSIONS, *versions)
        for number, node_id in ((1, "a"), (2, "b")):
            old = msgspec.structs.replace(pending(number), id=f"old{number}", state=TaskState.RUNNING, node_id=node_id)
            await put(store, TASKS, old)
        new = msgspec.structs.replace(pending(2), spec_version=2, created_at=2.0, desired_state=TaskState.READY)
        await put(store, TASKS, new)
        async with run_control_loops(Scheduler(store, FakeClock())):
            assert task(store, 2).node_id == "b"


async def test_start_first_update_may_exceed_max_replicas_temporarily() -> None:
    spec = ServiceSpec(name="web", update=UpdateConfig(order=UpdateOrder.START_FIRST))
    async with running_store() as store:
        await put(store, NODES, make_node("a"))
        await put(store, SERVICE_VERSIONS, make_version(cap=1), make_version(cap=1, number=2, args=("new",)))
        await put(store, TASKS, msgspec.structs.replace(pending(1), id="old", state=TaskState.RUNNING, node_id="a"))
        new = msgspec.structs.replace(pending(1), spec_version=2, created_at=2.0)
        await put(store, SERVICES, Service(id="web", spec=spec))
        await put(store, TASKS, new)
        async with run_control_loops(Scheduler(store, FakeClock())):
            assert task(store, 1).node_id == "a"


async def test_start_first_successor_does_not_use_its_predecessors_capacity() -> None:
    """In a start-first update; the successor is held by the delay of a restart."""
    spec = ServiceSpec(name="web", update=UpdateConfig(order=UpdateOrder.START_FIRST))
    async with running_store() as store:
        await put(store, NODES, make_node("a", cpus=1))
        await put(store, SERVICE_VERSIONS, make_version(cpus=1))
        await put(store, SERVICES, Service(id="web", spec=spec))
        await put(store, TASKS, msgspec.structs.replace(pending(1), id="old", state=TaskState.RUNNING, node_id="a"))
        held = msgspec.structs.replace(pending(1), created_at=2.0, desired_state=TaskState.READY)
        await put(store, TASKS, held)
        async with run_control_loops(Scheduler(store, FakeClock())):
            assert task(store, 1).pending_reason.startswith("no suitable node (insufficient resources")


@pytest.mark.parametrize(("hold_until", "node_id"), [(0.0, "a"), (5000.0, "")], ids=["fallen back", "restart delay"])
async def test_a_fallback_to_stop_first_uses_the_predecessors_capacity(hold_until: float, node_id: str) -> None:
    spec = ServiceSpec(name="web", endpoint=EndpointSpec(ports=(PortSpec(target=80),)), omitted=OmittedSettings())
    async with running_store() as store:
        await put(store, NODES, make_node("a", cpus=1))
        await put(store, SERVICE_VERSIONS, make_version(cpus=1))
        await put(store, SERVICES, Service(id="web", spec=spec, has_safe_defaults=True))
        await put(store, TASKS, msgspec.structs.replace(pending(1), id="old", state=TaskState.RUNNING, node_id="a"))
        held = msgspec.structs.replace(pending(1), created_at=2.0, desired_state=TaskState.READY, hold_until=hold_until)
        await put(store, TASKS, held)
        async with run_control_loops(Scheduler(store, FakeClock())):
            assert task(store, 1).node_id == node_id


async def test_a_node_that_has_shrunk_takes_tasks_that_reserve_nothing() -> None:
    async with scheduling(make_node("a", cpus=2), version=make_version(cpus=2)) as store:
        await put(store, SERVICE_VERSIONS, make_version("plain"))
        await put(store, TASKS, pending(1))
        await settle()
        await change(store, NODES, "a", description=make_node("a", cpus=1).description)
        await put(store, TASKS, pending(1, "plain"))
        await settle()
        assert task(store, 1, "plain").node_id == "a"


async def test_trying_a_predecessors_capacity_leaves_the_node_unchanged() -> None:
    fleet = NodeSet()
    fleet.set_node(make_node("a", gpus=2))
    fleet.place("one", "a", task_footprint(make_version(gpus=2)))
    seat = fleet.allocation("one")
    assert seat is not None
    left = seat.info.copy()
    left.count(seat.need, -1)
    assert left.generic["gpu"] == 2
    assert fleet.nodes["a"].generic["gpu"] == 0


async def test_task_shut_down_before_assignment_gets_no_node() -> None:
    async with scheduling() as store:
        await put(store, TASKS, pending(1))
        await settle()
        await change(store, TASKS, "web00001", desired_state=TaskState.SHUTDOWN)
        await put(store, NODES, make_node("a"))
        await settle()
        assert task(store, 1).state is TaskState.PENDING


def test_failures_are_counted_by_time_regardless_of_order() -> None:
    fleet = NodeSet()
    fleet.set_node(make_node("a"))
    failed = msgspec.structs.replace(pending(1), node_id="a", state=TaskState.FAILED)
    for at in [1000.0, 1.0, 1001.0, 2.0, 1002.0]:
        fleet.record_failure(failed, at)
    assert fleet.nodes["a"].failure_penalty("web.1", 1010.0) == 0
    for at in [1003.0, 1004.0]:
        fleet.record_failure(failed, at)
    assert FAILURE_THRESHOLD == 5
    assert fleet.nodes["a"].failure_penalty("web.1", 1400.0) == 0


async def test_failing_node_is_avoided_even_with_a_slow_clock() -> None:
    async with scheduling(make_node("a"), make_node("b")) as store:
        long_ago = FakeClock().now() - 86_400
        rows = [
            msgspec.structs.replace(pending(i), node_id="a", state=TaskState.RUNNING) for i in range(FAILURE_THRESHOLD)
        ]
        await put(store, TASKS, *rows)
        await settle()
        for row in rows:
            await change(store, TASKS, row.id, state=TaskState.FAILED, status_at=long_ago)
        await settle()
        await put(store, TASKS, *(pending(10 + i) for i in range(4)))
        await settle()
        assert spread(store) == {"b": 4}


def test_re_added_node_keeps_its_task_counts() -> None:
    fleet, need = NodeSet(), task_footprint(make_version(cpus=1))
    fleet.set_node(make_node("a"))
    fleet.place("t", "a", need)
    fleet.remove_node("a")
    fleet.set_node(make_node("a"))
    assert (fleet.nodes["a"].tasks, fleet.nodes["a"].nano_cpus) == (1, 3 * 10**9)
    fleet.release("t")
    assert (fleet.nodes["a"].tasks, fleet.nodes["a"].nano_cpus) == (0, 4 * 10**9)


async def test_incremental_placement_accounts_for_other_services() -> None:
    async with scheduling(*(make_node(name) for name in "abc")) as store:
        await put(store, SERVICE_VERSIONS, msgspec.structs.replace(make_version(), id="db.1", service_id="db"))
        for row in (pending(1), pending(1, "db"), pending(2), pending(3)):
            await put(store, TASKS, row)
            await settle()
        assert task(store, 1, "db").node_id == "b"
        assert [task(store, number).node_id for number in (1, 2, 3)] == ["a", "c", "b"]
