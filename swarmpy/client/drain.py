"""The wait for a drained node's tasks to stop and for their replacements to be ready."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final, Protocol

from msgspec.structs import replace

from swarmpy.client.nodes import Nodes
from swarmpy.client.selection import TaskFilter
from swarmpy.client.services import Services
from swarmpy.client.swarm_images import SwarmImages
from swarmpy.client.tasks import Tasks
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.task_waits import find_waits
from swarmpy.model.states import Availability
from swarmpy.model.workload.members import describe_wait
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import Clock

POLL_INTERVAL_S: Final = 0.5
STALL_TIMEOUT_S: Final = 600.0
UNSCHEDULABLE_AFTER_S: Final = 3.0
"""How long a task must be pending to count as unschedulable. A short wait is normal while another task stops."""
MAX_RESTARTS: Final = 3
"""A replacement that has been restarted this often during the drain is not waited for any longer."""


class _Client(Protocol):
    @property
    def nodes(self) -> Nodes: ...
    @property
    def services(self) -> Services: ...
    @property
    def swarm_images(self) -> SwarmImages: ...
    @property
    def tasks(self) -> Tasks: ...


async def drain(client: _Client, clock: Clock, ref: str, on_wait: Callable[[str], None]) -> list[str]:
    """Implement `Client.drain`."""
    node = await client.nodes.get(ref)
    here = TaskFilter(node_ids=(node.id,))
    present = [task for task in await client.tasks.list(here) if task.is_wanted or task.occupies_node]
    affected = TaskFilter(service_ids=tuple({task.service_id for task in present}))
    wanted = [task for task in present if task.is_wanted]
    displaced = {task.slot_key for task in wanted}
    were_ready = {task.slot_key for task in wanted if task.is_endpoint}
    max_restarts = {task.slot_key: task.restarts + MAX_RESTARTS for task in wanted}
    await client.nodes.update(node, replace(node.spec, availability=Availability.DRAIN))
    previous: tuple[str, tuple[str, ...]] = ("", ())
    since_s = clock.monotonic()
    while True:
        node = await client.nodes.get(node.id)
        if not node.is_drained:
            raise precondition(f"the availability of node {node.name} was changed during its drain")
        services = {service.service.id: service.service for service in await client.services.list()}
        moved = await client.tasks.list(affected) if present else []
        successors = [task for task in moved if task.slot_key in displaced and _must_become_ready(task, services)]
        held = _held_by_node(node, moved, services, clock.now())
        successors = [task for task in successors if task.slot_key not in held]
        awaited = [task for task in successors if task.slot_key in were_ready]  # unready slots may never be ready
        failing = [task for task in awaited if not task.is_endpoint and task.restarts >= max_restarts[task.slot_key]]
        awaited = [task for task in awaited if task not in failing]
        waiting = next(_waits(node, await client.tasks.list(here), awaited, services), "")
        waiting = waiting or await _awaited_copy(client, node)
        pending = tuple(
            f"{_name(successor, services)}: {successor.pending_reason}"
            for successor in successors
            if _has_no_node(successor)
        )
        pending += tuple(held.values())
        if (waiting, pending) != previous:
            if waiting not in ("", previous[0]):
                on_wait(waiting)
            previous, since_s = (waiting, pending), clock.monotonic()
        unchanged_s = clock.monotonic() - since_s
        if not waiting and (not pending or unchanged_s >= UNSCHEDULABLE_AFTER_S):
            for task in (
                successor for successor in successors if not successor.is_endpoint and not _has_no_node(successor)
            ):
                if task.slot_key not in were_ready:
                    on_wait(f"does not wait for {_name(task, services)}, which was not ready before")
            if failing:
                raise _failing_error(node, failing, pending, services)
            return sorted(pending)
        if unchanged_s >= STALL_TIMEOUT_S:
            raise SwarmError(Code.DEADLINE_EXCEEDED, f"node {node.name} is set to drain, but the drain still {waiting}")
        await clock.sleep(POLL_INTERVAL_S)


def _waits(
    node: Node, remaining: Collection[Task], successors: Collection[Task], services: Mapping[str, Service]
) -> Iterator[str]:
    """Yield what a drain still waits for. A node that is down cannot report that its tasks have stopped."""
    for task in sorted(remaining, key=lambda task: task.id) if not node.is_down else ():
        if task.occupies_node:
            held = describe_wait(services[task.service_id]) if task.service_id in services else ""
            yield held or f"waits for {_name(task, services)} to leave"
    for task in sorted(successors, key=lambda task: task.slot_key):
        if not task.is_endpoint and not _has_no_node(task) and task.node_id != node.id:
            yield f"waits for {_name(task, services)} to be ready"


def _held_by_node(node: Node, tasks: Collection[Task], services: Mapping[str, Service], now: float) -> dict[str, str]:
    """Return the replicas that stay on a node because it is down, each with the reason, by `Task.slot_key`."""
    held = {}
    for service in services.values() if node.is_down else ():
        own = [task for task in tasks if task.service_id == service.id]
        for wait in find_waits(service, own, {node.id: node}.get, now):
            if not wait.is_for_data:
                held[wait.task.slot_key] = f"{wait.task_name}: it {wait.description}"
    return held


def _failing_error(
    node: Node, failing: Collection[Task], pending: Collection[str], services: Mapping[str, Service]
) -> SwarmError:
    names = ", ".join(sorted(_name(task, services) for task in failing))
    causes = "".join(f"; no node runs {replica}" for replica in sorted(pending))
    return precondition(
        f"node {node.name} is drained, but these replicas keep failing on other nodes: {names}{causes}. See `swarmpy "
        f"service logs`, or undo the drain with `swarmpy node update --availability active {node.name}`"
    )


async def _awaited_copy(client: _Client, node: Node) -> str:
    """Return a message if a swarm image on this node must still be copied to another node, or else "".

    An image is not waited for if no other node can store a copy.
    """
    if not node.description.image_port or node.is_down:
        return ""
    held = [status.image for status in await client.swarm_images.list() if node.id in status.image.holders]
    others = await client.nodes.list() if held else []
    takers = {other.id for other in others if other.description.image_port and other.is_ready and not other.is_drained}
    for image in held:
        if takers.difference(image.holders):
            return f"waits for a copy of {image.id}" + (f": {image.problem}" if image.problem else "")
    return ""


def _must_become_ready(task: Task, services: Mapping[str, Service]) -> bool:
    return task.is_wanted and not task.iteration and bool(task.slot) and task.service_id in services


def _has_no_node(task: Task) -> bool:
    return bool(task.pending_reason) and not task.node_id


def _name(task: Task, services: Mapping[str, Service]) -> str:
    return f"{services[task.service_id].name}.{task.slot_id}" if task.service_id in services else f"task {task.id}"
