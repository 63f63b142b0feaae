"""Tests of which routes and keys the dispatcher sends to which node."""

from __future__ import annotations

import os

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import edge_pb2 as pb
from swarmpy.manager.certificates.rows import store_certificate
from swarmpy.manager.dispatcher.edge import MAX_REMOVALS, EdgeSet
from swarmpy.manager.store.tables import ATTACHMENTS, CONFIGS, NETWORKS, NODES, SERVICES
from swarmpy.model.cluster.node import Node, NodeDescription, NodeSpec
from swarmpy.model.features import LAST_RELEASE
from swarmpy.model.networking.network import Network, NetworkAddress, NetworkSpec
from swarmpy.model.networking.route import EdgeSpec, ProxyProtocolSpec, RouteSpec
from swarmpy.model.networking.route_options import ForwardAuthSpec
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import NetworkDriver
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.service import Service
from swarmpy.security.server_certificates import issue_internal, new_internal_root
from tests.support.certificates import set_routes, set_secret, set_settings
from tests.support.dispatcher_harness import run_dispatcher
from tests.support.store import put, running_store

A, B = RouteSpec(host="a.test", port=80), RouteSpec(host="b.test", port=80)


@pytest.fixture
async def leader(tmp_path):
    async with run_dispatcher(tmp_path) as harness:
        await set_settings(harness.store, EdgeSpec(acme_email="ops@example.test", acme_directory="https://ca.test"))
        yield harness


async def issue(store, host):
    issued = issue_internal(new_internal_root("c", 1e9), host, 1e9)
    await store.update(lambda tx: store_certificate(tx, host, "internal", issued, 0.0, os.urandom))
    return issued


async def pending_updates(worker):
    """Return the edge updates that the leader has sent so far. Each acknowledgement flushes the messages before it."""
    updates = []
    for sequence in (1, 2):
        await worker.report(sequence)
        while not (message := await worker.read()).HasField("status_ack"):
            updates += [message.edge] if message.HasField("edge") else []
    return updates


async def test_a_session_gets_everything_once_and_then_only_changes(leader):
    many = [RouteSpec(host=f"{number}.test", port=80) for number in range(1000)]
    await set_routes(leader.store, A, *many)
    issued = await issue(leader.store, A.host)
    async with leader.worker(edge=True) as worker:
        first = await worker.next("edge")
        assert (first.complete, len(first.routes), first.settings.acme_email) == (True, 1001, "")
        assert [one.key_pem for one in first.certificates] == [issued.key_pem]
        await set_routes(leader.store, B, *many)
        delta = await worker.next("edge")
    assert (delta.complete, [one.spec.host for one in delta.routes], list(delta.certificates)) == (False, [B.host], [])
    assert ([one.host for one in delta.removed_routes], delta.removed_certificates) == ([A.host], [A.host])


async def test_passwords_follow_their_secret(leader):
    await set_secret(leader.store, "users", b"old")
    await set_routes(leader.store, replace(A, basic_auth="users"), B)
    async with leader.worker(edge=True) as worker:
        await worker.next("edge")
        await set_secret(leader.store, "users", b"new")
        assert [one.htpasswd for one in (await worker.next("edge")).routes] == ["new"]


async def test_nothing_is_sent_without_routes_or_without_the_capability(leader):
    async with leader.worker(edge=True) as worker:
        assert await pending_updates(worker) == []
    await set_routes(leader.store, A)
    async with leader.worker("n2") as worker:
        assert await pending_updates(worker) == []


async def test_keys_follow_the_constraints(leader):
    await set_settings(leader.store, EdgeSpec(constraints=("node.labels.edge==yes",)))
    await set_routes(leader.store, A)
    await issue(leader.store, A.host)
    async with leader.worker(edge=True) as worker:
        assert await pending_updates(worker) == []
        await put(leader.store, NODES, replace(leader.node(), spec=NodeSpec(labels={"edge": "yes"})))
        assert len((await worker.next("edge")).certificates) == 1
        await put(leader.store, NODES, replace(leader.node(), spec=NodeSpec()))
        last = await worker.next("edge")
    assert last == pb.EdgeUpdate(revision=last.revision, complete=True)


async def test_a_node_that_missed_the_removal_of_the_last_route_is_told_once(leader):
    async with leader.worker(edge=True) as worker:
        await worker.send(edge_status=pb.EdgeStatus())
        update = await worker.next("edge")
        assert (update.complete, list(update.routes)) == (True, [])
        await worker.send(edge_status=pb.EdgeStatus(revision=update.revision))
        assert await pending_updates(worker) == []


