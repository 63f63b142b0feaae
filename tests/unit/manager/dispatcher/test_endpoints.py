"""Tests that endpoint updates bring every data plane to the state in the store."""

from __future__ import annotations

import random

import msgspec
import pytest

from swarmpy.manager.dispatcher.endpoints import EndpointSet, moved_nodes, service_endpoint
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import ATTACHMENTS, NETWORKS, NODES, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.networking.endpoints import (
    Backend,
    HostPort,
    Neighbour,
    ServiceEndpoint,
    ServiceNetwork,
    TaskHostPorts,
    decoder,
)
from swarmpy.model.networking.network import Network, NetworkAddress, NetworkRow, NetworkSpec
from swarmpy.model.spec.service_spec import ContainerSpec, EndpointSpec, NetworkAttachment, ServiceSpec, TaskSpec
from swarmpy.model.states import EndpointMode, NodeState, TaskState, UpdateState
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.service import Endpoint, Service, UpdateStatus
from swarmpy.model.workload.task import Task
from tests.support.store import put, running_store


class Plane:
    """A data plane that only remembers."""

    def __init__(self) -> None:
        self.revision = 0
        self.services: dict[str, ServiceEndpoint] = {}
        self.backends: dict[str, Backend] = {}
        self.networks: dict[str, NetworkRow] = {}
        self.neighbours: dict[str, Neighbour] = {}
        self.nodes: dict[str, str] = {}
        self.host_ports: dict[str, TaskHostPorts] = {}

    def catch_up(self, endpoints: EndpointSet) -> None:
        for encoded in endpoints.updates_since(self.revision):
            update = decoder().decode(encoded.data)
            if update.complete:
                self.services, self.backends, self.networks, self.neighbours, self.nodes = {}, {}, {}, {}, {}
                self.host_ports = {}
            for task_id in update.removed_host_ports:
                self.host_ports.pop(task_id, None)
            self.host_ports |= {row.task_id: row for row in update.host_ports}
            for service_id in update.removed_services:
                self.services.pop(service_id, None)
            for task_id in update.removed_backends:
                self.backends.pop(task_id, None)
            for network_id in update.removed_networks:
                self.networks.pop(network_id, None)
            for task_id in update.removed_neighbours:
                self.neighbours.pop(task_id, None)
            for node_id in update.removed_nodes:
                self.nodes.pop(node_id, None)
            self.nodes |= {n.node_id: n.address for n in update.nodes}
            self.networks |= {n.id: n for n in update.networks}
            self.neighbours |= {n.task_id: n for n in update.neighbours}
            self.services |= {s.service_id: s for s in update.services}
            self.backends |= {b.task_id: b for b in update.backends}
            assert update.complete or update.revision >= self.revision
            self.revision = update.revision


