"""The check that keeps a service with `at_most_one` from getting a second copy through another slot. Pure.

The orchestrator prevents overlap within a slot. This module covers the tasks of a slot that was scaled away, and the
tasks of a removed service of the same name.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Sequence

from swarmpy.manager.policy.pending_reasons import PendingReason
from swarmpy.manager.scheduler.filters import NodeRequirements
from swarmpy.manager.scheduler.nodes import NodeSet
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.workload.absence import may_run_tasks
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


def tasks_behind_other_copy(
    view: StoreView, node_set: NodeSet, requirements: NodeRequirements, tasks: Sequence[Task]
) -> dict[PendingReason, list[str]]:
    """Return the ids of the tasks that must wait until another copy of their service has stopped, by reason."""
    service, name = view.get(SERVICES, requirements.need.service_id), requirements.need.service_name
    if service is None or not service.at_most_one:
        return {}
    waiting: dict[PendingReason, list[str]] = {}
    for task in tasks:
        own = Counter(other.node_id for other in view.find(TASKS, "slot", task.slot_key) if other.occupies_node)
        others = (info.node for info in node_set.nodes.values() if info.of_name[name] > own[info.node.id])
        if (node := next(filter(may_run_tasks, others), None)) is not None:
            waiting.setdefault(_waiting_reason(node), []).append(task.id)
    return waiting


def _waiting_reason(node: Node) -> PendingReason:
    message = f"waits for the earlier copy on node {node.name} to stop"
    if node.is_down:
        message += f"; if that node is off, run `swarmpy node confirm-off {shlex.quote(node.name)}`"
    return PendingReason(message, (Reason.WAITING_FOR_OTHER_COPY,))
