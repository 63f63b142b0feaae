"""Removal of privileged container settings that no node allows. `docker stack deploy` always drops them.

Many files set `privileged` for `docker compose up`, and their services run in a swarm without it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from swarmpy.model.cluster.node import DEVICE_PREFIX, Capability
from swarmpy.model.placement.required_capabilities import needed_permissions, provides, required_permission
from swarmpy.model.spec.service_spec import Isolation, ServiceSpec
from swarmpy.model.states import NamespaceMode

_NAMESPACES = ("pid", "ipc", "uts", "cgroup")


def drop_forbidden_privileges(
    spec: ServiceSpec, nodes: Sequence[Collection[str]]
) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Return the spec without the privileges that no node allows, and a warning for each one removed.

    Args:
        nodes: the capabilities of each node, including nodes that are down.
    """
    isolation, warnings = spec.task.container.isolation, []
    while denied := [need for need in needed_permissions(isolation) if not any(provides(n, need) for n in nodes)]:
        for needed in denied:
            required = required_permission(needed)
            assert required is not None, "a denied capability always maps to a permission"
            warnings.append(
                f"no node allows {required.thing}, so the containers run without it: to change that, have an admin "
                f"set {required.setting} in [containers] of a node's node.toml, and deploy again"
            )
        isolation = _without(isolation, denied)
    if not warnings:
        return spec, ()
    container = msgspec.structs.replace(spec.task.container, isolation=isolation)
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container)), (*warnings,)


def _without(isolation: Isolation, denied: Collection[str]) -> Isolation:
    if Capability.PRIVILEGED not in denied:
        devices = tuple(device for device in isolation.devices if f"{DEVICE_PREFIX}{device.source}" not in denied)
        return msgspec.structs.replace(isolation, devices=devices)
    own = {name: NamespaceMode.DEFAULT for name in _NAMESPACES if getattr(isolation, name) is NamespaceMode.HOST}
    return msgspec.structs.replace(isolation, privileged=False, device_rules=(), **own)
