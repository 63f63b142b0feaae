"""The choice of the backends to avoid while this node cannot reach their nodes. Pure.

A node's failure detector can be wrong, and the fault can be on this side. So a backend is avoided only if others can
replace it: ready tasks that together serve its ports and networks. Old tasks can replace a canary, as they do before it
is ready, but a canary replaces no old task. With node B unreachable:

    tasks of the service                   avoided   why
    web.1 on A, web.2 on B                 web.2
    web.1 on B, web.2 on B                 none      they are the last ones
    web.1 on A (starting), web.2 on B      none      web.1 is not ready
    web.1 on A, web.2 on B (new port)      none      only web.2 serves that port
    web.1 on A (canary), web.2 on B        none      the canary would get more than its share
    web.1 on A, web.2 on B (canary)        web.2
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from swarmpy.model.networking.endpoints import Backend, Neighbour, TargetPort


def avoided_backends(
    backends: Sequence[Backend], unreachable_nodes: Collection[str], neighbours: Mapping[str, Neighbour]
) -> list[Backend]:
    """Return those of one service's backends that are on unreachable nodes and can be replaced by others.

    Args:
        unreachable_nodes: the IDs of the unreachable nodes. While this node has no managers, the collection also
            includes the IDs of this node's tasks that are down.
        neighbours: the tasks' addresses on networks, by task ID.
    """
    lost = [backend for backend in backends if is_named(backend, unreachable_nodes)]
    usable = [
        backend
        for backend in backends
        if not (backend.starting or backend.node_is_down or is_named(backend, unreachable_nodes))
    ]
    avoided: list[Backend] = []
    for version in dict.fromkeys(map(_version, lost)):
        others = [backend for backend in usable if _version(backend) in _replacements(version)]
        if not others:
            continue
        served = set[TargetPort | str]().union(*(_served(backend, neighbours) for backend in others))
        closed_on_all = set(others[0].closed_ports).intersection(*(backend.closed_ports for backend in others))
        avoided += (
            backend
            for backend in lost
            if _version(backend) == version
            and _served(backend, neighbours) <= served
            and closed_on_all.issubset(backend.closed_ports)
        )
    return avoided


def is_named(backend: Backend, ids: Collection[str]) -> bool:
    """Return whether `ids` contains the backend's node ID or its task ID."""
    return backend.node_id in ids or backend.task_id in ids


class _Version(NamedTuple):
    canary: bool = False
    standby: bool = False


def _version(backend: Backend) -> _Version:
    return _Version(backend.canary, backend.standby)


def _replacements(version: _Version) -> set[_Version]:
    """Return the versions that may take over the traffic of `version`.

    A canary on standby gets none of the service's traffic, so only a task of the same version can replace it.
    """
    return {version} if version.standby else {version, _Version()}


def _served(backend: Backend, neighbours: Mapping[str, Neighbour]) -> set[TargetPort | str]:
    """Return what a task serves, as one set: its open target ports and the IDs of its networks."""
    row = neighbours.get(backend.task_id)
    ports = {TargetPort(port.target, port.transport) for port in backend.ports}.difference(backend.closed_ports)
    return {*ports, *(address.network_id for address in (row.addresses if row else ()))}
