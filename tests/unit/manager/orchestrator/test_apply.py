"""Tests of writing orchestrator decisions to the store."""

from __future__ import annotations

from functools import partial
from itertools import count

import msgspec
import pytest

from swarmpy.manager.orchestrator.actions import SlotActions, StartTask, StopTask
from swarmpy.manager.orchestrator.apply import ServiceChangePlan, apply
from swarmpy.manager.orchestrator.history import unused_versions
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.networking.endpoints import ServicePort
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.service_spec import EndpointSpec, NetworkAttachment, PortSpec
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.workload.service import UpdateStatus
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.template import target_ports
from tests.support.clock import FakeClock
from tests.support.cluster import FakeCluster, random_source, run_control_loops, service_spec
from tests.support.store import put, running_store


async def test_stale_decision_is_dropped() -> None:
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.add_nodes("a")
        await cluster.create_service(service_spec(replicas=1))
        async with run_control_loops(Orchestrator(store, clock=cluster.clock, random_bytes=random_source())):
            await cluster.settle()
        service = cluster.service("web")
        (task,) = cluster.running("web")
        start = ServiceChangePlan(service, (SlotActions(SlotId(1), frozenset(), (StartTask(SlotId(1), 1),)),))
        stop = ServiceChangePlan(service, (SlotActions(SlotId(1), frozenset({task.id}), (StopTask(task.id, "test"),)),))
        new_id = iter(["x" * 25, "y" * 25]).__next__
        assert await store.update(lambda tx: apply(tx, start, now=1.0, new_id=new_id)) == ([], None), "the slot is held"
        await cluster.update_service("web", service_spec(replicas=1, image="app:2"))
        assert await store.update(lambda tx: apply(tx, stop, now=1.0, new_id=new_id)) == ([], None), (
            "the service changed"
        )
        assert store.view().get(TASKS, task.id) == msgspec.structs.replace(task)


async def test_second_start_for_a_slot_sees_the_first() -> None:
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.create_service(service_spec(replicas=1))
        start = SlotActions(SlotId(1), frozenset(), (StartTask(SlotId(1), 1),))
        left: ServiceChangePlan | None = ServiceChangePlan(cluster.service("web"), (start, start))
        new_id = map(str, count()).__next__
        while left is not None:
            _, left = await store.update(partial(apply, decision=left, now=1.0, new_id=new_id))
        assert [task.id for task in store.view().all(TASKS)] == ["0"]


@pytest.mark.parametrize(
    ("network", "is_allocated", "state"),
    [
        ("", True, TaskState.PENDING),
        ("host", True, TaskState.PENDING),
        ("", False, TaskState.NEW),
        ("n1", True, TaskState.NEW),
    ],
)
async def test_task_waits_for_the_allocator_only_if_needed(network: str, is_allocated: bool, state: TaskState) -> None:
    spec = service_spec(replicas=1)
    joined = (NetworkAttachment(target=network),) if network else ()
    spec = msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, networks=joined))
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.create_service(spec)
        service = msgspec.structs.replace(cluster.service("web"), allocated_for=spec.endpoint if is_allocated else None)
        await store.update(lambda tx: tx.update(SERVICES, service))
        start = ServiceChangePlan(service, (SlotActions(SlotId(1), frozenset(), (StartTask(SlotId(1), 1),)),))
        await store.update(partial(apply, decision=start, now=1.0, new_id=lambda: "t"))
        assert [task.state for task in store.view().all(TASKS)] == [state]


async def test_update_pauses_if_the_previous_template_was_overwritten() -> None:
    """The update gave the tasks another port; a later change, which made no template, took the former spec's place."""
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.create_service(service_spec())

        def publish(tx: Transaction) -> None:
            service, version = tx.get(SERVICES, "web"), tx.get(SERVICE_VERSIONS, "web.1")
            assert service is not None and version is not None
            spec = msgspec.structs.replace(service.spec, endpoint=EndpointSpec(ports=(PortSpec(target=80),)))
            ports = (ServicePort(target=80),)
            tx.create(SERVICE_VERSIONS, msgspec.structs.replace(version, id="web.2", number=2, ports=ports))
            tx.update(SERVICES, msgspec.structs.replace(service, spec=spec, previous_spec=spec, spec_version=2))

        await store.update(publish)
        back = ServiceChangePlan(cluster.service("web"), (), UpdateStatus(state=UpdateState.ROLLBACK_STARTED))
        await store.update(partial(apply, decision=back, now=1.0, new_id=str))
        service = cluster.service("web")
        assert (service.spec_version, service.update_status.state) == (2, UpdateState.PAUSED)