def random_change(rng: random.Random, tx: Transaction) -> None:
    kind, number = rng.choice("ssntttttac"), rng.randrange(6)
    if kind == "s":
        service = tx.get(SERVICES, f"s{number}")
        endpoint = Endpoint(vip_index=rng.randrange(1, 4))
        if service is None:
            spec = ServiceSpec(name=f"service{number}")
            tx.create(SERVICES, Service(id=f"s{number}", spec=spec, endpoint=endpoint))
        elif rng.random() < 0.3:
            tx.delete(SERVICES, service.id)
        else:
            tx.update(SERVICES, msgspec.structs.replace(service, endpoint=endpoint))
    elif kind == "c":
        container = tx.get(ATTACHMENTS, f"c{number}")
        place = NetworkAddress(network_id=f"a{number % 3}", address=f"10.0.1.{rng.randrange(9)}")
        joined = (NetworkAttachment(target=place.network_id),)
        new = ContainerAttachment(
            id=f"c{number}",
            node_id=f"n{rng.randrange(3)}",
            networks=joined,
            running=rng.random() < 0.7,
            addresses=(place,) if rng.random() < 0.9 else (),
        )
        if container is None:
            tx.create(ATTACHMENTS, new)
        elif rng.random() < 0.3:
            tx.delete(ATTACHMENTS, container.id)
        else:
            tx.update(ATTACHMENTS, msgspec.structs.replace(new, version=container.version))
    elif kind == "a":
        network = tx.get(NETWORKS, f"a{number % 3}")
        if network is None:
            subnet = rng.choice(["", f"10.{rng.randrange(3)}.0.0/24"])
            tx.create(NETWORKS, Network(id=f"a{number % 3}", spec=NetworkSpec(name=f"net{number % 3}"), subnet=subnet))
        elif rng.random() < 0.5:
            tx.delete(NETWORKS, network.id)
        else:
            tx.update(NETWORKS, msgspec.structs.replace(network, subnet=network.subnet or "10.9.0.0/24", cursor=number))
    elif kind == "n":
        node = tx.get(NODES, f"n{number % 3}")
        address = f"10.0.0.{rng.randrange(3)}"
        state = rng.choice([NodeState.READY, NodeState.DOWN])
        assert node is not None, "all are there from the beginning"
        tx.update(NODES, msgspec.structs.replace(node, data_addr=address, state=state))
    else:
        task = tx.get(TASKS, f"t{number}")
        if task is not None and rng.random() < 0.2:
            tx.delete(TASKS, task.id)
            return
        fresh = task or Task(id=f"t{number}", service_id=f"s{number % 3}", spec_version=1, slot=number)
        changed = msgspec.structs.replace(
            fresh,
            node_id=f"n{number % 3}",
            state=rng.choice([TaskState.RUNNING, TaskState.RUNNING, TaskState.FAILED, TaskState.STARTING]),
            desired_state=rng.choice([TaskState.RUNNING, TaskState.RUNNING, TaskState.SHUTDOWN]),
            ready=rng.random() < 0.8,
            host_ports=(HostPort(target=80, port=20000 + rng.randrange(2)),),
            networks=fresh.networks or rng.choice([(), (NetworkAddress(network_id="a0", address=f"10.0.0.{number}"),)]),
        )
        (tx.update if task else tx.create)(TASKS, changed)


def check(store: Store, endpoints: EndpointSet, planes: list[Plane]) -> None:
    fresh = EndpointSet(store.view())
    want = Plane()
    want.catch_up(fresh)
    for plane in planes:
        assert plane.backends == want.backends
        assert plane.services == want.services
        assert plane.networks == want.networks
        assert plane.neighbours == want.neighbours
        assert plane.nodes == want.nodes
        assert plane.host_ports == want.host_ports
        assert plane.host_ports.keys() == {t.id for t in store.view().all(TASKS) if t.occupies_node}


@pytest.mark.parametrize("seed", range(25))
async def test_every_data_plane_converges_to_the_store(seed: int) -> None:
    rng = random.Random(seed)
    async with running_store() as store:
        # A task is never where there is no node.
        await put(store, NODES, *(Node(id=f"n{number}", data_addr="10.0.0.0") for number in range(3)))
        with store.watch() as watch:
            endpoints, planes = EndpointSet(store.view()), [Plane(), Plane(), Plane()]
            for _ in range(80):
                await store.update(lambda tx: random_change(rng, tx))
                for commit in watch.drain():
                    tasks = [t for n in moved_nodes(commit) for t in store.view().find(TASKS, "node_id", n)]
                    endpoints.apply(commit, tasks)
                if rng.random() < 0.5:
                    endpoints.publish()
                rng.choice(planes).catch_up(endpoints)
            endpoints.publish()
            for plane in planes:
                plane.catch_up(endpoints)
            check(store, endpoints, planes)


async def test_withdrawal_bumps_the_revision_and_is_sent_with_the_next_update() -> None:
    async with running_store() as store:
        task = Task(id="t", service_id="s", spec_version=1, slot=1, node_id="n", state=TaskState.RUNNING, ready=True)

        def create(tx: Transaction) -> None:
            tx.create(NODES, Node(id="n", data_addr="10.0.0.1"))
            tx.create(TASKS, task)

        await store.update(create)
        with store.watch() as watch:
            endpoints, plane = EndpointSet(store.view()), Plane()
            plane.catch_up(endpoints)
            assert set(plane.backends) == {"t"}

            def withdraw(tx: Transaction) -> None:
                row = tx.get(TASKS, "t")
                assert row is not None
                tx.update(TASKS, msgspec.structs.replace(row, desired_state=TaskState.SHUTDOWN))

            await store.update(withdraw)
            endpoints.apply(await watch.next())
            assert endpoints.revision == store.revision
            endpoints.publish()
            plane.catch_up(endpoints)
            assert plane.backends == {}
            assert plane.revision == store.revision


