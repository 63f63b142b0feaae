"""Diagnoses a proxy that sees only its own node's containers, and suggests edits that make it work."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from swarmpy.compose.discovery import Backend, DiscoveringProxy
from swarmpy.compose.traefik import route_list
from swarmpy.compose.warning_format import join_words
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.services import colocation
from swarmpy.model.storage.services.shared_volumes import can_run_on, peak_tasks


class DiscoveryProblem(NamedTuple):
    """The backends that a reverse proxy may fail to discover, and advice for the user.

    `may_work` is set if the proxy finds the backends with the current placement, or on some of the nodes where it runs.
    """

    backends: tuple[Backend, ...]
    may_work: bool
    message: str


def discovery_problem(
    proxy: DiscoveringProxy, nodes: Sequence[Node], placed: Mapping[str, Collection[str]], together: Collection[str]
) -> DiscoveryProblem | None:
    """Describe the problem if a reverse proxy may miss backends on other nodes. Return None if it will find them all.

    Args:
        nodes: the nodes that accept tasks.
        placed: by service name, the ids of the nodes that have its tasks.
        together: the names of the services that the managers keep on the same node as the service that mounts Docker's
            socket (`proxy.observer`).
    """
    observer = proxy.observer
    backends = tuple(
        backend
        for backend in proxy.backends
        if backend.spec.name not in together and not _is_found(observer, backend.spec, nodes)
    )
    if not backends:
        return None
    may_work = observer.mode.kind.is_global or all(
        _is_found_by_chance(observer, backend.spec, nodes, placed) for backend in backends
    )
    names = join_words([backend.spec.name for backend in backends])
    problem = (
        f"{proxy.product} ({proxy.spec.name}) finds containers through Docker's socket, which shows only those on its "
        f"own node, so it cannot serve {names} from another node"
    )
    fixes = [*_pin_fix(proxy, nodes, placed), *_route_fix(proxy)]
    if proxy.product == "Traefik":
        fixes.append(
            "use Traefik's swarm provider: replace `providers.docker` with `providers.swarm`, give it the constraint "
            "node.role==manager, and move the services' labels under `deploy`, with a `loadbalancer.server.port` each"
        )
    fixes = fixes or ["give these services constraints that select the same node"]
    return DiscoveryProblem(backends, may_work, "\n    - ".join((f"{problem}. To fix that, do one of these:", *fixes)))


def _is_found(observer: ServiceSpec, backend: ServiceSpec, nodes: Sequence[Node]) -> bool:
    """Return whether the specs guarantee a backend task on each node that runs `observer`, which reads the socket."""
    if not peak_tasks(backend) and not backend.mode.kind.is_global:
        return True
    if backend.mode.kind.is_global and all(can_run_on(backend, node) for node in nodes if can_run_on(observer, node)):
        return True
    return colocation.follows(observer, backend) or colocation.are_kept_together((observer, backend), nodes)


def _is_found_by_chance(
    observer: ServiceSpec, backend: ServiceSpec, nodes: Sequence[Node], placed: Mapping[str, Collection[str]]
) -> bool:
    """Return whether the backend shares a node with `observer` now, or has enough replicas to cover every node.

    `observer` is the service that discovers containers through Docker's socket.
    """
    if not set(placed.get(observer.name, ())).isdisjoint(placed.get(backend.name, ())):
        return True
    eligible = [node for node in nodes if can_run_on(backend, node)]
    return peak_tasks(backend) >= len(eligible) and all(
        node in eligible for node in nodes if can_run_on(observer, node)
    )


def _pin_fix(proxy: DiscoveringProxy, nodes: Sequence[Node], placed: Mapping[str, Collection[str]]) -> Iterator[str]:
    """Yield advice to pin the proxy and its backends to one node.

    Prefer a node that holds these services' data. The second choice is a node that already runs `proxy.observer`, the
    service that mounts Docker's socket.
    """
    specs = [proxy.observer, *(backend.spec for backend in proxy.backends)]
    suitable = colocation.common_nodes(specs, nodes)
    own = [node for node in suitable if node.id in placed.get(proxy.observer.name, ())]
    for node in (colocation.data_nodes(specs, suitable, placed) or own or suitable)[:1]:
        edit = f"`deploy: {{placement: {{constraints: [{colocation.pin_constraint(node)}]}}}}`"
        yield f"keep them on one node: add {edit} to {join_words([_short(spec) for spec in specs])}"


def _route_fix(proxy: DiscoveringProxy) -> Iterator[str]:
    """Yield advice to replace the proxy with swarm routes, if routes could be derived for every backend."""
    if not all(backend.routes for backend in proxy.backends):
        return
    has_tls = any(443 in (port.target, port.published) for port in proxy.spec.endpoint.ports)
    is_plain = bool(proxy.spec.endpoint.ports) and not has_tls
    lines = [f"let the swarm route the requests, to any node: remove {_short(proxy.spec)}, and add"]
    for spec, routes, differences in (
        (backend.spec, backend.routes, backend.differences) for backend in proxy.backends
    ):
        quoted = route_list(f"{route},tls=off" if is_plain else route for route in routes)
        caveats = [*(["PORT is the port that it listens on"] if ":PORT" in quoted else []), *differences]
        remark = f" ({'; '.join(caveats)})" if caveats else ""
        lines.append(f"to {_short(spec)}: `{quoted}`{remark}")
    yield "\n        ".join(lines)


def _short(spec: ServiceSpec) -> str:
    """Return a service's name in its Compose file."""
    return spec.name.removeprefix(f"{spec.labels.get(STACK_LABEL, '')}_")