async def test_rollback_skips_intermediate_versions() -> None:
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.create_service(service_spec())
        for image in ("bad", "worse"):
            await cluster.update_service("web", service_spec(image=image))
        (service,) = await put(
            store, SERVICES, msgspec.structs.replace(cluster.service("web"), previous_spec=service_spec())
        )
        assert unused_versions(service, store.view().all(SERVICE_VERSIONS), ()) == []
        back = ServiceChangePlan(service, (), UpdateStatus(state=UpdateState.ROLLBACK_STARTED))
        await store.update(partial(apply, decision=back, now=1.0, new_id=str))
        version = store.view().get(SERVICE_VERSIONS, "web.4")
        assert version is not None
        assert (cluster.service("web").spec, version.task) == (service_spec(), service_spec().task)


async def test_rollback_to_an_autoscaled_spec_keeps_the_replica_count() -> None:
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        policy = AutoscalingPolicy(max_replicas=20, requests_per_s=50)
        await cluster.create_service(msgspec.structs.replace(service_spec(), autoscaling=policy))
        await cluster.update_service("web", service_spec(image="bad", replicas=9))
        back = ServiceChangePlan(cluster.service("web"), (), UpdateStatus(state=UpdateState.ROLLBACK_STARTED))
        await store.update(partial(apply, decision=back, now=1.0, new_id=str))
        assert (cluster.service("web").spec.autoscaling, cluster.service("web").desired_replicas) == (policy, 9)


async def test_rollback_leaves_out_a_route_that_has_a_new_owner() -> None:
    kept, lost = RouteSpec("kept.test", 80), RouteSpec("lost.test", 81)
    before = msgspec.structs.replace(service_spec(), routes=(kept, lost))
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.create_service(before)
        (version,) = store.view().all(SERVICE_VERSIONS)
        await put(store, SERVICE_VERSIONS, msgspec.structs.replace(version, ports=target_ports(before)))
        await cluster.update_service("web", service_spec(image="bad"))
        await cluster.create_service(msgspec.structs.replace(before, name="other", routes=(lost,)))
        (service,) = await put(store, SERVICES, msgspec.structs.replace(cluster.service("web"), previous_spec=before))
        back = ServiceChangePlan(service, (), UpdateStatus(state=UpdateState.ROLLBACK_STARTED))
        await store.update(partial(apply, decision=back, now=1.0, new_id=str))
        spec = cluster.service("web").spec
        assert (spec.task, spec.routes, target_ports(spec)) == (before.task, (kept,), target_ports(before))
        assert "route lost.test not restored" in cluster.service("web").update_status.message
        await cluster.add_nodes("a")
        async with run_control_loops(Orchestrator(store, clock=cluster.clock, random_bytes=random_source())):
            await cluster.settle()
            await cluster.clock.advance(60)
            await cluster.settle()
        assert cluster.service("web").update_status.message.startswith("rollback completed; route lost.test not")


async def test_large_decision_is_split_across_transactions() -> None:
    async with running_store() as store:
        cluster = FakeCluster(store, FakeClock())
        await cluster.create_service(service_spec())
        new_id = partial(next, (f"{number:025}" for number in count()))
        places = [SlotId(number) for number in range(1, 251)]
        left: ServiceChangePlan | None = ServiceChangePlan(
            cluster.service("web"),
            tuple(SlotActions(place, frozenset(), (StartTask(place, 1), StartTask(place, 1))) for place in places),
            UpdateStatus(state=UpdateState.UPDATING),
        )
        sizes = []
        while left is not None:
            done, left = await store.update(partial(apply, decision=left, now=1.0, new_id=new_id))
            sizes.append(len(done))
        assert sizes == [188, 200, 112], "groups stay whole, and the service's row has room beside them"
        await cluster.update_service("web", service_spec(image="app:2"))
        stops = [SlotActions(task.slot_id, frozenset(), (StopTask(task.id, "x"),)) for task in cluster.tasks("web")]
        back = ServiceChangePlan(cluster.service("web"), tuple(stops), UpdateStatus(state=UpdateState.ROLLBACK_STARTED))
        done, left = await store.update(partial(apply, decision=back, now=1.0, new_id=new_id))
        assert (len(done), cluster.service("web").spec_version) == (188, 3), (
            "a version that is put back takes a row, too"
        )
        long = "字" * 2000
        await cluster.rewrite_statuses("web", message=long, error=long, not_ready_reason=long)
        left, sizes = ServiceChangePlan(None, tuple(stops)), []
        while left is not None:
            done, left = await store.update(partial(apply, decision=left, now=1.0, new_id=new_id))
            sizes.append(len(done))
        assert sum(sizes) == len(stops) - 188
        assert max(sizes) < 200, "rows count by their bytes, too"
