"""Tests of the network API: names, subnet overlap, and removal while in use."""

from __future__ import annotations

from typing import Any, cast

import msgspec
import pytest

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.errors import Code
from swarmpy.manager.store.tables import NETWORKS, NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.spec.service_spec import NetworkAttachment, ServiceSpec, UpdateConfig
from swarmpy.model.states import FailureAction, NetworkDriver, TaskState, UpdateState
from swarmpy.model.workload.service import Service, UpdateStatus
from swarmpy.model.workload.task import Task
from swarmpy.rpc.convert import from_proto, to_proto
from tests.support.api import ControlApiHarness, api, expect_error, web_spec
from tests.support.store import put


async def create(made: ControlApiHarness, name: str, request_id: str = "", **spec: Any) -> Network:
    message = cast(types.NetworkSpec, to_proto(NetworkSpec(name=name, **spec)))
    request = pb.CreateNetworkRequest(request_id=request_id or f"create-{name}-{spec}"[:60], spec=message)
    return from_proto((await made.servicer.CreateNetwork(request, None)).network, Network)


async def remove(made: ControlApiHarness, ref: str, request_id: str = "rm") -> str:
    request = pb.RemoveNetworkRequest(request_id=request_id, ref=ref)
    return (await made.servicer.RemoveNetwork(request, None)).network_id


async def get(made: ControlApiHarness, ref: str) -> Network:
    return from_proto((await made.servicer.GetNetwork(pb.GetNetworkRequest(ref=ref), None)).network, Network)


def joining(*targets: str, name: str = "web") -> ServiceSpec:
    spec = web_spec(name)
    networks = tuple(NetworkAttachment(target=target, aliases=("www",)) for target in targets)
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, networks=networks))


async def test_network_is_found_by_id_name_or_id_prefix() -> None:
    async with api() as made:
        created = await create(made, "front", labels={"tier": "web"})
        for ref in (created.id, "front", "FRONT", created.id[:8]):
            assert (await get(made, ref)).spec == NetworkSpec(name="front", labels={"tier": "web"})
        assert (await create(made, "front", labels={"tier": "web"})).id == created.id, "the same request"
        error = await expect_error(create(made, "front", "other"))
        assert (error.code, error.message) == (
            Code.ALREADY_EXISTS,
            "network with name front already exists: choose another name",
        )
        error = await expect_error(get(made, "host"))
        assert error.message == "host is predefined on every node and is not stored in the cluster"
        assert (await expect_error(get(made, "no"))).message == "no such network: no"


async def test_list_filters_by_name_label_and_driver() -> None:
    async with api() as made:
        await create(made, "a", labels={"tier": "web"})
        await create(made, "ab", driver=NetworkDriver.BRIDGE)

        async def names(**wanted: Any) -> list[str]:
            request = pb.ListNetworksRequest(filter=pb.NetworkFilter(**wanted))
            return sorted(n.spec.name for n in (await made.servicer.ListNetworks(request, None)).networks)

        assert await names() == ["a", "ab"]
        assert await names(names=["ab"]) == ["ab"]
        assert await names(labels={"tier": ""}) == ["a"]
        assert await names(drivers=[types.NETWORK_DRIVER_BRIDGE]) == ["ab"]


async def test_overlapping_subnet_is_rejected() -> None:
    async with api() as made:
        await create(made, "a", subnet="10.1.0.0/24")
        error = await expect_error(create(made, "b", subnet="10.1.0.128/25"))
        assert (error.code, error.message) == (
            Code.INVALID_ARGUMENT,
            "subnet 10.1.0.128/25 overlaps 10.1.0.0/24 of network a: choose another one",
        )
        description = NodeDescription(hostname="w1", subnets=("10.4.0.0/16", "10.5.1.0/24"))
        await put(made.store, NODES, Node(id="n", description=description, addr="h.example", data_addr="10.3.0.9"))
        error = await expect_error(create(made, "b", subnet="10.3.0.0/24"))
        assert error.message == (
            "subnet 10.3.0.0/24 contains 10.3.0.9, an address of node w1, which tasks could not reach: "
            "choose another one"
        )
        error = await expect_error(create(made, "b", subnet="10.5.0.0/16"))
        assert error.message == (
            "subnet 10.5.0.0/16 contains 10.5.1.0/24, to which node w1 has a route. Tasks on that node would be "
            "unable to reach those addresses: choose another subnet"
        )
        assert (await create(made, "b", subnet="10.4.7.0/24")).spec.subnet == "10.4.7.0/24"


async def test_service_networks_are_resolved_to_ids() -> None:
    async with api() as made:
        front, back = await create(made, "front"), await create(made, "back")
        service = await made.create(joining("front", back.id))
        assert [n.target for n in service.spec.task.networks] == [front.id, back.id]
        assert service.spec.task.networks[0].aliases == ("www",)
        version = made.store.view().get(SERVICE_VERSIONS, f"{service.id}.1")
        assert version is not None
        assert version.task == service.spec.task
        again = await made.update(service, joining("back"))
        assert [n.target for n in again.spec.task.networks] == [back.id]
        assert again.spec_version == 2
        other = msgspec.structs.replace(web_spec("plain"), task=msgspec.structs.replace(web_spec().task, networks=()))
        assert (await made.create(other)).spec.task.networks == ()


