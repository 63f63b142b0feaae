"""The devices and privileges that a service's file asks for, and that no node allows. Pure.

the file                                 the deploy
is written for Docker Swarm              drops them with a warning, since `docker stack deploy` ignores them too
asked for them at an earlier deploy      drops them with a warning and an issue, so that they block no fix
adds them                                is refused by the managers' dry run
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import Problem
from swarmpy.model.cluster.node import DEVICE_PREFIX, Capability
from swarmpy.model.placement.required_capabilities import needed_permissions, provides
from swarmpy.model.spec.service_spec import Isolation, ServiceSpec
from swarmpy.model.states import NamespaceMode

_NAMESPACES: Final = ("pid", "ipc", "uts", "cgroup")


def drop_denied(spec: ServiceSpec, nodes: Sequence[Collection[str]]) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Return the spec without the settings that no node allows, and the permissions that those need.

    Args:
        nodes: the capabilities of each node, including nodes that are down.
    """
    isolation, dropped = spec.task.container.isolation, tuple[str, ...]()
    while denied := [need for need in needed_permissions(isolation) if not any(provides(n, need) for n in nodes)]:
        isolation, dropped = _without(isolation, denied), (*dropped, *denied)
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, isolation=isolation))), dropped


def is_existing_case(denied: Collection[str], deployed: ServiceSpec | None, nodes: Sequence[Collection[str]]) -> bool:
    """Return whether a deployed service has asked for the `denied` permissions before.

    Docker's client and release 0.9.0 kept no record of what they dropped, so their services are assumed to have.
    """
    if deployed is None:
        return False
    known = {*deployed.file_defaults.dropped_permissions, *drop_denied(deployed, nodes)[1]}
    return not deployed.has_file_defaults or known.issuperset(denied)


def permission_problems(
    spec: ServiceSpec, before: ServiceSpec | None, nodes: Sequence[Collection[str]]
) -> Iterator[Problem]:
    """Yield a problem for each setting that no node allows, if the spec needs a permission that `before` did not."""
    allowed, denied = drop_denied(spec, nodes)
    if set(denied).difference(drop_denied(before, nodes)[1] if before else ()):
        asked, left = (version.task.container.isolation for version in (spec, allowed))
        for field in (name for name in asked.__struct_fields__ if getattr(asked, name) != getattr(left, name)):
            message = f"no node allows {describe_denied(denied)}: remove the setting, or {how_to_allow(denied)}"
            yield Problem(f"task.container.isolation.{field}", message)


def describe_denied(denied: Collection[str]) -> str:
    privileges = ["privileged containers and host namespaces"] if Capability.PRIVILEGED in denied else []
    return ", or ".join((*privileges, *(f"the device {path}" for path in _device_paths(denied))))


def how_to_allow(denied: Collection[str]) -> str:
    """Return the remedy, with the one line of node.toml that grants all of these permissions."""
    devices = f"`allow-devices = {json.dumps(_device_paths(denied))}` (one list for all devices)"
    line = "`allow-privileged = true`" if Capability.PRIVILEGED in denied else devices
    return f"have an admin set {line} in [containers] of a node's node.toml and restart its swarmpyd, then deploy again"


def _device_paths(denied: Collection[str]) -> list[str]:
    return [need.removeprefix(DEVICE_PREFIX) for need in dict.fromkeys(denied) if need.startswith(DEVICE_PREFIX)]


def _without(isolation: Isolation, denied: Collection[str]) -> Isolation:
    if Capability.PRIVILEGED not in denied:
        devices = tuple(device for device in isolation.devices if f"{DEVICE_PREFIX}{device.source}" not in denied)
        return replace(isolation, devices=devices)
    own = {name: NamespaceMode.DEFAULT for name in _NAMESPACES if getattr(isolation, name) is NamespaceMode.HOST}
    return replace(isolation, privileged=False, device_rules=(), **own)
