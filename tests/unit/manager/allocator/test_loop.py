"""Tests of the allocator loop with a real store: services are allocated before their tasks."""

from __future__ import annotations

import msgspec
from structlog.testing import capture_logs

from swarmpy.manager.allocator.allocator import Allocator
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import put, running_store


def web(service_id: str, *published: int) -> Service:
    ports = tuple(PortSpec(target=80 + i, published=p) for i, p in enumerate(published))
    return Service(id=service_id, spec=ServiceSpec(name=service_id, endpoint=EndpointSpec(ports=ports)))


def new_task(task_id: str, service_id: str) -> Task:
    return Task(id=task_id, service_id=service_id, spec_version=1, slot=1)


def service(store: Store, service_id: str) -> Service:
    row = store.view().get(SERVICES, service_id)
    assert row is not None
    return row


def published(store: Store, service_id: str) -> list[int]:
    return [p.published for p in service(store, service_id).endpoint.ports]


def task(store: Store, task_id: str) -> Task:
    row = store.view().get(TASKS, task_id)
    assert row is not None
    return row


async def ask(store: Store, service_id: str, *ports: int) -> None:
    """Change the published ports that a service asks for."""

    def change(tx: Transaction) -> None:
        row = tx.get(SERVICES, service_id)
        assert row is not None
        tx.update(SERVICES, msgspec.structs.replace(row, spec=web(service_id, *ports).spec))

    await store.update(change)
    await settle()


async def test_services_and_tasks_are_allocated_in_any_creation_order() -> None:
    async with running_store() as store, run_control_loops(Allocator(store, FakeClock())):
        await put(store, TASKS, new_task("early", "a"))
        await settle()
        assert task(store, "early").state is TaskState.NEW
        await put(store, SERVICES, web("a", 0, 8080))
        await put(store, TASKS, new_task("late", "a"))
        await settle()
        assert sorted(published(store, "a")) == [8080, 30000]
        assert service(store, "a").allocated_for == service(store, "a").spec.endpoint
        assert [task(store, t).state for t in ("early", "late")] == [TaskState.PENDING] * 2


async def test_service_waits_for_a_port_in_use() -> None:
    async with running_store() as store, run_control_loops(Allocator(store, FakeClock())):
        await put(store, SERVICES, web("a", 8080), web("b", 8080))
        await put(store, TASKS, new_task("t", "b"))
        await settle()
        problem = "port 8080/tcp is published by another service"
        assert service(store, "b").allocation_problem == problem
        assert (task(store, "t").state, task(store, "t").pending_reason) == (TaskState.NEW, problem)
        before = store.revision
        await settle()
        assert store.revision == before, "waiting writes nothing"
        await ask(store, "a", 9090)
        assert (published(store, "a"), published(store, "b")) == ([9090], [8080])
        assert service(store, "b").allocation_problem == ""
        assert (task(store, "t").state, task(store, "t").pending_reason) == (TaskState.PENDING, "")


async def test_removed_service_frees_its_port_for_a_waiting_one() -> None:
    async with running_store() as store, run_control_loops(Allocator(store, FakeClock())):
        await put(store, SERVICES, web("a", 8080), web("b", 8080))
        await settle()
        await store.update(lambda tx: tx.delete(SERVICES, "a"))
        await settle()
        assert published(store, "b") == [8080]


async def test_new_leader_allocates_no_duplicates() -> None:
    async with running_store() as store:
        async with run_control_loops(Allocator(store, FakeClock())):
            await put(store, SERVICES, web("a", 0), web("b", 0))
            await settle()
        await put(store, SERVICES, web("c", 0))
        await put(store, TASKS, *(new_task(f"t{i:03}", "c") for i in range(450)))
        async with run_control_loops(Allocator(store, FakeClock())):
            await settle()
            assert len({service(store, s).endpoint.vip_index for s in "abc"}) == 3
            assert len({p for s in "abc" for p in published(store, s)}) == 3
            assert {t.state for t in store.view().all(TASKS)} == {TaskState.PENDING}


async def test_large_services_are_split_across_transactions() -> None:
    async with running_store() as store:
        for number in range(8):
            spec = msgspec.structs.replace(web(f"s{number}", 0).spec, labels={"a": "b" * 390_000})
            await put(store, SERVICES, Service(id=f"s{number}", spec=spec, previous_spec=spec))
        async with run_control_loops(Allocator(store, FakeClock())):
            await settle()
            assert sorted(published(store, f"s{n}")[0] for n in range(8)) == list(range(30000, 30008))


async def test_watch_is_drained_while_many_tasks_are_queued() -> None:
    async with running_store(history_changes=1000) as store:
        await put(store, SERVICES, web("a"))
        for start in range(0, 2000, 200):
            await put(store, TASKS, *(new_task(f"t{number}", "a") for number in range(start, start + 200)))
        with capture_logs() as logged:
            async with run_control_loops(Allocator(store, FakeClock())):
                await settle()
        assert {row.state for row in store.view().all(TASKS)} == {TaskState.PENDING}
        assert logged == [], "it has not fallen behind"
