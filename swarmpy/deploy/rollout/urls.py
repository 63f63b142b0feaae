"""The addresses at which users reach services, and the problems of those addresses."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.client import ServiceFilter, TaskFilter
from swarmpy.deploy.route_checks import known_problems
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import client_addresses
from swarmpy.model.networking.endpoints import PublishMode, Transport
from swarmpy.model.reports.urls import port_url, route_url
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.util.clock import SystemClock

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.console import Console
    from swarmpy.model.workload.service import Service

ROUTES_TIMEOUT_S: Final = 15.0
"""How long a command waits for new routes and their certificates. Issuing usually takes a few seconds."""
SWITCH_TIMEOUT_S: Final = 90.0
"""How long routes get to take over from a stack's own proxy, which must stop before their certificates are ordered."""
_POLL_INTERVAL_S: Final = 0.25


async def find_urls(console: Console, client: Client, services: Sequence[Service]) -> list[str]:
    """Return the URLs of the services' routes or, if there are none, of their published ports, web servers first."""
    if routes := [route for service in services for route in service.spec.routes]:
        edge = (await client.cluster.get()).cluster.spec.edge
        return list(dict.fromkeys(route_url(route, edge) or route.address for route in routes))
    published = [(service, port) for service in services for port in service.endpoint.ports if port.published]
    if not published:
        return []
    nodes = [node for node in await client.nodes.list() if node.is_ready]
    addresses = {node.id: client_addresses(node)[0] for node in sorted(nodes, key=lambda node: node.manager is None)}
    urls = []
    for service, port in published:
        hosts: Iterator[str] = iter((*console.swarm_hosts(), *addresses.values()))  # a node's address may be private
        if port.mode is PublishMode.HOST and len(addresses) > 1:
            tasks = await client.tasks.list(TaskFilter(service_ids=(service.id,)))
            hosts = (addresses[task.node_id] for task in tasks if task.is_endpoint and task.node_id in addresses)
        if host := next(hosts, ""):
            urls.append(port_url(port, host))
    return sorted(dict.fromkeys(urls), key=lambda url: "://" not in url)


async def route_warnings(console: Console, client: Client, services: Sequence[Service]) -> list[str]:
    """Wait briefly until the services' routes work or have failed, and return a warning for each problem."""
    service_ids = {service.id for service in services if service.spec.routes}
    if not service_ids:
        return []
    clock = console.clock or SystemClock()
    deadline_s = clock.monotonic() + ROUTES_TIMEOUT_S
    while True:
        try:
            failed, pending = known_problems(await client.routes.list(), service_ids)
        except SwarmError as error:  # only a warning, because the services are already deployed
            return [f"Warning: cannot check the routes: {error.message}"]
        if failed or not pending or clock.monotonic() >= deadline_s:
            return [f"Warning: {problem}" for problem in (*failed, *pending)]
        await clock.sleep(_POLL_INTERVAL_S)


async def await_released_ports(console: Console, client: Client, stack: str, before: Sequence[Service]) -> None:
    """Wait until a stack's routes serve, if the deploy has freed the HTTP or HTTPS port of the stack's own proxy.

    Args:
        before: the stack's services before the deploy.

    Raises:
        SwarmError: UNAVAILABLE if the routes do not serve in time. This is an error, not a warning, because a site that
            the proxy served is now down.
    """
    if not _tcp_ports(before):
        return
    after = [listed.service for listed in await client.services.list(ServiceFilter(labels={STACK_LABEL: stack}))]
    service_ids = {service.id for service in after if service.spec.routes}
    if not service_ids or not (released := _tcp_ports(before) - _tcp_ports(after)):
        return
    clock = console.clock or SystemClock()
    deadline_s = clock.monotonic() + SWITCH_TIMEOUT_S
    while True:
        listing = await client.routes.list()
        failed, pending = known_problems(listing, service_ids)
        if released.isdisjoint((listing.settings.http_port, listing.settings.https_port)) or not (failed or pending):
            return
        if clock.monotonic() >= deadline_s:
            heading = "the stack is deployed, and has released the ports for routes, but its routes do not serve:"
            raise SwarmError(Code.UNAVAILABLE, "\n  ".join((heading, *failed, *pending)), retryable=False)
        await clock.sleep(_POLL_INTERVAL_S)


def _tcp_ports(services: Sequence[Service]) -> set[int]:
    ports = (port for service in services for port in service.spec.endpoint.ports)
    return {port.published for port in ports if port.published and port.transport is Transport.TCP}
