"""The node map and the page of a node."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from swarmpy.client import Client
from swarmpy.dashboard.charts import usage_charts
from swarmpy.dashboard.pages.base import Page, PageContext, by_name, find, sort_key
from swarmpy.dashboard.status import node_badge, node_role, task_badge
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats import NodeStats, Usage
from swarmpy.model.workload.task import Task

NODES_PER_PAGE: Final = 24


class NodeLoad(NamedTuple):
    """A node with its tasks and the resources reserved for them. Tasks with problems come first."""

    node: Node
    tasks: list[Task]
    reserved_cores: float
    reserved_bytes: int


def node_stats(view: PageContext) -> dict[str, NodeStats]:
    async def fetch(client: Client) -> dict[str, NodeStats]:
        return {stats.id: stats for stats in await client.stats.nodes()}

    return view.query("node stats", fetch).value or {}


def sorted_nodes(view: PageContext) -> list[Node]:
    """Return the nodes with problems first, then managers, then workers."""
    nodes = by_name(view.mirror.nodes.values())
    return sorted(nodes, key=lambda node: (not node_badge(view.mirror, node).is_problem, node.manager is None))


def node_load(view: PageContext, node: Node) -> NodeLoad:
    mirror = view.mirror
    tasks = [task for task in mirror.tasks_on(node.id) if task.occupies_node]
    tasks.sort(key=lambda task: (not task_badge(mirror, task).is_problem, sort_key(mirror.task_name(task)), task.id))
    reserved = [mirror.services[t.service_id].spec.task.reservations for t in tasks if t.service_id in mirror.services]
    cores = sum(resources.nano_cpus for resources in reserved) / 1e9
    return NodeLoad(node, tasks, cores, sum(resources.memory_bytes for resources in reserved))


def node_list(view: PageContext) -> Page:
    def matches(node: Node) -> bool:
        labels = (f"{key}={value}" for key, value in node.spec.labels.items())
        return view.matches(node.name, node.addr, node_role(node), node_badge(view.mirror, node).label, *labels)

    shown = view.paginate([node for node in sorted_nodes(view) if matches(node)], NODES_PER_PAGE)
    values = {
        "shown": shown,
        "loads": [node_load(view, node) for node in shown.rows],
        "stats": node_stats(view),
    }
    return Page("nodes.html", "Nodes", values)


def _task_usage(view: PageContext, tasks: Sequence[Task]) -> dict[str, Usage]:
    """Return resource usage by task id. This takes one request to the leader for each of the tasks' services."""
    service_ids = frozenset(task.service_id for task in tasks if task.service_id in view.mirror.services)

    async def fetch(client: Client) -> dict[str, Usage]:
        return {stats.id: stats.usage for service_id in service_ids for stats in await client.stats.tasks(service_id)}

    return view.query(("task usage", service_ids), fetch).value or {}


def node_detail(view: PageContext, ref: str) -> Page:
    node = find(view.mirror.nodes, "node", ref)
    history = view.query(("node history", node.id), lambda client: client.stats.history(node=node.id))
    load = node_load(view, node)
    tasks = view.paginate(load.tasks)
    # A machine that has rejoined the swarm appears as two nodes with the same name, which only the id tells apart.
    is_unique = sum(other.name == node.name for other in view.mirror.nodes.values()) == 1
    operations = view.operations().value if node.is_drained else None
    values = {
        "node": node,
        "operations": [operation for operation in operations or () if operation.object_id == node.id],
        "ref": node.name if node.name and is_unique else node.id,
        "load": load,
        "tasks": tasks,
        "task_usage": _task_usage(view, tasks.rows),
        "stats": node_stats(view),
        "issues": view.issues_of(node.id),
        "history": history,
        "charts": usage_charts(history.value or ()),
    }
    return Page("node.html", node.name, values)
