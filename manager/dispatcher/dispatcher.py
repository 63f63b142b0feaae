"""The dispatcher's control loop: forwards store commits to worker sessions and marks unresponsive nodes DOWN."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Any, Final

import msgspec
import structlog

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, NotLeaderError, SwarmError, node_removed, precondition
from swarmpy.manager.dispatcher.assignments import TaskTemplateCache, tasks_with_new_restart_policy
from swarmpy.manager.dispatcher.clones import refused_error
from swarmpy.manager.dispatcher.drain import AppliedRevisionTracker
from swarmpy.manager.dispatcher.edge import EdgeSet
from swarmpy.manager.dispatcher.elections import ElectionHold
from swarmpy.manager.dispatcher.endpoints import EndpointSet, changed_rollouts, moved_nodes
from swarmpy.manager.dispatcher.heartbeats import OVERDUE_AFTER_PERIODS, HeartbeatTracker, heartbeat_period
from swarmpy.manager.dispatcher.node_states import mark_down, mark_silent, resume_heartbeats, store_silences
from swarmpy.manager.dispatcher.orphans import OrphanedTaskScanner
from swarmpy.manager.dispatcher.rate_limiter import AssignmentRateLimiter, is_urgent
from swarmpy.manager.dispatcher.reconnects import ReconnectTracker
from swarmpy.manager.dispatcher.returns import ReturnTracker
from swarmpy.manager.dispatcher.session import WorkerSession, cluster_key_fields, role_and_member_id
from swarmpy.manager.dispatcher.statuses import TaskStatusWriter
from swarmpy.manager.policy.drill import changes_confinement
from swarmpy.manager.policy.halt import current_mark, halted_error, is_halted
from swarmpy.manager.policy.health import tasks_with_new_health_policy
from swarmpy.manager.policy.probation import excused_tasks
from swarmpy.manager.policy.proxy_protocol import affects_excluded_sources
from swarmpy.manager.policy.routes import ROUTE_TABLES, meets_route_constraints, serves_routes
from swarmpy.manager.store.commit import Commit, RowChange
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import (
    ATTACHMENTS,
    CLUSTERS,
    MANAGERS,
    NETWORKS,
    NODES,
    SERVICE_VERSIONS,
    SERVICES,
    TASKS,
)
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.manager.store.watch import CompactedError, Watch, keep_watching
from swarmpy.manager.volumes.image_volumes import tasks_to_resend
from swarmpy.manager.volumes.kept_files import tasks_with_new_file_fate
from swarmpy.manager.volumes.recorder import VolumeClaimRecorder
from swarmpy.model.cluster.clones import is_refused
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import AbsenceCause, Node, client_addresses
from swarmpy.model.networking.route_status import EdgeNodeStatus
from swarmpy.model.old_formats import node_absence
from swarmpy.model.states import NodeRole, NodeState
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import Clock

log = structlog.get_logger()

WATCHED_TABLES: Final = (ATTACHMENTS, CLUSTERS, NETWORKS, NODES, SERVICES, SERVICE_VERSIONS, TASKS)
PUBLISH_DELAY_PER_SESSION_S: Final = 0.0003  # a round of endpoint updates costs about this much per session
WAKE_BATCH_SIZE: Final = 100
HEARTBEAT_CHECK_INTERVAL_S: Final = 0.25
STALL_THRESHOLD_S: Final = 1.0  # a check this late means that the process stalled, which also delayed the heartbeats
_MARKED_KINDS: Final = ("assignments", "endpoints", "edge", "security")
"""The messages whose effect older state would undo. A restore that loses no such message halts nothing."""


async def _assume_quorum() -> None:
    """Do nothing. This is the default `read_barrier`, for an unreplicated store that has no quorum to confirm."""


class Dispatcher:
    """Holds the sessions of all workers, on the leader. Accepts sessions only while `run` is running."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        leader_addr: Callable[[], str] = lambda: "",
        managers: Callable[[], tuple[str, ...]] = tuple,
        read_barrier: Callable[[], Awaitable[None]] = _assume_quorum,
    ) -> None:
        """
        Args:
            leader_addr: returns the leader's address, or an empty string if it is unknown.
            managers: returns `host:port` of all managers.
            read_barrier: returns once a quorum has confirmed the leader, or raises SwarmError.
        """
        self._store = store
        self._clock = clock
        self._leader_addr = leader_addr
        self._read_barrier = read_barrier
        self.managers = managers
        self.statuses = TaskStatusWriter(store, clock)
        self.endpoints = EndpointSet(store.view())
        self.watermark = AppliedRevisionTracker()
        self.templates = TaskTemplateCache()
        self.election = ElectionHold(clock)
        self.reconnects = ReconnectTracker(clock)
        self.claims = VolumeClaimRecorder(store)
        self._edge = EdgeSet()
        self._heartbeats = HeartbeatTracker()
        self._returns = ReturnTracker()
        self._rate_limiter = AssignmentRateLimiter(clock)
        self._sessions: dict[str, WorkerSession] = {}
        self._orphans = OrphanedTaskScanner(store, clock)
        self._publish_due = asyncio.Event()
        self._watch: Watch | None = None

    async def run(self) -> None:
        """Watch the store until cancelled, then end all sessions."""
        # Discard anything queued in an earlier term; those sessions have ended.
        self.statuses, self._rate_limiter = (
            TaskStatusWriter(self._store, self._clock),
            AssignmentRateLimiter(self._clock),
        )
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._watch_store())
                group.create_task(self.statuses.run())
                group.create_task(self._rate_limiter.run())
                group.create_task(self._publish_endpoints())
                group.create_task(self._expire_heartbeats())
                group.create_task(self._record_silences())
                group.create_task(self._orphans.run())
                group.create_task(self.claims.run())
        finally:
            self._watch = None
            self._end_all_sessions(self._not_leader_error("this manager is no longer the leader: try another one"))

    @property
    def spec(self) -> ClusterSpec:
        """The cluster's current settings."""
        return cluster_spec(self._store.view())

    @property
    def heartbeat_period_s(self) -> float:
        """The heartbeat period for a session that starts now."""
        return self._period_for_all_nodes(self.spec.heartbeat_period_s)

    def _period_for_all_nodes(self, at_least_s: float) -> float:
        """Return the heartbeat period for the current number of nodes, including nodes expected to reconnect."""
        nodes = max(len(self._heartbeats), len(self._sessions) + self.reconnects.missing_count)
        return heartbeat_period(nodes, at_least_s)

    @property
    def view(self) -> StoreView:
        return self._store.view()

    def _not_leader_error(self, message: str) -> NotLeaderError:
        return NotLeaderError(message, self._leader_addr(), self.managers())

    def require_leader(self) -> None:
        """Raise NOT_LEADER unless this manager is the leader, and accepts sessions."""
        if self._watch is None:
            raise self._not_leader_error("this manager is not the leader: try another one")

    def get_session(self, node_id: str) -> WorkerSession | None:
        return self._sessions.get(node_id)

    def connected_nodes(self) -> Collection[str]:
        """Return the ids of the nodes that have a session."""
        return self._sessions.keys()

    def register(self, session: WorkerSession) -> WorkerSession | None:
        """Add a session. If the node already has one, end and return it.

        Raises:
            SwarmError: NOT_LEADER, this manager is not (yet) the leader; NODE_REMOVED, there is no such node;
                UNAVAILABLE, another machine is connected as that node.
        """
        self.require_leader()
        node = self._store.view().get(NODES, session.node_id)
        if node is None:
            raise node_removed()
        if is_halted(self.view) != session.is_halted:
            raise halted_error(Code.UNAVAILABLE)
        if is_refused(node, session.boot_id):
            raise refused_error(node)
        older = self._sessions.get(session.node_id)
        if older is not None:
            older.supersede(session, node, self._clock.monotonic())
        self._sessions[session.node_id] = session
        if session.is_halted:
            self.record_heartbeat(session)
            return older
        self.reconnects.record_connect(session.node_id)
        if node.boot_id == session.boot_id:
            self._returns.record_return(node, self.view.all(NODES), self._clock.monotonic())
        else:
            self._returns.stop_awaiting(node.id)
        if node.id in self._returns.waiting:
            session.defer_stops()
        self.claims.set_volumes(session.node_id, None)
        self.record_heartbeat(session)
        if _is_presumed_cut_off(node):
            self._heartbeats.expect_first_heartbeat(node.id, session.last_heartbeat_s, session.heartbeat_period_s)
        return older

    def unregister(self, session: WorkerSession) -> None:
        """Forget a session that has ended; the node itself stays alive until its heartbeats are overdue."""
        if self._sessions.get(session.node_id) is session:
            del self._sessions[session.node_id]
            if self._store.view().get(NODES, session.node_id) is None:
                # The node was removed while its session was opening, so draining tasks must not wait for it.
                self._forget_node(session.node_id)

    def record_heartbeat(self, session: WorkerSession) -> None:
        """Record a heartbeat.

        If the cluster has grown since the session started, the session gets the longer timeout of newer sessions.
        """
        session.last_heartbeat_s = self._clock.monotonic()
        period_s = self._period_for_all_nodes(session.heartbeat_period_s)
        self._heartbeats.record(session.node_id, session.last_heartbeat_s, period_s)

    def expect_reconnect(self, node_id: str) -> None:
        """Give a node that was refused a session time for its next attempt."""
        if self.view.get(NODES, node_id) is not None:
            self._heartbeats.expect_reconnect(node_id, self._clock.monotonic(), self.heartbeat_period_s)

    def record_backup_heartbeat(self, node_id: str, boot_id: str) -> None:
        """Record a heartbeat that did not come over a session.

        A heartbeat without a boot id counts for the node's session, and comes from a worker that is too busy to send
        it over the session. A heartbeat with a boot id only keeps the node from being marked down, and only if the id
        matches the node's stored boot id.

        Raises:
            SwarmError: FAILED_PRECONDITION, the heartbeat does not count.
        """
        session, node = self._sessions.get(node_id), self.view.get(NODES, node_id)
        is_expected = self._watch is not None and node_id in self._heartbeats
        is_same_boot = node is not None and node.boot_id == boot_id != ""
        if session is not None and not boot_id:
            self.record_heartbeat(session)
        elif is_expected and is_same_boot and not self._heartbeats.is_restarting(node_id):
            self._heartbeats.record(node_id, self._clock.monotonic(), self.heartbeat_period_s)
        else:
            raise precondition("the node has no session with this manager")

    def is_silent(self, node_id: str) -> bool:
        """Return whether a node has no session or an overdue heartbeat, so that its tasks' status may be stale."""
        if (session := self._sessions.get(node_id)) is None:
            return True
        period_s = self._period_for_all_nodes(session.heartbeat_period_s)
        return self._clock.monotonic() - session.last_heartbeat_s > OVERDUE_AFTER_PERIODS * period_s

    def is_cut_off(self, node_id: str) -> bool:
        """Return whether a node may be unable to connect to this manager: it is silent, or its session is relayed."""
        return self.is_silent(node_id) or self._sessions[node_id].is_relayed

    def report_endpoints(self, node_id: str, revision: int, busy: Iterable[str]) -> None:
        """Record the endpoints revision that a node's data plane has applied, and wake the sessions waiting for it."""
        if (node := self.view.get(NODES, node_id)) is not None and node.is_off_mesh:
            return  # it is sent no endpoints
        before = self.watermark.min_revision(self.endpoints.revision)
        self._wake_draining_sessions(self.watermark.report(node_id, revision, busy), before)

    def remove_from_watermark(self, node_id: str) -> None:
        """Stop waiting for a node that is gone or has no data plane.

        A task is normally stopped only after every node has applied the endpoint update that removes the task.
        """
        before = self.watermark.min_revision(self.endpoints.revision)
        self._wake_draining_sessions(self.watermark.remove(node_id), before)

    def messages_for(self, session: WorkerSession) -> list[pb.ManagerMessage]:
        """Return the messages that `session` must send now, built from one consistent state.

        Pending commits are processed first. A task that is withdrawn in the view must also be withdrawn from the
        endpoints, or it would be sent with an endpoints revision that predates its withdrawal.
        """
        if not self._catch_up() or session.ended is not None:
            return []
        if session.is_halted:
            return list(session.take_requests())
        view = self.view
        messages = list(session.take_messages(view, self.endpoints, self.watermark, self.managers()))
        if (update := session.edge.take_update(view, self._edge, view.get(NODES, session.node_id))) is not None:
            messages.append(pb.ManagerMessage(edge=update))
        if first := next((message for message in messages if message.WhichOneof("message") in _MARKED_KINDS), None):
            first.state_mark = current_mark(view, session.node_id)
        return messages

    def pending_bytes(self, session: WorkerSession) -> int:
        """Estimate the size of the endpoints and of the complete set of routes that `session` must send now."""
        needs_routes = not session.edge.is_serving and self._edge.is_served_by(self.view.get(NODES, session.node_id))
        return session.endpoints_bytes(self.endpoints) + (self._edge.estimated_bytes if needs_routes else 0)

    def edge_revision(self) -> int:
        """Return a revision of the routes and certificates that includes everything in the store now."""
        return self._edge.revision if self._catch_up() else self._edge.revision + 1

    def edge_nodes(self, revision: int) -> list[EdgeNodeStatus]:
        """Return the nodes that serve routes and are not down; `is_current` is whether they have applied `revision`."""
        settings, statuses = self.spec.edge, []
        for node in self.view.all(NODES):
            if not node.is_down and serves_routes(node, settings):
                session = self._sessions.get(node.id)
                addresses = client_addresses(node, () if session is None else session.edge.addresses)
                status = EdgeNodeStatus(
                    node_id=node.id,
                    name=node.name,
                    addr=addresses[0],
                    other_addrs=addresses[1:],
                    closed_ports=() if session is None else session.edge.closed_ports,
                    is_connected=session is not None,
                    is_current=session is not None and session.edge.applied >= revision,
                    problems=() if session is None else (*session.edge.problems, *self._edge.release_problems(node)),
                )
                statuses.append(status)
        return statuses

    def unusable_edge_nodes(self) -> list[EdgeNodeStatus]:
        """Return the nodes that meet the constraints for routes and report an HAProxy that cannot serve them."""
        settings = self.spec.edge
        return [
            EdgeNodeStatus(
                node.id, node.name, client_addresses(node)[0], is_connected=True, problems=session.edge.problems
            )
            for node_id, session in self._sessions.items()
            if session.edge.problems and (node := self.view.get(NODES, node_id)) is not None
            if meets_route_constraints(node, settings) and not serves_routes(node, settings)
        ]

    def route_problems(self) -> dict[str, tuple[str, ...]]:
        """Return the problems of each node that has reported on its routes, by node id."""
        reported = {key for key, session in self._sessions.items() if session.edge.applied or session.edge.problems}
        nodes = (*self.edge_nodes(0), *self.unusable_edge_nodes())
        return {node.node_id: node.problems for node in nodes if node.node_id in reported}

    def _catch_up(self) -> bool:
        """Process pending commits. Return False if the watch fell behind; the loop then ends every session."""
        if self._watch is not None:
            try:
                self._handle_pending_commits(self._watch)
            except CompactedError:
                return False
        return True

    def _wake_draining_sessions(self, busy_changed: set[str], settled_before: int) -> None:
        settled_moved = self.watermark.min_revision(self.endpoints.revision) != settled_before
        if not busy_changed and not settled_moved:
            return
        for session in self._sessions.values():
            if session.has_stopping_tasks and (settled_moved or any(session.is_stopping(t) for t in busy_changed)):
                session.wake()

    async def _watch_store(self) -> None:
        await keep_watching("dispatcher", self._store, self._follow, *WATCHED_TABLES, *ROUTE_TABLES)

    async def _follow(self, watch: Watch) -> None:
        self._resync(watch)
        while True:
            self._handle_pending_commits(watch)
            await watch.wait()

    def _resync(self, watch: Watch) -> None:
        """Rebuild all state from the store. Workers must reconnect and receive all their assignments again."""
        self._end_all_sessions(SwarmError(Code.UNAVAILABLE, "the manager is resetting its sessions: reconnect"))
        view = self._store.view()
        self.endpoints = EndpointSet(view)
        self._edge = EdgeSet(self._edge.revision + 1)
        self._edge.refresh(view)
        self.watermark = AppliedRevisionTracker()
        self._returns = ReturnTracker()
        self._orphans.resync(view)
        live = [node for node in view.all(NODES) if not node.is_down]
        self.reconnects.expect(node.id for node in (*live, *filter(_is_presumed_cut_off, view.all(NODES))))
        self._heartbeats = resume_heartbeats(view, live, self._clock.monotonic())
        for node in live:
            if node.may_serve_clients:
                # Until it reports, a live node's data plane may still send connections anywhere.
                self.watermark.report(node.id, 0, ())
        self._watch = watch
        self.election.end()

    def _end_all_sessions(self, error: SwarmError) -> None:
        for session in self._sessions.values():
            session.end(error)
        self._sessions.clear()
        self.templates = TaskTemplateCache()

    def _handle_pending_commits(self, watch: Watch) -> None:
        may_affect_routes = False
        while (commit := watch.poll()) is not None:
            self._handle_commit(commit)
            may_affect_routes = (
                may_affect_routes or self._edge.is_affected_by(commit) or affects_excluded_sources(self.view, commit)
            )
        if may_affect_routes and self._edge.refresh(self.view):
            for session in self._sessions.values():
                session.wake()

    def _handle_commit(self, commit: Commit) -> None:
        tasks = [task for node_id in moved_nodes(commit) for task in self._store.view().find(TASKS, "node_id", node_id)]
        service_ids = {*changed_rollouts(commit), *self.endpoints.update_port_aliases(self.view, commit)}
        tasks += (task for key in service_ids for task in self.view.find(TASKS, "service_id", key))
        self.endpoints.apply(commit, tasks)
        if self.endpoints.has_pending:
            self._publish_due.set()
        for task_change in commit.changes_to(TASKS):
            self._handle_task_change(task_change)
        for version_change in commit.changes_to(SERVICE_VERSIONS):
            self.templates.evict(version_change.id)
            for session in self._sessions.values():
                if version_change.after is None:
                    session.drop_version(version_change.id)
                elif version_change.before is not None:
                    session.invalidate_version(version_change.id)
        finders = (tasks_to_resend, excused_tasks, tasks_with_new_restart_policy, tasks_with_new_health_policy)
        for task in (task for find in (*finders, tasks_with_new_file_fate) for task in find(self.view, commit)):
            if task.node_id in self._sessions:
                self._rate_limiter.mark_dirty(self._sessions[task.node_id], task.id, is_urgent=True)
        for network_change in commit.changes_to(NETWORKS):
            if network_change.after is None:
                for session in self._sessions.values():
                    session.drop_network(network_change.id)
        self._handle_key_changes(commit)
        for node_change in commit.changes_to(NODES):
            self._handle_node_change(node_change)
            self._handle_role_change(node_change)
            self._handle_edge_change(node_change)
        for cluster_change in commit.changes_to(CLUSTERS):
            self._handle_heartbeat_period_change(cluster_change)
            before, after = cluster_change.before, cluster_change.after
            if before is not None and after is not None and before.spec != after.spec:
                for session in self._sessions.values():
                    session.wake()
            if before is not None and after is not None and changes_confinement(before, after):
                for session in self._sessions.values():
                    for task in self.view.find(TASKS, "node_id", session.node_id):
                        self._rate_limiter.mark_dirty(session, task.id)

    def _handle_heartbeat_period_change(self, change: RowChange[Cluster]) -> None:
        """End existing sessions if the heartbeat period changed, since workers learn it only on connecting.

        Nodes that are already reconnecting get the same grace period as the others.
        """
        before, after = change.before, change.after
        if after is None or (before is not None and before.spec.heartbeat_period_s == after.spec.heartbeat_period_s):
            return
        now_s, period_s = self._clock.monotonic(), self.heartbeat_period_s
        for node_id in self._heartbeats.node_ids():
            session = self._sessions.get(node_id)
            is_current = session is not None and session.heartbeat_period_s == period_s
            if not is_current and not self._heartbeats.is_restarting(node_id):
                self._end_session(node_id, SwarmError(Code.UNAVAILABLE, "the heartbeat period changed: reconnect"))
                self._heartbeats.expect_reconnect(node_id, now_s, period_s)

    def _handle_key_changes(self, commit: Commit) -> None:
        """Wake the sessions that may need to send new keys or a new root certificate."""
        if any(
            c.before and c.after and cluster_key_fields(c.before) != cluster_key_fields(c.after)
            for c in commit.changes_to(CLUSTERS)
        ):
            for session in self._sessions.values():
                session.wake()
        for node_id in {change.after.node_id for change in commit.changes_to(ATTACHMENTS) if change.after is not None}:
            if node_id in self._sessions:
                self._sessions[node_id].wake()

    def _handle_task_change(self, change: RowChange[Task]) -> None:
        before, after = change.before, change.after
        if before is not None and after is not None and after.ready and before.closed_ports != after.closed_ports:
            self._resend_port_history(after)
        task = after or before
        session = None if task is None else self._sessions.get(task.node_id)
        if session is None:
            return
        if after is None:
            self._rate_limiter.mark_dirty(session, change.id)
            return
        if after.state.is_stopped:
            session.forget_stopped(after.id)
        if before is None or before.node_id != after.node_id or before.desired_state != after.desired_state:
            self._rate_limiter.mark_dirty(session, after.id, is_urgent=is_urgent(after, self.view))
            if after.is_wanted and not self.view.count(TASKS, "node_id", ""):
                self._rate_limiter.end_burst()
        elif before.accepts_data != after.accepts_data:
            self._rate_limiter.mark_dirty(session, after.id)

    def _resend_port_history(self, predecessor: Task) -> None:
        """Resend the assignment of `predecessor`'s replacement.

        `predecessor` has just started to listen on a port, so the replacement must also listen there before it is
        ready.
        """
        for task in self.view.find(TASKS, "slot", predecessor.slot_key):
            if task.is_wanted and not task.ready and task.node_id in self._sessions:
                self._rate_limiter.mark_dirty(self._sessions[task.node_id], task.id, is_urgent=True)

    def _handle_node_change(self, change: RowChange[Node]) -> None:
        session = self._sessions.get(change.id)
        if session is not None and change.after is not None and is_refused(change.after, session.boot_id):
            self._end_session(change.id, refused_error(change.after))
        if change.after is None:
            self._orphans.removed.add(change.id)
            self._end_session(change.id, node_removed())
            self._forget_node(change.id)
        elif change.after.is_down and change.id not in self._sessions:
            # Skip a node with a session: that node and its data plane have already come back.
            self.remove_from_watermark(change.id)
            if _is_presumed_cut_off(change.after):
                self.reconnects.expect_return(change.id)
            else:
                self.reconnects.forget(change.id)
        elif change.after.is_off_mesh:
            self.remove_from_watermark(change.id)

    def _handle_role_change(self, change: RowChange[Node]) -> None:
        """Wake the affected sessions when a node's role or Raft member id, or a manager's address, changes."""
        before, after = change.before, change.after
        if after is not None and (before is None or role_and_member_id(before) != role_and_member_id(after)):
            session = self._sessions.get(change.id)
            if session is not None:
                session.wake()
        if _manager_addr(before) != _manager_addr(after):
            for session in self._sessions.values():
                session.wake()

    def _handle_edge_change(self, change: RowChange[Node]) -> None:
        """Wake a node's session when the node starts or stops qualifying for routes."""
        session = self._sessions.get(change.id)
        if session is not None and self._edge.is_served_by(change.before) != self._edge.is_served_by(change.after):
            session.wake()

    def _forget_node(self, node_id: str) -> None:
        self._heartbeats.forget(node_id)
        self._returns.stop_awaiting(node_id)
        self.claims.set_volumes(node_id, None)
        self.reconnects.forget(node_id)
        self.remove_from_watermark(node_id)

    def _end_session(self, node_id: str, error: SwarmError) -> None:
        session = self._sessions.pop(node_id, None)
        if session is not None:
            session.end(error)

    async def _publish_endpoints(self) -> None:
        """Publish endpoint changes: at once when idle, otherwise batched while the previous round is sent."""
        while True:
            await self._publish_due.wait()
            self._publish_due.clear()
            self.endpoints.publish()
            await self._wake_for_endpoints()
            await self._clock.sleep(len(self._sessions) * PUBLISH_DELAY_PER_SESSION_S)

    async def _wake_for_endpoints(self) -> None:
        """Wake the sessions in batches. This is a separate function so that its list is freed after each round."""
        sessions = [
            session for session in self._sessions.values() if session.wants_endpoints or session.has_stopping_tasks
        ]
        for start in range(0, len(sessions), WAKE_BATCH_SIZE):
            for session in sessions[start : start + WAKE_BATCH_SIZE]:
                session.wake()
            await asyncio.sleep(0)

    async def _expire_heartbeats(self) -> None:
        while True:
            due_s = self._clock.monotonic() + HEARTBEAT_CHECK_INTERVAL_S
            await self._clock.sleep(HEARTBEAT_CHECK_INTERVAL_S)
            await self.reconnects.throttle()
            now_s = self._clock.monotonic()
            if now_s - due_s > STALL_THRESHOLD_S:
                # This process stalled or was busy with new sessions, so heartbeats may be waiting unread.
                self._heartbeats.postpone(due_s, now_s)
                await self._clock.sleep(self.heartbeat_period_s)
                continue
            for node_id in self._returns.release(now_s) & self._sessions.keys():
                self._sessions[node_id].resume_stops()
            managers = {node.id for node in self.view.find(NODES, "group", MANAGERS)}
            was_partitioned = bool(self._heartbeats.partitioned)
            has_expired = bool(self._heartbeats.check(now_s, managers))
            if self._heartbeats.partitioned and not was_partitioned:
                count = len(self._heartbeats.partitioned)
                log.warning("nodes_presumed_partitioned", nodes=count, consequence="their timeout is extended")
            if has_expired and await self._has_quorum():
                await self._mark_down(self._heartbeats.pop_expired(now_s, managers))

    async def _has_quorum(self) -> bool:
        """Return whether a quorum confirms that this manager is still the leader.

        Check this before marking nodes down. A partitioned leader gets no heartbeats, so it would append log entries
        that mark healthy nodes down. Those entries would be committed if it were re-elected after the partition.
        """
        try:
            await self._read_barrier()
        except SwarmError as error:
            log.info("nodes_not_marked_down", reason=error.message)
            return False
        return True

    async def _mark_down(self, causes: Mapping[str, AbsenceCause]) -> None:
        # End the sessions right before the write, with no await between, so that any session seen later is a new one.
        for node_id in causes:
            self._end_session(node_id, SwarmError(Code.UNAVAILABLE, "heartbeat timed out: reconnect"))
        if causes:
            await self._store.update_each(list(causes), partial(mark_silent, causes, self._clock.now()))
            log.warning("nodes_down", nodes=list(causes))

    async def _record_silences(self) -> None:
        """Once per period, store how long each node has been silent.

        A failed write only makes the next leader wait longer.
        """
        while True:
            await self._clock.sleep(self.heartbeat_period_s)
            try:
                await store_silences(self._store, self._heartbeats, self._clock.monotonic())
            except SwarmError as error:
                log.info("silences_not_stored", reason=error.message)

    async def update_node(self, node_id: str, **fields: object) -> None:
        """Store fields that a node reports about itself."""
        node = self._store.view().get(NODES, node_id)
        if node is not None and any(getattr(node, name) != value for name, value in fields.items()):
            await self._store.update(_update_node_fields(node_id, fields))

    async def handle_leave(self, session: WorkerSession, *, is_join_aborted: bool) -> None:
        """Mark a node DOWN at once, because it has stopped its tasks and left the cluster.

        A node whose join has failed is removed, or its name would be ambiguous after the next attempt.
        """
        now_s = self._clock.now()

        def change(tx: Transaction) -> None:
            node = tx.get(NODES, session.node_id)
            if is_join_aborted and node is not None and node.is_off_mesh and node.role is NodeRole.WORKER:
                tx.delete(NODES, node.id)
            else:
                mark_down(tx, session.node_id, "left the cluster", AbsenceCause.OFF, now_s)

        self._heartbeats.forget(session.node_id)
        await self._store.update(change)

    async def handle_restart(self, node_id: str) -> None:
        """Start the grace period of a node whose swarmpyd is stopping while its tasks keep running.

        The grace period is stored, so that a new leader honors it too. It ends when the node opens its next session.

        Raises:
            SwarmError: NOT_LEADER, this manager is not (yet) the leader.
        """
        self.require_leader()
        self._end_session(node_id, SwarmError(Code.UNAVAILABLE, "the node announced a restart: reconnect"))
        self._heartbeats.expect_restart(node_id, self._clock.monotonic(), self.heartbeat_period_s)
        now_s = self._clock.now()

        def write(tx: Transaction) -> None:
            node = tx.get(NODES, node_id)
            if node is not None and node.is_ready and node_id not in self._sessions:
                message = "swarmpyd is restarting; its tasks keep running"
                tx.update(
                    NODES, msgspec.structs.replace(node, state=NodeState.UNKNOWN, message=message, updated_at=now_s)
                )

        await self._store.update(write)


def _is_presumed_cut_off(node: Node) -> bool:
    return (absence := node_absence(node)) is not None and absence.cause is AbsenceCause.NETWORK


def _manager_addr(node: Node | None) -> str:
    return node.manager.addr if node is not None and node.manager is not None else ""


def _update_node_fields(node_id: str, fields: Mapping[str, Any]) -> Callable[[Transaction], None]:
    def change(tx: Transaction) -> None:
        node = tx.get(NODES, node_id)
        if node is not None:
            tx.update(NODES, msgspec.structs.replace(node, **fields))

    return change
