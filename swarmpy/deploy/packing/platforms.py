"""The platforms to build for, given the nodes that may run a service. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from swarmpy.errors import precondition
from swarmpy.model.cluster import constraints
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.registry.platforms import Platform, best_platform_index, normalize_platform

_NODE_ARCHITECTURES: Final = {"amd64": "x86_64"}
"""The architectures that nodes spell differently from images."""


def node_platforms(nodes: Iterable[Node]) -> list[Platform]:
    return sorted({_platform(node) for node in nodes if node.description.platform.arch}, key=str)


def needed_platforms(spec: ServiceSpec, nodes: Sequence[Node]) -> list[Platform]:
    """Return the platforms of the nodes that meet a service's constraints or, if none does yet, of all nodes.

    Nodes that are down or drained count, since the service may move there later.
    """
    rules = [constraints.parse(text) for text in spec.task.placement.constraints]
    matching = [node for node in nodes if all(constraints.matches(rule, node) for rule in rules)]
    return node_platforms(matching) or node_platforms(nodes)


def check_runnable(spec: ServiceSpec, offered: Collection[Platform], nodes: Sequence[Node]) -> None:
    """Raise FAILED_PRECONDITION if no node that may run the service supports any of the `offered` platforms."""
    needed = needed_platforms(spec, nodes)
    if needed and all(best_platform_index(platform, offered) is None for platform in needed):
        raise precondition(
            f"service {spec.name} would be built for {', '.join(map(str, offered))}, but its nodes are "
            f"{', '.join(map(str, needed))}: remove `platform` and `build.platforms`, or add the nodes' platform"
        )


def placement_platforms(offered: Collection[Platform], nodes: Iterable[Node]) -> tuple[str, ...]:
    """Return the `Placement.platforms` that restrict tasks to nodes that can run the `offered` platforms.

    The restriction also applies to nodes that join later.
    """
    own = {_NODE_ARCHITECTURES.get(platform.architecture, platform.architecture) for platform in offered}
    able = (node for node in nodes if best_platform_index(_platform(node), offered) is not None)
    return tuple(f"linux/{name}" for name in sorted(own | {node.description.platform.arch for node in able}))


def _platform(node: Node) -> Platform:
    return normalize_platform("linux", node.description.platform.arch)
