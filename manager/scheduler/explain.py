"""Per-node explanation of where a service's next task would go, with the result of every filter. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from types import MappingProxyType
from typing import Final

from swarmpy.manager.scheduler.filters import (
    DYNAMIC_FILTERS,
    STATIC_FILTERS,
    Filter,
    NodeRequirements,
    check_constraints,
    check_resources,
    unmet_constraints,
)
from swarmpy.manager.scheduler.nodes import NodeInfo
from swarmpy.manager.scheduler.placement import place_tasks
from swarmpy.model.cluster.constraints import get_node_value
from swarmpy.model.workload.verdict import NodeVerdict
from swarmpy.util import units

_HYPOTHETICAL_TASK_ID: Final = "next"


def explain_nodes(
    requirements: NodeRequirements,
    nodes: Mapping[str, NodeInfo],
    now_s: float,
    *,
    on_each_node: bool,
    excluded: Mapping[str, str] = MappingProxyType({}),
) -> tuple[NodeVerdict, ...]:
    """Return a verdict for each node, sorted by name.

    Args:
        now_s: wall-clock seconds, as for `place_tasks`.
        on_each_node: whether the service runs on every eligible node, so that no single node is chosen.
        excluded: nodes that are ruled out before the scheduler's filters run. Maps a node id to the reason.
    """
    allowed = {node_id: info for node_id, info in nodes.items() if node_id not in excluded}
    chosen = (
        ""
        if on_each_node
        else place_tasks(requirements, [_HYPOTHETICAL_TASK_ID], allowed, now_s).nodes.get(_HYPOTHETICAL_TASK_ID, "")
    )
    found = [
        NodeVerdict(
            node_id=node_id,
            node_name=info.node.name,
            obstacles=(*_rejection_reasons(requirements, info), *filter(None, [excluded.get(node_id)])),
            is_next=node_id == chosen,
            tasks_of_service=info.of_service[requirements.need.service_id],
            tasks=info.tasks,
            failures=max(
                info.failure_penalty(requirements.version.id, now_s), int(node_id in requirements.failing_nodes)
            ),
        )
        for node_id, info in nodes.items()
    ]
    return tuple(sorted(found, key=lambda item: (item.node_name, item.node_id)))


def _rejection_reasons(requirements: NodeRequirements, info: NodeInfo) -> Iterator[str]:
    for test in (*STATIC_FILTERS, *DYNAMIC_FILTERS):
        reason = test(requirements, info)
        if reason is not None:
            details = _DETAILS.get(test)
            yield reason.message if details is None else f"{reason}: {details(requirements, info)}"


def _describe_constraints(requirements: NodeRequirements, info: NodeInfo) -> str:
    """Describe the constraints that the node fails, with the node's actual values."""
    missed = []
    for item in unmet_constraints(requirements, info):
        actual = info.node.addr if item.key == "node.ip" else get_node_value(item.key, info.node)
        missed.append(f"{item} ({'it has none' if actual is None else f'it has {actual!r}'})")
    return ", ".join(missed)


def _describe_resources(requirements: NodeRequirements, info: NodeInfo) -> str:
    """Describe the reservations that exceed the node's free resources."""
    wanted = requirements.need.reservations
    shortages = []
    if info.nano_cpus < wanted.nano_cpus > 0:
        shortages.append(f"{max(info.nano_cpus, 0) / 1e9:g} of {wanted.nano_cpus / 1e9:g} CPUs are free")
    if info.memory_bytes < wanted.memory_bytes > 0:
        free = units.human_bytes(max(info.memory_bytes, 0))
        shortages.append(f"{free} of {units.human_bytes(wanted.memory_bytes)} memory are free")
    shortages += [
        f"{info.generic[kind]} of {amount} {kind} are free" if amount else f"it has no {kind}"
        for kind, amount in wanted.generic.items()
        if info.lacks_resource(kind, amount)
    ]
    return ", ".join(shortages)


_DETAILS: Final[Mapping[Filter, Callable[[NodeRequirements, NodeInfo], str]]] = {
    check_constraints: _describe_constraints,
    check_resources: _describe_resources,
}
"""Functions that describe in detail why a node fails a filter. `service ps` shows only how many nodes fail it."""
