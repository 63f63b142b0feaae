"""What the API says about a service that no node can run."""

import pytest

from swarmpy.manager.api.service_checks import service_warnings
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Capability, Node, NodeDescription
from swarmpy.model.spec.service_spec import ContainerSpec, Resources, ServiceSpec, TaskSpec
from swarmpy.model.states import NodeState, Runtime
from tests.support.store import put, running_store

LIMITED = TaskSpec(
    runtime=Runtime.CONTAINER, container=ContainerSpec(image="web"), limits=Resources(memory_bytes=1 << 26)
)


@pytest.mark.parametrize(
    ("capabilities", "fix"), [((), "--process"), ((Capability.CONTAINER,), "cgroup_enable=memory")]
)
async def test_one_warning_names_the_fix(capabilities, fix):
    node = Node(
        id="n1", state=NodeState.READY, description=NodeDescription(hostname="node1", capabilities=capabilities)
    )
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c"))
        await put(store, NODES, node)
        (warning,) = service_warnings(store.view(), ServiceSpec("web", task=LIMITED))
    assert fix in warning
