"""The settings for the PROXY protocol: what the API refuses, and that an older client keeps them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.networking.route import EdgeSpec, ProxyProtocolSpec, RouteSpec, TlsMode
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec
from tests.support.api import api, cluster_update, control_servicer, expect_error
from tests.support.clock import FakeClock
from tests.support.cluster import random_source
from tests.support.store import put
from tests.unit.manager.api.test_defaults import WEB

ON = ProxyProtocolSpec(("10.0.0.2/32",))


@pytest.fixture
async def harness():
    async with api() as harness:
        yield harness


async def update(harness, setting):
    servicer = control_servicer(harness.store, FakeClock(), random_source(), harness.store)
    version, spec = get_cluster(harness.store.view()).version, ClusterSpec(edge=EdgeSpec(proxy_protocol=setting))
    await servicer.UpdateCluster(cluster_update(f"r{version}", version, spec), None)
    return get_cluster(harness.store.view()).spec.edge.proxy_protocol


def publishing(name, port):
    return replace(WEB, name=name, endpoint=EndpointSpec(ports=(PortSpec(target=80, published=port),)))


async def test_it_can_be_turned_on_and_off(harness):
    assert await update(harness, ON) == ON
    assert await update(harness, replace(ON, sources=())) == ProxyProtocolSpec()


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        (ProxyProtocolSpec(("0.0.0.0/0",)), "would let other hosts forge"),
        (ProxyProtocolSpec(("::/1",)), "would let other hosts forge"),
        (ProxyProtocolSpec(("10.0.0.2 x",)), "is not a network"),
        (replace(ON, http_port=80), "use four different ports"),
        (replace(ON, http_port=10443), "use four different ports"),
        (replace(ON, https_port=0), "is not a port"),
        (ProxyProtocolSpec(("10.0.0.3/32",)), "is an address of node old"),
        (ProxyProtocolSpec(("10.0.0.0/24",)), "node old runs a release that does not report its addresses"),
    ],
)
async def test_an_unsafe_or_invalid_setting_is_refused(harness, setting, message):
    await put(
        harness.store, NODES, Node(id="n", addr="10.0.0.3", boot_id="b", description=NodeDescription(hostname="old"))
    )
    assert message in (await expect_error(update(harness, setting))).message
    assert await update(harness, ON) == ON


async def test_its_ports_and_published_ports_exclude_each_other_only_while_it_is_on(harness):
    await harness.create(replace(WEB, routes=(RouteSpec(host="a.test", port=80, tls=TlsMode.OFF),)))
    await harness.create(publishing("first", 10080))
    assert "10080/tcp is published by service first" in (await expect_error(update(harness, ON))).message
    await update(harness, replace(ON, http_port=10081))
    error = await expect_error(harness.create(publishing("second", 10443)))
    assert "--route-proxy-protocol-https-port" in error.message
