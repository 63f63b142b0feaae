"""The addresses at which users reach services."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.client import TaskFilter
from swarmpy.client.contexts import RemoteContext
from swarmpy.model.endpoints import AppProtocol, PublishMode, ServicePort, Transport
from swarmpy.model.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.states import NodeState

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.model.service import Service

_TLS_PORTS: Final = frozenset({443, 8443})
_NON_HTTP_PORTS: Final = frozenset(
    {21, 22, 25, 53, 389, 465, 587, 993, 1025, 1433, 1883, 2222, 3306, 4222, 5432, 5672, 6379, 9092, 11211, 27017}
)
"""Target ports of well-known other protocols. Any other TCP port is assumed to serve HTTP."""


async def find_urls(session: Session, client: Client, services: Sequence[Service]) -> list[str]:
    """Return the URLs of the services' routes or, if there are none, of their published ports, web servers first."""
    if routes := [route for service in services for route in service.spec.routes]:
        edge = (await client.cluster.get()).cluster.spec.edge
        return list(dict.fromkeys(route_url(route, edge) for route in routes))
    published = [(service, port) for service in services for port in service.endpoint.ports if port.published]
    if not published:
        return []
    nodes = [node for node in await client.nodes.list() if node.state is NodeState.READY]
    addresses = {node.id: node.addr for node in sorted(nodes, key=lambda node: node.manager is None)}
    urls = []
    for service, port in published:
        hosts = _swarm_hosts(session, list(addresses.values()))
        if port.mode is PublishMode.HOST and len(addresses) > 1:
            tasks = await client.tasks.list(TaskFilter(service_ids=(service.id,)))
            hosts = (addresses[task.node_id] for task in tasks if task.is_endpoint and task.node_id in addresses)
        if host := next(hosts, ""):
            urls.append(port_url(port, host))
    return sorted(dict.fromkeys(urls), key=lambda url: "://" not in url)


def _swarm_hosts(session: Session, addresses: Sequence[str]) -> Iterator[str]:
    """Yield hosts of the swarm. The one that this client uses comes first, since a node's address may be private."""
    context = session.remote_context()
    if isinstance(context, RemoteContext):
        yield from (host.name for host in context.hosts if "." in host.name)  # any other is an alias of SSH's
    elif context is not None:
        yield from (address.host for address in context.hosts)
    yield from addresses


def route_url(route: RouteSpec, edge: EdgeSpec) -> str:
    scheme, port, default = (
        ("http", edge.http_port, 80) if route.tls is TlsMode.OFF else ("https", edge.https_port, 443)
    )
    return f"{scheme}://{route.host}{'' if port == default else f':{port}'}{route.path.removesuffix('/')}"


def port_url(port: ServicePort, host: str) -> str:
    """Return the URL of a published port on `host`, or only its address if it does not seem to serve HTTP."""
    host = host if port.address in ("", "0.0.0.0", "::") else port.address
    address = f"[{host}]:{port.published}" if ":" in host else f"{host}:{port.published}"
    if port.transport is Transport.UDP:
        return f"{address}/udp"
    if port.target in _NON_HTTP_PORTS and port.app_protocol is not AppProtocol.HTTP:
        return address
    return (
        f"https://{address}".removesuffix(":443")
        if port.target in _TLS_PORTS
        else f"http://{address}".removesuffix(":80")
    )
