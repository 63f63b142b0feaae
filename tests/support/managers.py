"""Queries and waits for tests of clusters with several managers."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from scripts.cluster import Cluster, Node, until
from swarmpy.client import TaskFilter
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import ManagerStatus
from swarmpy.model.cluster.node import Node as NodeRow
from swarmpy.model.states import TaskState

TIMEOUT_S: Final = 60.0
NOTHING: Final[Mapping[str, int]] = MappingProxyType({})


def other_managers(cluster: Cluster, node: Node) -> list[Node]:
    """Return the other managers, sorted by name."""
    return sorted((manager for manager in cluster.managers if manager is not node), key=lambda one: one.name)


def member_id(row: NodeRow) -> int:
    """Return the Raft member id of a node's manager."""
    assert row.manager is not None, f"{row.name} is no manager"
    return row.manager.raft_id


async def manager_statuses(node: Node) -> dict[str, str]:
    """Return each node's manager status, from `node ls` on `node`."""
    listed = await node.cli("node", "ls", "--format", "{{.Hostname}}={{.ManagerStatus}}")
    return dict(line.split("=") for line in listed.out.splitlines())


async def wait_for_manager_status(node: Node, name: str, status: str) -> None:
    """Wait until `node ls` on `node` shows `status` for the manager `name`."""

    async def poll() -> bool:
        return (await manager_statuses(node))[name] == status

    await until(poll, what=f"{name} is shown as {status or 'a worker'!r}", deadline_s=TIMEOUT_S)


async def wait_for_managers(cluster: Cluster, *nodes: Node, but: Mapping[str, int] = NOTHING) -> dict[str, NodeRow]:
    """Wait until exactly these nodes are reachable voters with one leader, and return their rows.

    Args:
        but: by node name, an old member id that the node must no longer have.
    """

    async def poll() -> dict[str, NodeRow] | None:
        try:
            rows = {row.name: row for row in await cluster.list_nodes() if row.manager is not None}
        except SwarmError:
            return None
        found = {name: row.manager for name, row in rows.items() if row.manager is not None}
        is_old = any(found[name].raft_id == old for name, old in but.items() if name in found)
        return None if is_old or found.keys() != names or not _are_healthy(found) else rows

    names = {node.name for node in nodes}
    cluster.managers[:] = sorted(nodes, key=lambda node: node.name)
    return await until(poll, what=f"{sorted(names)} manage the cluster", deadline_s=TIMEOUT_S)


def _are_healthy(managers: Mapping[str, ManagerStatus]) -> bool:
    there = all(one.reachable and not one.learner for one in managers.values())
    return there and sum(one.leader for one in managers.values()) == 1


async def wait_for_manager_removal(node: Node) -> None:
    """Wait until a node has stopped its manager and deleted the manager's state."""

    async def poll() -> bool:
        return "manager" not in node.pids() and not (node.state_dir / "manager").exists()

    await until(poll, what=f"{node.name} is no manager any more", deadline_s=TIMEOUT_S)


async def wait_for_tasks(cluster: Cluster, service: str, replicas: int) -> dict[str, int]:
    """Wait until `replicas` tasks of a service are running, and return their pids by task id."""
    listed = await cluster.client.services.get(service)

    async def poll() -> dict[str, int] | None:
        try:
            tasks = await cluster.client.tasks.list(TaskFilter(service_ids=(listed.service.id,)))
        except SwarmError:
            return None
        found = {task.id: task.pid for task in tasks if task.state is TaskState.RUNNING and task.is_wanted}
        return found if len(found) == replicas else None

    return await until(poll, what=f"{replicas} of {service} run", deadline_s=TIMEOUT_S)
