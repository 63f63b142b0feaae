"""Tests of placement constraints after a node's hostname has changed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.hostnames import record_hostname
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model import features
from swarmpy.model.cluster import constraints
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node, NodeDescription
from tests.support.store import put, running_store


@pytest.fixture
async def store():
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster("c", feature_level=features.LEVEL))
        await put(store, NODES, Node("a"), Node("b"))
        yield store


async def report(store, node_id, hostname):
    def change(tx):
        node = tx.get(NODES, node_id)
        former = record_hostname(tx, node, hostname)
        tx.update(NODES, replace(node, description=NodeDescription(hostname), former_hostnames=former, boot_id="1"))

    await store.update(change)


def matching(store, text):
    return {node.id for node in store.view().all(NODES) if constraints.matches(constraints.parse(text), node)}


async def test_former_name_matches_until_another_node_takes_it(store):
    await report(store, "a", "DB1")
    await report(store, "b", "web1")
    await report(store, "a", "ubuntu-2gb")
    assert matching(store, "node.hostname==db1") == matching(store, "node.hostname==ubuntu-2gb") == {"a"}
    assert matching(store, "node.hostname!=db*") == {"b"}
    await report(store, "b", "db1")
    assert matching(store, "node.hostname==db1") == {"b"}


async def test_shared_name_stays_with_the_node_that_keeps_it(store):
    await report(store, "a", "debian")
    await report(store, "b", "debian")
    await report(store, "a", "web1")
    assert matching(store, "node.hostname==debian") == {"b"}
