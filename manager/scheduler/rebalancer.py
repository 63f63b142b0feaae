"""The control loop that rebalances tasks onto nodes that joined or recovered, if the cluster enables this."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, Protocol

import structlog

from swarmpy.manager.policy.rebalance import RebalancePlan, is_rebalancing, rebalance_blocker, start_rebalance
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import cluster_spec
from swarmpy.manager.store.watch import Watch, keep_watching, next_or_deadline
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.required_capabilities import blocking_faults
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.states import ModeKind
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock

_log: Final = structlog.get_logger()


class TaskMovePlanner(Protocol):
    """Plans the moves for a service; implemented by `Scheduler.plan_moves`."""

    def __call__(self, service: Service, is_stable: Callable[[str], bool]) -> RebalancePlan: ...


class Rebalancer:
    """Rebalances services one at a time, once a new node has been available for the cluster's `rebalance_after_s`.

    A flapping node never qualifies and does not delay the others. Availability times are not stored, so a new leader
    treats all nodes as new.
    """

    def __init__(self, store: Store, clock: Clock, plan: TaskMovePlanner) -> None:
        self._store = store
        self._clock = clock
        self._plan = plan
        self._available_since_s: dict[str, float] = {}  # monotonic; for nodes that can start new tasks
        self._new: set[str] = set()  # the available nodes that have not triggered a rebalance yet
        self._pending_services: dict[str, None] = {}  # services still to check

    async def run(self) -> None:
        """Run until cancelled. Propagates the store's error when this manager loses leadership."""
        await keep_watching("rebalancer", self._store, self._rebalance_loop, CLUSTERS, NODES, SERVICES)

    async def _rebalance_loop(self, watch: Watch) -> None:
        self._available_since_s, self._new, self._pending_services = {}, set(), {}
        for node in self._store.view().all(NODES):
            self._track_node(node.id, node)
        while True:
            stable_after_s = self._stable_after_s()
            if stable_after_s:
                self._check_new_nodes(stable_after_s)
                while self._pending_services and await self._rebalance_next(stable_after_s):
                    self._handle_commits(watch.drain())
            commit = await next_or_deadline(watch, self._clock, self._deadline_s(stable_after_s))
            if commit is not None:
                self._handle_commits([commit, *watch.drain()])

    def _stable_after_s(self) -> float:
        """Return how long a node must be available before tasks are moved to it; 0 disables rebalancing."""
        return cluster_spec(self._store.view()).rebalance_after_s

    def _deadline_s(self, stable_after_s: float) -> float | None:
        if not stable_after_s or not self._new:
            return None
        return min(self._available_since_s[node_id] for node_id in self._new) + stable_after_s

    def _handle_commits(self, commits: Iterable[Commit]) -> None:
        for commit in commits:
            for change in commit.changes_to(NODES):
                self._track_node(change.id, change.after)

    def _track_node(self, node_id: str, node: Node | None) -> None:
        if node is None or not node.takes_tasks_now or blocking_faults(node.description.program_faults, TaskSpec()):
            self._available_since_s.pop(node_id, None)
            self._new.discard(node_id)
        elif node_id not in self._available_since_s:
            self._available_since_s[node_id] = self._clock.monotonic()
            self._new.add(node_id)

    def _check_new_nodes(self, stable_after_s: float) -> None:
        """Queue all replicated services if a new node has been available for long enough."""
        stable = {node_id for node_id in self._new if self._is_stable(node_id, stable_after_s)}
        if stable:
            self._new -= stable
            replicated = (s for s in self._store.view().all(SERVICES) if s.spec.mode.kind is ModeKind.REPLICATED)
            self._pending_services = dict.fromkeys(s.id for s in sorted(replicated, key=lambda s: s.name))

    def _is_stable(self, node_id: str, stable_after_s: float) -> bool:
        since_s = self._available_since_s.get(node_id)
        return since_s is not None and self._clock.monotonic() >= since_s + stable_after_s

    async def _rebalance_next(self, stable_after_s: float) -> bool:
        """Rebalance the next eligible service; return whether there was one.

        While one service's tasks are moving the others wait, because their plans depend on the resulting placement.
        """
        view = self._store.view()
        if any(map(is_rebalancing, view.all(SERVICES))):
            return False
        rows = {service_id: view.get(SERVICES, service_id) for service_id in self._pending_services}
        for service_id, service in rows.items():
            if service is not None and rebalance_blocker(service):
                continue  # retried when the service next changes
            del self._pending_services[service_id]
            if service is not None:
                await self._store.update(partial(self._start_moves, service_id, stable_after_s))
                return True
        return False

    def _start_moves(self, service_id: str, stable_after_s: float, tx: Transaction) -> None:
        service = tx.get(SERVICES, service_id)
        if service is None or rebalance_blocker(service):
            return
        moves = self._plan(service, lambda node_id: self._is_stable(node_id, stable_after_s)).moves
        if moves:
            start_rebalance(tx, service, moves, self._clock.now())
            _log.info("rebalancing", service=service.name, tasks=len(moves))
