"""The connections that `swarmpy swarm upgrade` announces that it will reset."""

from __future__ import annotations

from swarmpy.cli.swarm.upgrade_notice import reset_connections
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode, ServicePort, Transport
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Endpoint, Service

PORTS = (
    ServicePort(1, 80, app_protocol=AppProtocol.HTTP),
    ServicePort(2, 25, proxy_protocol=2),
    ServicePort(3, 5432),
    ServicePort(4, 53, Transport.UDP),
    ServicePort(5, 22, mode=PublishMode.HOST),
    ServicePort(6),
)


def test_each_port_of_the_load_balancer_is_listed_with_what_it_loses() -> None:
    service = Service(id="s", spec=ServiceSpec(name="app"), endpoint=Endpoint(ports=PORTS))
    assert list(reset_connections([service])) == [
        "app, port 80: WebSockets and other long requests",
        "app, port 25: all connections",
        "app, port 5432: only connections over IPv6 or localhost, or through a firewall other than ufw's `allow` rules",
    ]
