"""The control loop that stops tasks which no longer fit their node.

A task no longer fits if the node's labels, role or resources have changed, or if the services whose volume the task
reads have moved to another node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from functools import partial

import msgspec
import structlog

from swarmpy.manager.orchestrator.violations import find_violations
from swarmpy.manager.policy.update_policy import IN_PROGRESS
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS, VOLUME_CLAIMS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.manager.volumes.companions import readers_left_behind
from swarmpy.manager.volumes.location import claims_by
from swarmpy.manager.yielding import Throttle, no_throttle
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.spec.service_spec import Placement, TaskSpec
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.workload.task import Task

_log = structlog.get_logger()


class ConstraintEnforcer:
    """Shuts down tasks that no longer fit their node, for the orchestrator to replace. Does not handle drains."""

    def __init__(self, store: Store, throttle: Throttle = no_throttle) -> None:
        self._store = store
        self._throttle = throttle
        self._nodes: set[str] = set()

    async def run(self) -> None:
        """Run until cancelled. Propagates the store's error when this manager loses leadership."""
        await keep_watching("enforcer", self._store, self._watch_nodes, NODES, VOLUME_CLAIMS)

    async def _watch_nodes(self, watch: Watch) -> None:
        self._nodes = {node.id for node in self._store.view().all(NODES)}
        while True:
            while self._nodes:
                await self._throttle()
                await self._check_node(self._nodes.pop())
                await asyncio.sleep(0)
                self._handle_commits(watch.drain())  # checking all nodes can outlast the watch history
            self._handle_commits([await watch.next(), *watch.drain()])

    def _handle_commits(self, commits: Iterable[Commit]) -> None:
        for commit in commits:
            for change in commit.changes_to(NODES):
                before, after = change.before, change.after
                if after is not None and (before is None or _node_inputs(before) != _node_inputs(after)):
                    self._nodes.add(after.id)
            for claim in (change.after for change in commit.changes_to(VOLUME_CLAIMS) if change.after is not None):
                copies = (
                    ()
                    if claim.is_directory and not claim.is_node_data
                    else claims_by(self._store.view(), "volume", claim.source)
                )
                self._nodes.update(copy.node_id for copy in copies if copy.node_id != claim.node_id and copy.left_at)

    async def _check_node(self, node_id: str) -> None:
        view = self._store.view()
        node = view.get(NODES, node_id)
        if not is_reachable(node):
            return
        found = find_violations(
            node,
            view.find(TASKS, "node_id", node_id),
            template=partial(_template, view),
            placements=partial(_placements, view),
        )
        await self._store.update_each([*found, *readers_left_behind(view, node_id)], partial(_stop_task, node))


def _stop_task(node: Node, tx: Transaction, found: tuple[Task, str]) -> None:
    """Stop a task that is still meant to run, unless its node has changed again since it was checked."""
    task, reason = found
    now, row = tx.get(NODES, node.id), tx.get(TASKS, task.id)
    if (
        now is None
        or _node_inputs(now) != _node_inputs(node)
        or row is None
        or not row.is_wanted
        or row.node_id != node.id
    ):
        return
    tx.update(TASKS, msgspec.structs.replace(row, desired_state=TaskState.SHUTDOWN, desired_reason=reason))
    _log.info("task_no_longer_fits", task=row.id, node=node.id, reason=reason)


def _node_inputs(node: Node) -> object:
    """Return the fields of a node that constraints and reservations depend on."""
    status = (node.addr, node.data_addr, node.description, node.state, node.maintenance_step, node.is_off_mesh)
    return node.spec.labels, node.spec.role, node.spec.name, node.former_hostnames, status


def _template(view: StoreView, task: Task) -> TaskSpec | None:
    version = view.get(SERVICE_VERSIONS, task.service_version_id)
    return None if version is None else version.task


def _placements(view: StoreView, task: Task) -> list[Placement]:
    """Return the placement settings that apply to a task. Its node must satisfy at least one of them.

    Normally that is the service's current placement. Until an update finishes, the task's own placement also counts, so
    that tasks move at the pace of the update policy. A job run keeps the template it started with.
    """
    template = _template(view, task)
    own = [] if template is None else [template.placement]
    service = view.get(SERVICES, task.service_id)
    if service is None or task.iteration or task.spec_version == service.spec_version:
        return own
    state = service.update_status.state
    is_over = state is not UpdateState.NONE and state not in IN_PROGRESS
    return [service.spec.task.placement] if is_over else [service.spec.task.placement, *own]
