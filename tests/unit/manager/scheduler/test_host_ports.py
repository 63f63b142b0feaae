"""Tests of scheduling tasks with host-mode ports."""

from __future__ import annotations

import msgspec

from swarmpy.manager.scheduler.filters import NodeRequirements, check_host_ports
from swarmpy.manager.scheduler.nodes import NodeSet, task_footprint
from swarmpy.manager.scheduler.placement import place_tasks
from swarmpy.model.networking.endpoints import PublishMode, ServicePort, Transport
from swarmpy.model.workload.service import ServiceVersion
from tests.unit.manager.scheduler.test_placement import make_node, make_version


def on_host(number: int, *, address: str = "", transport: Transport = Transport.TCP) -> ServiceVersion:
    port = ServicePort(target=80, published=number, mode=PublishMode.HOST, address=address, transport=transport)
    return msgspec.structs.replace(make_version(), ports=(port,))


def test_tasks_with_the_same_port_get_different_nodes_or_wait() -> None:
    fleet = NodeSet()
    for name in ("a", "b"):
        fleet.set_node(make_node(name))
    placement = place_tasks(NodeRequirements.from_version(on_host(8080)), ["1", "2", "3"], fleet.nodes, 0.0)
    assert placement.nodes == {"1": "a", "2": "b"}
    assert list(map(str, placement.waiting)) == ["no suitable node (host-mode port already in use on 2 nodes)"]


def test_port_conflicts_only_on_the_same_address_and_transport() -> None:
    fleet = NodeSet()
    fleet.set_node(make_node("a"))
    fleet.place("t", "a", task_footprint(on_host(8080, address="10.0.0.5")))
    info = fleet.nodes["a"]

    def taken(version: ServiceVersion) -> bool:
        return check_host_ports(NodeRequirements.from_version(version), info) is not None

    assert taken(on_host(8080, address="10.0.0.5"))
    assert taken(on_host(8080)), "the data address may be that one"
    assert taken(on_host(8080, address="0.0.0.0"))
    assert not taken(on_host(8080, address="10.0.0.6"))
    assert not taken(on_host(8081))
    assert not taken(on_host(8080, transport=Transport.UDP))
    fleet.release("t")
    assert not taken(on_host(8080))
