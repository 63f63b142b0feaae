"""The tasks that decide the health path, and the order in which they are probed."""

import pytest

from swarmpy.model.networking.endpoints import Backend, HostPort
from swarmpy.model.networking.route import RouteSpec
from swarmpy.worker.edge.health import RouteHealthCheck, probe_order
from swarmpy.worker.edge.maps import RouteTable
from swarmpy.worker.edge.plan import Source, ready_ports
from swarmpy.worker.edge.state import Route
from tests.support.clock import FakeClock

HERE, THERE = "127.0.0.1", "127.0.0.2"


@pytest.mark.parametrize(
    ("fields", "expected"),
    [({}, {(THERE, 20001)}), ({"starting": True}, set()), ({"node_is_down": True}, set())],
)
def test_only_ready_tasks_on_nodes_that_are_up_count(fields, expected):
    table = RouteTable({"r": Route(service_id="web", spec=RouteSpec("a.test", 80))}, {}, ())
    backend = Backend("t", "web", 1, "n", THERE, (HostPort(80, 20001), HostPort(81, 20002)), **fields)
    assert ready_ports(table, {"web": [backend]}.__getitem__) == expected


def test_every_node_is_probed_before_any_is_probed_again():
    ports = {(HERE, 1), (HERE, 2), (HERE, 3), (THERE, 1)}
    assert probe_order(ports) == [(HERE, 1), (THERE, 1), (HERE, 2), (HERE, 3)]


@pytest.mark.parametrize(("addresses", "is_cut_off"), [((), False), ((HERE, THERE), False), ((THERE,), None)])
def test_only_a_node_whose_tasks_are_all_elsewhere_needs_probes(addresses, is_cut_off):
    check = RouteHealthCheck(lambda: Source(HERE), FakeClock(), lambda: None)
    check.set_ports({(address, 20001) for address in addresses})
    assert check.is_cut_off is is_cut_off