async def test_a_node_is_current_once_it_reports_the_revision(leader):
    await set_routes(leader.store, A)
    async with leader.worker(edge=True) as worker:
        update, revision = await worker.next("edge"), leader.dispatcher.edge_revision()
        assert [one.is_current for one in leader.dispatcher.edge_nodes(revision)] == [False]
        await worker.send(edge_status=pb.EdgeStatus(revision=update.revision, problems=["port 80 is in use"]))
        await worker.sync(1)
        (node,) = leader.dispatcher.edge_nodes(revision)
    assert (node.is_current, node.problems) == (True, ("port 80 is in use",))


@pytest.mark.parametrize(
    ("release", "is_refused", "is_reported"),
    [("0.1.0", True, True), ("0.4.0", False, True), (LAST_RELEASE, False, False)],
)
async def test_an_outdated_node_is_reported_and_serves_what_it_can_encrypt(leader, release, is_refused, is_reported):
    await set_routes(leader.store, replace(A, backend_tls=True), replace(B, sticky=True))
    await put(leader.store, NODES, replace(leader.node(), description=NodeDescription(engine_version=release)))
    async with leader.worker(edge=True, release=release) as worker:
        assert [route.spec.maintenance for route in (await worker.next("edge")).routes] == [is_refused, False]
        (status,) = leader.dispatcher.edge_nodes(0)
        assert ["too old for this swarm" in problem for problem in status.problems] == [True] * is_reported


async def test_the_listed_addresses_of_nodes_and_of_containers_on_the_lan_are_excluded(leader):
    await set_settings(leader.store, EdgeSpec(proxy_protocol=ProxyProtocolSpec(("10.9.0.0/24", "fd00::/64"))))
    await set_routes(leader.store, A)
    await put(leader.store, NETWORKS, Network(id="lan", spec=NetworkSpec(name="lan", driver=NetworkDriver.MACVLAN)))
    async with leader.worker(edge=True) as worker:
        assert list((await worker.next("edge")).excluded_sources) == []
        description = NodeDescription(addresses=("10.9.0.3", "192.0.2.1", "fd00::3"))
        await put(leader.store, NODES, Node(id="other", addr="10.9.0.2", description=description))
        of_node = ["10.9.0.2/32", "10.9.0.3/32", "fd00::3/128"]
        assert list((await worker.next("edge")).excluded_sources) == of_node
        addresses = (
            NetworkAddress(network_id="lan", address="10.9.0.1"),
            NetworkAddress(network_id="overlay", address="10.9.0.9"),
        )
        await put(leader.store, ATTACHMENTS, ContainerAttachment(id="printer", addresses=addresses))
        assert list((await worker.next("edge")).excluded_sources) == ["10.9.0.1/32", *of_node]


async def test_a_session_that_is_behind_too_many_removals_starts_over():
    async with running_store() as store:
        edge = EdgeSet()
        await set_routes(store, A, *(RouteSpec(host=f"{number}.test", port=80) for number in range(MAX_REMOVALS + 1)))
        edge.refresh(store.view())
        behind = edge.revision
        await set_routes(store, A)
        edge.refresh(store.view())
        update = edge.update_since(store.view(), behind)
    assert (update.complete, [one.spec.host for one in update.routes]) == (True, [A.host])


@pytest.mark.parametrize(("release", "is_current"), [("0.8.0", False), ("0.9.0", True)])
async def test_a_node_that_ignores_forward_auth_gets_the_services_routes_closed(leader, release, is_current):
    await set_routes(leader.store, A, B)
    await put(leader.store, NODES, replace(leader.node(), description=NodeDescription(engine_version=release)))
    async with leader.worker(edge=True, release=release) as worker:
        await worker.next("edge")
        await set_routes(leader.store, replace(A, forward_auth=ForwardAuthSpec("login", 80)), B)
        routes = (await worker.next("edge")).routes
        assert [route.spec.maintenance and not route.htpasswd for route in routes] == [not is_current] * 2
        assert bool(leader.dispatcher.edge_nodes(0)[0].problems) != is_current


async def test_routes_follow_their_auth_service_and_their_page(leader):
    await set_routes(leader.store, replace(A, forward_auth=ForwardAuthSpec("login", 80), error_page="page"))
    async with leader.worker(edge=True) as worker:
        await worker.next("edge")
        await put(leader.store, SERVICES, Service(id="new", spec=ServiceSpec(name="login")))
        assert [route.auth_service_id for route in (await worker.next("edge")).routes] == ["new"]
        await put(leader.store, CONFIGS, Config(id="c", spec=ConfigSpec("page", data=b"Sorry")))
        assert [route.error_page for route in (await worker.next("edge")).routes] == [b"Sorry"]