@pytest.mark.parametrize(
    ("targets", "code", "sentence"),
    [
        (("nothing",), Code.NOT_FOUND, "no such network: nothing"),
        (
            ("front", "FRONT"),
            Code.INVALID_ARGUMENT,
            "network front is attached twice under different names: remove one",
        ),
    ],
)
async def test_invalid_network_attachments_are_rejected(targets: tuple[str, ...], code: Code, sentence: str) -> None:
    async with api() as made:
        await create(made, "front")
        bare = msgspec.structs.replace(
            web_spec(),
            task=msgspec.structs.replace(web_spec().task, networks=tuple(NetworkAttachment(target=t) for t in targets)),
        )
        error = await expect_error(made.create(bare))
        assert (error.code, error.message) == (code, sentence)


async def test_network_in_use_cannot_be_removed() -> None:
    async with api() as made:
        front = await create(made, "front")
        service = await made.create(joining("front"))
        error = await expect_error(remove(made, "front"))
        assert (error.code, error.message) == (
            Code.FAILED_PRECONDITION,
            "network front is in use by service web: remove each such service, or detach the network with "
            "`swarmpy service update --network-rm front`",
        )
        old = Task(id="t", service_id=service.id, spec_version=1, slot=1, state=TaskState.RUNNING)
        await put(made.store, TASKS, old)
        service = await made.update(service, web_spec())
        assert "in use by service web" in (await expect_error(remove(made, "front", "rm2"))).message, "a task is left"
        await put(made.store, TASKS, msgspec.structs.replace(old, desired_state=TaskState.SHUTDOWN))
        assert await remove(made, "front", "rm3") == front.id
        assert made.store.view().get(NETWORKS, front.id) is None
        error = await expect_error(made.roll_back(service))
        assert error.message == f"no such network: {front.id}"


async def test_network_needed_for_a_rollback_cannot_be_removed() -> None:
    async with api() as made:
        front = await create(made, "front")
        update = UpdateConfig(failure_action=FailureAction.ROLLBACK)
        service = await made.create(joining("front"))
        service = await made.update(service, msgspec.structs.replace(web_spec(), update=update))
        for number, state in enumerate((UpdateState.NONE, UpdateState.UPDATING)):
            await in_update(made, service, state)
            error = await expect_error(remove(made, "front", f"rm{number}"))
            assert (
                "front is in use by service web (until its update finishes): remove each such service" in error.message
            )
        await in_update(made, service, UpdateState.COMPLETED)
        assert await remove(made, "front", "at last") == front.id


async def in_update(made: ControlApiHarness, service: Service, state: UpdateState) -> None:
    """Have the orchestrator say how the service's update stands."""
    await put(made.store, SERVICES, msgspec.structs.replace(service, update_status=UpdateStatus(state=state)))


async def test_tasks_of_a_removed_service_do_not_block_removal() -> None:
    async with api() as made:
        await create(made, "front")
        service = await made.create(joining("front"))
        await put(
            made.store, TASKS, Task(id="t", service_id=service.id, spec_version=1, slot=1, state=TaskState.RUNNING)
        )
        await made.remove("web")
        assert not made.store.view().all(SERVICES)
        await remove(made, "front")


async def test_all_validation_errors_are_reported_together() -> None:
    async with api() as made:
        error = await expect_error(create(made, "host", subnet="10.0.0.1/24"))
        assert error.message == (
            "name: 'host' is predefined on every node: choose another name; "
            "subnet: 10.0.0.1/24 has host bits set: did you mean 10.0.0.0/24?"
        )


async def test_lan_network_reserves_node_addresses() -> None:
    lan: dict[str, Any] = {"driver": NetworkDriver.MACVLAN, "options": {"parent": "eth0"}}
    async with api() as made:
        description = NodeDescription(hostname="w1", subnets=("192.168.1.0/24",))
        await put(made.store, NODES, Node(id="n", description=description, addr="h.example", data_addr="192.168.1.9"))
        created = await create(made, "lan", subnet="192.168.1.0/24", aux_addresses={"nas": "192.168.1.8"}, **lan)
        assert created.spec.aux_addresses == {"w1 192.168.1.9": "192.168.1.9", "nas": "192.168.1.8"}
        assert "overlaps" in (await expect_error(create(made, "other", subnet="192.168.1.128/25", **lan))).message


async def test_ipv6_can_change() -> None:
    async with api() as made:
        created = await create(made, "front", subnet="10.1.0.0/24")
        for number, ipv6 in enumerate((True, False, None)):
            request = pb.SetNetworkIpv6Request(request_id=f"set-{number}", ref="front", ipv6=ipv6)
            await made.servicer.SetNetworkIpv6(request, None)
            assert (await get(made, "front")).spec == msgspec.structs.replace(created.spec, ipv6=ipv6)
