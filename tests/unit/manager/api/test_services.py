"""Tests of the service API operations."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.errors import Code
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.networking.endpoints import ServicePort
from swarmpy.model.spec.service_spec import ContainerSpec, Placement, PortSpec, ServiceSpec, TaskSpec
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.workload.service import Endpoint, Service, UpdateStatus
from swarmpy.model.workload.task import Task
from tests.support.api import api, expect_error, web_spec
from tests.support.store import put


async def test_a_service_is_stored_with_its_first_version() -> None:
    async with api() as a:
        service = await a.create(web_spec(ports=(PortSpec(target=80, published=8080),)))
        stored = a.store.view().get(SERVICES, service.id)
        assert stored == service
        version = a.store.view().get(SERVICE_VERSIONS, f"{service.id}.1")
        assert version is not None
        assert (version.task, version.ports) == (web_spec().task, (ServicePort(target=80),))


async def test_create_rejects_invalid_and_conflicting_specs() -> None:
    async with api() as a:
        await a.create(web_spec(ports=(PortSpec(target=80, published=8080),)))
        for spec, code, words in [
            (web_spec("WEB"), Code.ALREADY_EXISTS, "service web already exists"),
            (web_spec("bad", replicas=-1), Code.INVALID_ARGUMENT, "replicas"),
            (web_spec(""), Code.INVALID_ARGUMENT, "name"),
            (
                web_spec("other", ports=(PortSpec(target=1, published=8080),)),
                Code.ALREADY_EXISTS,
                "port 8080/tcp is already published by service web",
            ),
        ]:
            error = await expect_error(a.create(spec))
            assert (error.code, words in error.message) == (code, True), error.message
        assert len(a.store.view().all(SERVICES)) == 1
        assert len(a.store.view().all(SERVICE_VERSIONS)) == 1


async def test_dynamically_allocated_port_counts_as_in_use() -> None:
    async with api() as a:
        service = await a.create(web_spec(ports=(PortSpec(target=80),)))
        given = Endpoint(vip_index=1, ports=(ServicePort(target=80, published=30000),))
        await put(a.store, SERVICES, msgspec.structs.replace(service, endpoint=given))
        error = await expect_error(a.create(web_spec("other", ports=(PortSpec(target=1, published=30000),))))
        assert error.code is Code.ALREADY_EXISTS


async def test_port_removed_from_a_spec_is_free_immediately() -> None:
    """Also where the allocator, which has much to do, has not taken it back yet."""
    async with api() as a:
        service = await a.create(web_spec(ports=(PortSpec(target=80, published=8080),)))
        given = Endpoint(vip_index=1, ports=(ServicePort(target=80, published=8080),))
        (service,) = await put(a.store, SERVICES, msgspec.structs.replace(service, endpoint=given))
        await a.update(service, web_spec())
        assert (await a.create(web_spec("other", ports=(PortSpec(target=1, published=8080),)))).id


async def test_create_is_idempotent_by_request_id() -> None:
    async with api() as a:
        first, second = await asyncio.gather(a.create(web_spec(), "same"), a.create(web_spec(), "same"))
        assert first == second == await a.create(web_spec(), "same")
        assert len(a.store.view().all(SERVICES)) == 1
        assert await a.remove("web", "same") == first.id, "an id of one call is none of another"
        assert await a.remove("web", "same") == first.id
        for request_id in ("", "x" * 65):
            assert (await expect_error(a.create(web_spec("b"), request_id))).code is Code.INVALID_ARGUMENT


async def test_update_creates_a_version_only_if_the_template_changes() -> None:
    async with api() as a:
        service = await a.create(web_spec())
        scaled = await a.update(service, web_spec(replicas=5))
        assert (scaled.spec_version, scaled.spec.mode.replicas) == (1, 5)
        changed = await a.update(scaled, web_spec(command="other"))
        assert (changed.spec_version, changed.previous_spec) == (2, web_spec(replicas=5))
        back = await a.roll_back(changed)
        assert (back.spec, back.spec_version, back.previous_spec) == (
            web_spec(replicas=5),
            3,
            web_spec(command="other"),
        )
        status = back.update_status
        assert (status.state, status.started_at) == (UpdateState.ROLLBACK_STARTED, back.updated_at)
        versions = a.store.view().find(SERVICE_VERSIONS, "service_id", service.id)
        assert sorted(v.number for v in versions) == [1, 2, 3]
        assert (await a.update(back, web_spec(command="third"))).update_status == UpdateStatus()


async def test_unfinished_update_does_not_become_the_rollback_target() -> None:
    """Who mends a bad update by another one, or scales the service meanwhile, gets the last good template back."""
    async with api() as a:
        service = await a.create(web_spec())
        bad = await a.update(service, web_spec(command="bad"))
        status = UpdateStatus(state=UpdateState.UPDATING)
        (bad,) = await put(a.store, SERVICES, msgspec.structs.replace(bad, update_status=status))
        scaled = await a.update(bad, web_spec(command="bad", replicas=7))
        assert scaled.previous_spec == web_spec(replicas=7)
        worse = await a.update(scaled, web_spec(command="worse", replicas=7))
        assert worse.previous_spec == web_spec(replicas=7)
        back = await a.roll_back(worse)
        assert (back.spec, back.previous_spec) == (web_spec(replicas=7), web_spec(command="worse", replicas=7))


async def test_update_rejects_invalid_changes() -> None:
    async with api() as a:
        service = await a.create(web_spec())
        await a.create(web_spec("other", ports=(PortSpec(target=80, published=8080),)))
        error = await expect_error(a.roll_back(service))
        assert (error.code, "no previous spec" in error.message) == (Code.FAILED_PRECONDITION, True)
        error = await expect_error(a.update(service, web_spec("renamed")))
        assert (error.code, "cannot be renamed" in error.message) == (Code.INVALID_ARGUMENT, True)
        error = await expect_error(a.update(service, web_spec(ports=(PortSpec(target=80, published=8080),))))
        assert error.code is Code.ALREADY_EXISTS
        assert (await expect_error(a.update(service, web_spec(replicas=-1)))).code is Code.INVALID_ARGUMENT
        await a.update(service, web_spec(replicas=3))
        error = await expect_error(a.update(service, web_spec(replicas=4)))
        assert (error.code, "update out of sequence" in error.message) == (Code.OUT_OF_SEQUENCE, True)
        gone = msgspec.structs.replace(service, id="nobody")
        assert (await expect_error(a.update(gone, web_spec()))).code is Code.NOT_FOUND


async def test_rolled_back_service_cannot_be_rolled_back_again() -> None:
    async with api() as a:
        service = await a.create(web_spec())
        await put(a.store, SERVICES, msgspec.structs.replace(service, spec_version=3))
        error = await expect_error(a.roll_back(service))
        assert (error.code, error.message) == (
            Code.FAILED_PRECONDITION,
            "service web was already rolled back after its last update failed: there is nothing more to roll back",
        )


async def test_control_loop_writes_do_not_put_an_update_out_of_sequence() -> None:
    async with api() as a:
        service = await a.create(web_spec())

        def allocate(tx: Transaction) -> None:
            row = tx.get(SERVICES, service.id)
            assert row is not None
            tx.update(SERVICES, msgspec.structs.replace(row, endpoint=Endpoint(vip_index=1)))

        await a.store.update(allocate)
        updated = await a.update(service, web_spec(replicas=9))
        assert (updated.endpoint.vip_index, updated.spec.mode.replicas) == (1, 9)


async def test_services_are_filtered_and_counted() -> None:
    async with api() as a:
        labelled = msgspec.structs.replace(web_spec("api"), labels={"tier": "front"})
        await put(a.store, SERVICES, Service(id="a", spec=labelled), Service(id="b", spec=web_spec("db", replicas=3)))
        task = Task(id="1", service_id="b", spec_version=1, slot=1, state=TaskState.RUNNING, ready=True)
        stopping = msgspec.structs.replace(task, id="2", desired_state=TaskState.SHUTDOWN)
        waiting = msgspec.structs.replace(task, id="3", ready=False)
        await put(a.store, TASKS, task, stopping, waiting)

        async def listed(**wanted: Any) -> list[str]:
            request = pb.ListServicesRequest(filter=pb.ServiceFilter(**wanted))
            answer = await a.servicer.ListServices(request, None)
            return [entry.service.id for entry in answer.services]

        assert await listed(names=["d"]) == ["b"]
        assert await listed(labels={"tier": ""}) == await listed(labels={"tier": "front"}) == ["a"]
        assert await listed(labels={"tier": "back"}) == []
        assert await listed(ids=["a", "b"], modes=[types.MODE_KIND_REPLICATED]) == ["a", "b"]
        status = (await a.servicer.GetService(pb.GetServiceRequest(ref="db"), None)).status
        assert (status.desired, status.running, status.ready) == (3, 2, 1)


async def test_mixed_case_constraint_keys_are_accepted() -> None:
    def placed(name: str, constraint: str) -> ServiceSpec:
        placement = Placement(constraints=(constraint,))
        return ServiceSpec(name=name, task=TaskSpec(container=ContainerSpec(image="box"), placement=placement))

    async with api() as made:
        west = placed("west", "node.labels.Zone==west")
        assert (await made.create(west)).spec == west
        assert (await made.create(placed("east", "node.Labels.zone==east"))).name == "east"