async def test_node_addresses_are_sent_when_added_changed_or_removed() -> None:
    async with running_store() as store:
        await put(store, NODES, Node(id="n1", data_addr="10.0.0.1"))
        with store.watch() as watch:
            endpoints, plane = EndpointSet(store.view()), Plane()

            async def told() -> dict[str, str]:
                for commit in watch.drain():
                    endpoints.apply(commit)
                endpoints.publish()
                plane.catch_up(endpoints)
                return plane.nodes

            assert await told() == {"n1": "10.0.0.1"}
            await put(store, NODES, Node(id="n2"))
            assert await told() == {"n1": "10.0.0.1"}, "the other one has not said where it is"
            await put(store, NODES, Node(id="n2", data_addr="10.0.0.2", state=NodeState.DOWN))
            assert await told() == {"n1": "10.0.0.1", "n2": "10.0.0.2"}, "whom no manager hears may serve clients still"
            await put(store, NODES, Node(id="n1", data_addr="10.0.0.9"))
            await store.update(lambda tx: tx.delete(NODES, "n2"))
            assert await told() == {"n1": "10.0.0.9"}


async def test_neighbor_is_published_from_assignment_until_it_stops() -> None:
    addresses = (NetworkAddress(network_id="a", address="10.0.0.2"),)
    task = Task(id="t", service_id="s", spec_version=1, slot=1, state=TaskState.PENDING, networks=addresses)
    async with running_store() as store:
        await put(store, NODES, Node(id="n", data_addr="10.0.0.1"))
        await put(store, TASKS, task)
        with store.watch() as watch:
            endpoints, plane = EndpointSet(store.view()), Plane()

            async def move(**fields: object) -> None:
                row = store.view().get(TASKS, "t")
                assert row is not None
                await put(store, TASKS, msgspec.structs.replace(row, **fields))
                endpoints.apply(await watch.next())
                endpoints.publish()
                plane.catch_up(endpoints)

            await move(pending_reason="no suitable node")
            assert not plane.neighbours, "it is nowhere yet"
            await move(node_id="n", state=TaskState.ASSIGNED)
            assert plane.neighbours["t"] == Neighbour(
                task_id="t",
                service_id="s",
                slot=1,
                node_id="n",
                node_addr="10.0.0.1",
                addresses=addresses,
                is_named=True,
            )
            assert not plane.backends
            told = plane.revision
            await move(state=TaskState.PREPARING)
            assert plane.revision == told, "that is no news to its neighbours"
            await move(state=TaskState.RUNNING, ready=True, desired_state=TaskState.SHUTDOWN)
            assert set(plane.neighbours) == {"t"}, "it serves what it has, until it stops"
            assert not plane.neighbours["t"].is_named
            await move(state=TaskState.SHUTDOWN)
            assert not plane.neighbours


async def test_neighbors_include_task_hostnames() -> None:
    def named(hostname: str) -> Service:
        return Service(id="s", spec=ServiceSpec(name="pg", task=TaskSpec(container=ContainerSpec(hostname=hostname))))

    async with running_store() as store:
        await put(store, NODES, Node(id="n", data_addr="10.0.0.1", description=NodeDescription(hostname="Box")))
        await put(store, SERVICES, named("PG-{{.Task.Slot}}.{{.Node.Hostname}}"))
        addresses = (NetworkAddress(network_id="a", address="10.0.0.2"),)
        task = Task(id="t", service_id="s", spec_version=1, slot=3, networks=addresses, node_id="n")
        task = msgspec.structs.replace(task, state=TaskState.RUNNING)
        await put(store, TASKS, task)
        with store.watch() as watch:
            endpoints, plane = EndpointSet(store.view()), Plane()
            plane.catch_up(endpoints)
            assert plane.neighbours["t"].hostname == "pg-3.box"
            await put(store, SERVICES, named("pg"))
            endpoints.apply(await watch.next())
            await put(store, TASKS, msgspec.structs.replace(task, id="u", slot=4))
            endpoints.apply(await watch.next())
            endpoints.publish()
            plane.catch_up(endpoints)
            assert plane.neighbours["u"].hostname == "pg"


@pytest.mark.parametrize(
    ("hostname", "expected"),
    [
        ("", ""),
        ("db", "db"),
        ("PG-{{.Task.Slot}}", "pg-1"),
        ("{{.Service.Name}}-{{.Task.Slot}}", "shop_pg-1"),
        ("pg-{{.Node.Hostname}}", ""),
        ("pg-{{.Task.ID}}", ""),
    ],
)
def test_service_endpoint_includes_the_hostname_of_slot_1(hostname: str, expected: str) -> None:
    spec = ServiceSpec(name="shop_pg", task=TaskSpec(container=ContainerSpec(hostname=hostname)))
    assert service_endpoint(Service(id="s", spec=spec)).first_hostname == expected


