"""The URLs at which a browser reaches the cluster's applications."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final

from yarl import URL

from swarmpy.model.cluster.node import Node, client_addresses
from swarmpy.model.networking.endpoints import WILDCARD_ADDRESS, AppProtocol, PublishMode, ServicePort, Transport
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.workload.service import Service

_TLS_PORTS: Final = frozenset({443, 8443})
NON_HTTP_PORTS: Final = frozenset(
    {21, 22, 25, 53, 389, 465, 587, 993, 1025, 1433, 1883, 2222, 3306, 4222, 5432, 5672, 6379, 9092, 11211, 27017}
)
"""The target ports of well-known protocols other than HTTP. Any other TCP port is assumed to serve HTTP."""
_WEB_PORTS: Final = frozenset({80, 81, 1880, 2368, 3000, 3001, 4000, 5000, 5001, 5678, *range(8000, 8100), 8888, 9090})


def is_web_port(port: ServicePort) -> bool:
    """Return whether a port is known to serve plain HTTP: by its protocol, or by its target or published number."""
    is_other = port.target in NON_HTTP_PORTS or port.target in _TLS_PORTS
    is_web_port = port.target in _WEB_PORTS or port.published in _WEB_PORTS
    return port.app_protocol is AppProtocol.HTTP or (is_web_port and not is_other)


def route_url(route: RouteSpec, edge: EdgeSpec) -> str:
    """Return the URL of a route, or "" if its host is a wildcard or is invalid."""
    scheme, port = ("http", edge.http_port) if route.tls is TlsMode.OFF else ("https", edge.https_port)
    try:
        url = URL.build(scheme=scheme, host=route.host, port=port, path=route.path)
    except ValueError:
        return ""
    return "" if "*" in route.host else str(url).removesuffix("/")


def port_url(port: ServicePort, host: str) -> str:
    """Return the URL of a published port on `host`, or only its address if it does not seem to serve HTTP."""
    host = host if port.address in ("", "0.0.0.0", "::") else port.address
    address = f"[{host}]:{port.published}" if ":" in host else f"{host}:{port.published}"
    if port.transport is Transport.UDP:
        return f"{address}/udp"
    if port.target in NON_HTTP_PORTS and port.app_protocol is not AppProtocol.HTTP:
        return address
    return (
        f"https://{address}".removesuffix(":443")
        if port.target in _TLS_PORTS
        else f"http://{address}".removesuffix(":80")
    )


def port_urls(service: Service, nodes: Iterable[Node]) -> list[str]:
    """Return the URL on a ready node for each web port that the load balancer publishes."""
    serving = (node for node in nodes if node.is_ready and not node.is_off_mesh)
    any_node = min((client_addresses(node)[0] for node in serving if node.addr), default="")
    urls = []
    for port in service.endpoint.ports:
        if port.published and port.transport is Transport.TCP and port.mode is PublishMode.INGRESS:
            host = any_node if port.address in ("", WILDCARD_ADDRESS) else port.address
            if _is_address(host) and "://" in (url := port_url(port, host)):
                urls.append(url)
    return urls


def site_urls(services: Iterable[Service], edge: EdgeSpec, nodes: Iterable[Node]) -> list[str]:
    """Return the URLs of services: those of their routes, followed by those of their published ports."""
    services, nodes = list(services), list(nodes)
    routed = (route_url(route, edge) for service in services for route in service.spec.routes)
    published = (url for service in services if service.endpoint.ports for url in port_urls(service, nodes))
    return list(dict.fromkeys(filter(None, (*routed, *published))))


def _is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True
