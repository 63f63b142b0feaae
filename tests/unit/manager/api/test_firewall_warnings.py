"""What the API says about a published database port, in a swarm that manages its firewalls."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.api.service_checks import service_warnings
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec
from tests.support.api import web_spec
from tests.support.store import put, running_store


@pytest.mark.parametrize(
    ("firewall", "port", "expected"),
    [
        (True, PortSpec(5432, 15432), ["the firewall keeps the database port 15432 closed"]),
        (True, PortSpec(6379, 6379, mode=PublishMode.HOST), ["the database port 6379 is open to everyone"]),
        (True, PortSpec(5432, 5432, address="10.0.0.1"), []),
        (True, PortSpec(5432, publish=False), []),
        (True, PortSpec(8883, 8883), []),
        (None, PortSpec(5432, 5432), []),
    ],
)
async def test_a_published_database_port_gets_a_warning(firewall, port, expected):
    spec = replace(web_spec(), endpoint=EndpointSpec(ports=(port,)))
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", spec=ClusterSpec(firewall=firewall)))
        await put(store, NODES, Node(id="n1", description=NodeDescription(hostname="node1")))
        warnings = [one for one in service_warnings(store.view(), spec) if "database" in one]
    assert [one.replace(";", ",").partition(",")[0] for one in warnings] == expected