def test_service_endpoint_includes_its_networks() -> None:
    joined = (
        NetworkAttachment(target="a", aliases=("www",)),
        NetworkAttachment(target="bridge"),
        NetworkAttachment(target="b"),
    )
    spec = ServiceSpec(name="web", task=TaskSpec(networks=joined))
    vips = tuple(NetworkAddress(network_id=n, address=f"10.{i}.0.2") for i, n in enumerate("ab"))
    told = service_endpoint(Service(id="s", spec=spec, endpoint=Endpoint(vip_index=3, vips=vips)))
    assert told.networks == (
        ServiceNetwork(network_id="a", vip="10.0.0.2", aliases=("www",)),
        ServiceNetwork(network_id="b", vip="10.1.0.2"),
    )
    around = msgspec.structs.replace(spec, endpoint=EndpointSpec(mode=EndpointMode.DNSRR))
    assert [n.vip for n in service_endpoint(Service(id="s", spec=around)).networks] == ["", ""]


async def test_container_on_a_down_node_does_not_resolve_until_it_returns() -> None:
    async with running_store() as store:
        place = (NetworkAddress(network_id="a0", address="10.0.1.2"),)
        joined = (NetworkAttachment(target="a0"),)
        await put(store, NODES, Node(id="n", state=NodeState.READY))
        await put(
            store, ATTACHMENTS, ContainerAttachment(id="c", node_id="n", networks=joined, running=True, addresses=place)
        )
        with store.watch() as watch:
            endpoints, plane = EndpointSet(store.view()), Plane()
            for state in (NodeState.READY, NodeState.DOWN, NodeState.READY):
                await put(store, NODES, Node(id="n", state=state))
                while (commit := watch.poll()) is not None:
                    endpoints.apply(commit)
                endpoints.publish()
                plane.catch_up(endpoints)
                is_up = state is NodeState.READY
                assert (bool(plane.services), bool(plane.backends), bool(plane.neighbours)) == (is_up, is_up, True)


async def test_update_history_is_bounded_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmpy.manager.dispatcher.endpoints.MAX_HISTORY_BYTES", 400)
    async with running_store() as store:
        endpoints = EndpointSet(store.view())
        with store.watch() as watch:
            for number in range(10):
                await put(store, SERVICES, Service(id=f"s{number}", spec=ServiceSpec(name="x" * 100 + str(number))))
                endpoints.apply(await watch.next())
                endpoints.publish()
        assert len(endpoints.updates_since(8)) == 2
        (complete,) = endpoints.updates_since(5)
        assert decoder().decode(complete.data).complete


async def test_data_plane_ahead_of_the_store_gets_a_complete_update() -> None:
    async with running_store() as store:
        endpoints, ahead, plane = EndpointSet(store.view()), Plane(), Plane()
        ahead.revision, ahead.services = 3, {"undone": ServiceEndpoint(service_id="undone", name="undone")}
        ahead.catch_up(endpoints)
        assert (ahead.revision, ahead.services) == (0, {})
        with store.watch() as watch:
            for number in range(4):
                await put(store, SERVICES, Service(id=f"s{number}", spec=ServiceSpec(name=f"s{number}")))
                while (commit := watch.poll()) is not None:
                    endpoints.apply(commit)
                if number % 2:
                    endpoints.publish()
        ahead.revision = 3
        for one in (ahead, plane):
            one.catch_up(endpoints)
            assert (one.revision, set(one.services)) == (4, {"s0", "s1", "s2", "s3"})


def test_clients_wait_longer_from_the_request_of_an_update_until_it_ends_or_pauses() -> None:
    def is_updating(state: UpdateState, spec_version: int = 2) -> bool:
        service = Service("web", ServiceSpec(name="web"), spec_version=spec_version, update_status=UpdateStatus(state))
        return service_endpoint(service).is_updating

    assert set(filter(is_updating, UpdateState)) == {
        UpdateState.NONE,
        UpdateState.UPDATING,
        UpdateState.ROLLBACK_STARTED,
    }
    assert not is_updating(UpdateState.NONE, spec_version=1)
