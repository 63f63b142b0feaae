"""Closed database ports and masked clients: for new services, for those of earlier releases, and in rollbacks."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.open_ports import open_port_issues
from swarmpy.manager.dispatcher.endpoints import node_address, service_endpoint
from swarmpy.manager.orchestrator.apply import _roll_back
from swarmpy.manager.policy.port_access import port_notes
from swarmpy.manager.store.tables import CLUSTERS, SERVICES
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.deploys.port_rules import adoption_labels
from swarmpy.model.networking.port_sources import CLOSED_BY_DEFAULT
from swarmpy.model.workload.service import Endpoint
from swarmpy.parsing.ports import parse_publish
from tests.support.api import api, web_spec
from tests.support.store import put

OPEN, OFFICE = (), ("198.51.100.7/32",)


def spec(*ports, command="serve"):
    return web_spec(ports=tuple(port for text in ports for port in parse_publish(text)), command=command)


def sources(service):
    """Return the list that nodes get for the first port."""
    ports = tuple(replace(port, published=port.published or 30000) for port in service.spec.endpoint.ports)
    return service_endpoint(replace(service, endpoint=Endpoint(ports=ports))).ports[0].allow


def issues(harness):
    return list(open_port_issues(Observations(harness.store.view(), 0.0)))


def notes(service, new):
    return list(port_notes(service, new))


async def from_old_release(harness, *ports):
    """Return a service that was last written before 0.9.0, and so has no port rules."""
    created = await harness.create(spec(*ports))
    await put(harness.store, SERVICES, replace(harness.store.view().get(SERVICES, created.id), port_rules=None))
    return harness.store.view().get(SERVICES, created.id)


@pytest.mark.parametrize(
    ("port", "expected"),
    [
        ("6379:6379", CLOSED_BY_DEFAULT),
        ("0.0.0.0:15432:5432", CLOSED_BY_DEFAULT),
        ("5432", CLOSED_BY_DEFAULT),
        ("5432:5432,mode=host", CLOSED_BY_DEFAULT),
        ("5432:5432,allow=198.51.100.7", OFFICE),
        ("203.0.113.1:5432:5432", OPEN),
        ("5432:80", OPEN),
    ],
)
async def test_a_new_database_port_is_closed_with_a_note(port, expected):
    async with api() as harness:
        assert len(notes(None, spec(port))) == (2 if expected == CLOSED_BY_DEFAULT else 0)
        service = await harness.create(spec(port))
        assert (sources(service), service.masks_clients, issues(harness)) == (expected, True, [])
        assert notes(service, spec(port, command="next")) == []


@pytest.mark.parametrize("port", ["5432:5432", "5432", "6379:6379,mode=host,name=cache"])
@pytest.mark.parametrize(("choice", "expected"), [(0, ("private",)), (1, ("any",))])
async def test_an_open_port_stays_open_with_an_issue_until_the_user_chooses(port, choice, expected):
    async with api() as harness:
        service = await from_old_release(harness, port)
        assert sources(service) == OPEN
        for command in ("second", "third"):
            service = await harness.update(service, spec(port, command=command))
            assert sources(service) == OPEN
        (issue,) = issues(harness)
        chosen = spec(issue.remedies[choice].command[3])
        assert replace(chosen.endpoint.ports[0], allow=()) == service.spec.endpoint.ports[0]
        service = await harness.update(service, chosen)
        assert (sources(service), issues(harness)) == (expected, [])
        assert "is closed to public clients" in notes(service, spec(port))[0]
        assert sources(await harness.update(service, spec(port))) == CLOSED_BY_DEFAULT


@pytest.mark.parametrize("old", ["5432:5432", "5432"])
async def test_a_further_port_of_an_old_service_is_new(old):
    async with api() as harness:
        service = await from_old_release(harness, old)
        assert sources(await harness.update(service, spec("15432:5432", old))) == CLOSED_BY_DEFAULT


@pytest.mark.parametrize(
    ("change", "expected"),
    [("15432:5432", OPEN), ("5432:5432,allow=any", OPEN), ("5432:5432,allow=198.51.100.7", OFFICE)],
)
async def test_a_rollback_keeps_an_open_ports_clients_unless_a_list_has_excluded_them(change, expected):
    async with api() as harness:
        service = await harness.update(await from_old_release(harness, "5432:5432"), spec(change, command="next"))
        assert sources(await harness.roll_back(service)) == expected


@pytest.mark.parametrize("has_firewall", [False, True])
async def test_an_adopted_port_stays_open(has_firewall):
    async with api() as harness:
        cluster = get_cluster(harness.store.view())
        await put(harness.store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, firewall=has_firewall)))
        plain = spec("5432:5432")
        adopted = replace(plain, labels=adoption_labels(plain))
        assert "stays open to public clients" in notes(None, adopted)[0]
        service = await harness.update(await harness.create(adopted), plain)
        assert (sources(service), len(issues(harness))) == (("any",), 1)


async def test_an_old_service_masks_its_clients_from_a_deploy_that_says_so_until_its_rollback():
    async with api() as harness:
        service = await from_old_release(harness, "8080:80")
        scaled = replace(service.spec, mode=replace(service.spec.mode, replicas=5))
        assert notes(service, scaled) == []
        service = await harness.update(service, scaled)
        assert not service.masks_clients

        new = spec("8080:80", command="next")
        assert "now appear as 192.88.99.1" in notes(service, new)[0]
        service = await harness.update(service, new)
        assert service_endpoint(service).masks_clients
        assert not (await harness.roll_back(service)).masks_clients


async def test_an_automatic_rollback_ends_the_masking_too():
    async with api() as harness:
        service = await harness.update(await from_old_release(harness, "8080:80"), spec("8080:80", command="next"))
        assert not (await harness.store.update(lambda tx: _roll_back(tx, service, 0.0))).masks_clients


async def test_a_new_service_masks_its_clients_after_a_rollback_too():
    async with api() as harness:
        service = await harness.update(await harness.create(spec("8080:80")), spec("8080:80", command="next"))
        assert (await harness.roll_back(service)).masks_clients


def test_nodes_learn_the_public_addresses_and_0_9_0_guards_its_processes():
    node = Node(id="n", data_addr="10.0.0.1", description=NodeDescription(addresses=("127.0.0.1", "203.0.113.1")))
    row = node_address(node)
    assert (row.guards_processes, row.public_addresses) == (True, ("203.0.113.1",))
