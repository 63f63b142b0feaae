"""Tests of what the API tells the user of an autoscaled service."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.api.service_checks import service_warnings
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.service_spec import NetworkAttachment
from tests.support.api import web_spec
from tests.support.store import put, running_store


@pytest.mark.parametrize(
    ("network", "idle_after_s", "warns"), [("back", 60, True), ("back", 0, False), ("bridge", 60, False)]
)
async def test_idle_time_on_a_network_gets_a_warning(network, idle_after_s, warns):
    spec = replace(web_spec(), autoscaling=AutoscalingPolicy(idle_after_s=idle_after_s))
    spec = replace(spec, task=replace(spec.task, networks=(NetworkAttachment(target=network),)))
    async with running_store() as store:
        await put(store, NODES, Node(id="n1", description=NodeDescription(hostname="node1")))
        assert any("neither keep it up nor wake it" in one for one in service_warnings(store.view(), spec)) is warns
