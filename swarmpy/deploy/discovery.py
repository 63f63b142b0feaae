"""The check of a deploy for services that discover containers through Docker's socket."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING

from swarmpy.compose.discovery import discovering_proxies, is_marked_for_a_proxy, mounts_docker_socket, reads_services
from swarmpy.compose.discovery_advice import discovery_problem
from swarmpy.deploy.state import task_nodes
from swarmpy.model.states import NodeRole
from swarmpy.model.storage.mounts import is_single_replica
from swarmpy.model.storage.services import colocation
from swarmpy.model.storage.services.shared_volumes import (
    GROUP_LABEL,
    START_NODES_LABEL,
    can_run_on,
    listed_in,
    sharing_services,
)

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.diagnostics import StackDiagnostics
    from swarmpy.compose.order import StackService
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.spec.service_spec import ServiceSpec
    from swarmpy.model.workload.service import Service


async def check_discovery(
    client: Client,
    services: Sequence[StackService],
    existing: Sequence[Service],
    found: StackDiagnostics,
) -> list[str]:
    """Refuse a stack whose reverse proxy would not find its backends, or warn if that is uncertain. Return any notes.

    Args:
        services: the stack's services, with their specs as the managers would store them.
    """
    own = {service.spec.name: service for service in services}
    if not any(mounts_docker_socket(service.spec) or is_marked_for_a_proxy(service.spec) for service in services):
        return []
    nodes = colocation.available_nodes(await client.nodes.list())
    if len(nodes) < 2:
        return []
    deployed = [listed.service for listed in await client.services.list()]
    names = {*own, *(service.name for service in existing)}
    specs = [
        *(service.spec for service in services),
        *(service.spec for service in deployed if service.name not in names),
    ]
    proxies = list(discovering_proxies(specs))
    explained = {proxy.observer.name for proxy in proxies if proxy.backends or _advised_node(proxy.observer, nodes, {})}
    for proxy in proxies:
        involved = {proxy.observer.name, *(backend.spec.name for backend in proxy.backends)}
        placed = await task_nodes(client, [service for service in deployed if service.name in involved])
        home = _advised_node(proxy.observer, nodes, placed)
        beside = (spec.name for spec in specs if home and _advised_node(spec, nodes, placed) == home)
        problem = discovery_problem(proxy, nodes, placed, {*_kept_with(proxy.observer, specs), *beside})
        if problem is None:
            continue
        backends = [own[backend.spec.name] for backend in problem.backends if backend.spec.name in own]
        blamed = own.get(proxy.spec.name) or next(iter(backends), None)
        if blamed is None or blamed.node is None:
            continue
        # Report an error only if this stack has both the proxy and its backends, and no second proxy of the same
        # product. Otherwise, the backends' labels may be meant for another proxy.
        is_only_one = sum(other.product == proxy.product and other.spec.name in own for other in proxies) == 1
        if backends and proxy.spec.name in own and is_only_one and not problem.may_work:
            found.error(blamed.node, f"services.{blamed.short}", problem.message)
        else:
            found.warn(blamed.node, f"services.{blamed.short}", f": {problem.message}")
    return [
        f"{name} mounts Docker's socket, which shows only the containers on its own node; to run it on every node, set "
        "`deploy: {mode: global}`"
        for name in sorted(own.keys() - explained - {service.name for service in existing})
        if _sees_one_of_several_nodes(own[name].spec, nodes)
    ]


def _advised_node(spec: ServiceSpec, nodes: Sequence[Node], placed: Mapping[str, Collection[str]]) -> str:
    """Return the ID of the node on which a single-replica service starts because it was adopted from Docker there.

    The result is empty if there is no such node.
    """
    advised = listed_in(spec, START_NODES_LABEL)
    suitable = [node.id for node in nodes if advised == {node.id} and can_run_on(spec, node)]
    is_there = is_single_replica(spec) and advised.issuperset(placed.get(spec.name, ()))
    return suitable[0] if suitable and is_there else ""


def _kept_with(observer: ServiceSpec, specs: Sequence[ServiceSpec]) -> Collection[str]:
    """Return the names of the services that run on the same node as the service `observer`, due to shared volumes."""
    groups = sharing_services(specs, listed_in(observer, GROUP_LABEL)) if GROUP_LABEL in observer.labels else []
    return [spec.name for group in groups if observer in group.specs for spec in group.specs]


def _sees_one_of_several_nodes(spec: ServiceSpec, nodes: Sequence[Node]) -> bool:
    """Return whether a service that mounts Docker's socket may wrongly expect to see the containers of all nodes.

    A service that is constrained to managers does not count, since it probably reads the swarm's state.
    """
    if not mounts_docker_socket(spec) or spec.mode.kind.is_global or reads_services(spec):
        return False
    return not spec.task.placement.constraints or any(
        node.spec.role is NodeRole.WORKER and can_run_on(spec, node) for node in nodes
    )
