"""The return of nodes that went down together. Pure: the time is an argument.

Nodes that have lost the managers still send traffic to each other's tasks, using the endpoints that they last received.
When the link is back, they reconnect a few seconds apart. If the first node stopped its replaced tasks at once, the
other nodes would lose their backends before they hear of the replacements. Connection draining does not cover this: it
ignores nodes that are down, and its timeout is shorter than a reconnection.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from swarmpy.manager.policy.overlap import must_not_overlap
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.old_formats import node_absence
from swarmpy.model.states import TaskState
from swarmpy.model.workload.absence import may_run_tasks
from swarmpy.model.workload.task import Task

TOGETHER_S: Final = 30.0
"""Nodes that were marked down within this time of each other probably have the same problem."""
RETURN_WAIT_S: Final = 15.0
"""After a node reconnects, how long to wait for the next of the nodes that went down with it.

This covers a worker's backoff and two connection timeouts.
"""


class ReturnTracker:
    """Tracks the nodes that have just reconnected (`waiting`), while others that went down with them are expected."""

    def __init__(self) -> None:
        self.waiting: set[str] = set()
        self._awaited: set[str] = set()
        self._until_s = -math.inf

    def record_return(self, node: Node, nodes: Iterable[Node], now_s: float) -> None:
        """Record that a node has opened a session. `node` is its earlier row, and is ignored unless it was down."""
        if (absence := node_absence(node)) is None:
            return
        if node.id not in self._awaited:
            companions = {other.id for other in nodes if other.id != node.id and _is_companion(other, absence.since)}
            if not companions:
                return
            self._awaited |= companions - self.waiting
        self._awaited.discard(node.id)
        self.waiting.add(node.id)
        self._until_s = now_s + RETURN_WAIT_S

    def stop_awaiting(self, node_id: str) -> None:
        """Stop waiting for a node that was removed, or that has rebooted and so has no tasks to keep."""
        self._awaited.discard(node_id)

    def release(self, now_s: float) -> set[str]:
        """Return the nodes whose wait has ended, and forget them."""
        if self._awaited and now_s < self._until_s:
            return set()
        released, self.waiting, self._awaited = self.waiting, set(), set()
        return released


def may_keep_serving(view: StoreView, task: Task) -> bool:
    """Return whether other nodes may send traffic to a task, and the task can safely run beside its replacement."""
    service, version = view.get(SERVICES, task.service_id), view.get(SERVICE_VERSIONS, task.service_version_id)
    if service is None or version is None or task.state is not TaskState.RUNNING:
        return False
    may_overlap = not service.spec.mode.kind.is_job and not must_not_overlap(service, version, task)
    return may_overlap and bool(task.host_ports or task.networks)


def _is_companion(node: Node, since: float) -> bool:
    """Return whether a node was marked down at about `since`, and may still send traffic to tasks."""
    if Capability.DATA_PLANE not in node.description.capabilities or (absence := node_absence(node)) is None:
        return False
    return may_run_tasks(node) and abs(absence.since - since) <= TOGETHER_S
