"""Attribution of node port errors to services."""

from __future__ import annotations

from swarmpy.deploy.rollout.port_errors import port_errors_by_node
from swarmpy.model.cluster.node import Node, NodeSpec, UnservedPort
from swarmpy.model.networking.endpoints import PublishMode, ServicePort, Transport
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import NodeState
from swarmpy.model.workload.service import Endpoint, Service

TAKEN = "port 8080 on 10.0.0.1 is used by another program (tcp)"


def node(*ports: UnservedPort, name: str = "a", state: NodeState = NodeState.READY, addr: str = "10.0.0.1") -> Node:
    return Node(id=name, spec=NodeSpec(name=name), state=state, data_addr=addr, unserved_ports=ports)


def web(*ports: ServicePort) -> Service:
    return Service(id="web", spec=ServiceSpec(name="web"), endpoint=Endpoint(ports=ports))


def test_errors_for_published_ports_are_reported() -> None:
    service = web(ServicePort(target=80, published=8080))
    taken = UnservedPort(port=8080, address="10.0.0.1", reason=TAKEN)
    assert port_errors_by_node(service, [node(taken), node(name="b")]) == {"a": f"on node a, {TAKEN}"}
    assert port_errors_by_node(service, [node(taken, state=NodeState.DOWN)]) == {}
    assert port_errors_by_node(service, [node(UnservedPort(port=8080, transport=Transport.UDP))]) == {}
    assert port_errors_by_node(service, [node(UnservedPort(port=80))]) == {}
    on_host = ServicePort(target=80, published=8080, mode=PublishMode.HOST)
    assert port_errors_by_node(web(on_host), [node(taken)]) == {}, "its tasks say it"


def test_errors_on_virtual_ips_are_ignored() -> None:
    service = web(ServicePort(target=8080, published=8080))
    virtual = UnservedPort(port=8080, address="127.101.0.1", reason="taken")
    assert port_errors_by_node(service, [node(virtual)]) == {}
    assert set(port_errors_by_node(service, [node(virtual, addr="127.101.0.1")])) == {"a"}, "a node may be there itself"
