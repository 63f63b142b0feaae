"""Networks that hide the address of a node's second interface."""

from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.tables import NETWORKS, NODES
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.states import NetworkDriver, NodeState
from tests.support.store import put, running_store


async def test_only_an_overlay_network_with_a_nodes_address_is_an_issue():
    description = NodeDescription(addresses=("10.0.1.5", "10.0.1.6", "192.168.1.2", "::1"))
    overlays = [
        Network(id=f"net{number}", spec=NetworkSpec(name=f"net{number}"), subnet=f"10.0.{number}.0/24")
        for number in range(3)
    ]
    lan = Network(id="lan", spec=NetworkSpec(name="lan", driver=NetworkDriver.MACVLAN), subnet="192.168.1.0/24")
    async with running_store() as store:
        await put(store, NODES, Node(id="n1", addr="203.0.113.1", state=NodeState.READY, description=description))
        await put(store, NETWORKS, *overlays, lan)
        (issue,) = find_issues(Observations(store.view(), 0.0)).issues
    assert issue.cause.startswith("10.0.1.5 is in 10.0.1.0/24")
    assert "`swarmpy network inspect net1`" in issue.fix
