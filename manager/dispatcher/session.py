"""The manager's side of one worker session.

Outgoing data is kept as state plus a marker of what was sent (dirty tasks, a revision, a sequence number) instead of a
message queue. A slow worker thus costs bounded memory and gets the latest state when it reads again.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, cast

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.dispatcher.assignments import AssignmentTracker, TaskTemplateCache
from swarmpy.manager.dispatcher.drain import AppliedRevisionTracker
from swarmpy.manager.dispatcher.edge import EdgeSubscription
from swarmpy.manager.dispatcher.endpoints import EndpointSet
from swarmpy.manager.dispatcher.log_requests import SessionLogRequests
from swarmpy.manager.policy.network_requirements import has_container_on_encrypted_network
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView, cluster_level, find_cluster
from swarmpy.model.cluster.clones import is_refused
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.firewall import FirewallSettings
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.rotation import issuing_digest
from swarmpy.model.logs.settings import LogSettings
from swarmpy.model.networking.network_keys import KeyRing
from swarmpy.model.states import NodeRole
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import to_proto

MAX_SUBSCRIPTIONS: Final = 256
RENEWAL_INTERVAL_S: Final = 0.01
"""Interval between nodes when all must renew their certificates, since each renewal costs a TLS handshake."""
MAX_DNS_QUERIES: Final = 16
LIVENESS_HEARTBEATS: Final = 2
"""A machine heard from within this many heartbeat periods cannot have rebooted since."""


class WorkerSession:
    """The outgoing half of a session, filled by the dispatcher's loop and emptied by the stream's writer."""

    def __init__(
        self,
        session_id: str,
        node_id: str,
        *,
        heartbeat_period_s: float,
        endpoints_revision: int,
        wants_endpoints: bool,
        managers: tuple[str, ...] = (),
        boot_id: str = "",
        templates: TaskTemplateCache | None = None,
        supports_tunnels: bool = False,
        is_relayed: bool = False,
        is_halted: bool = False,
    ) -> None:
        """
        Args:
            heartbeat_period_s: the period sent in the welcome message.
            managers: the manager addresses sent in the welcome message.
            boot_id: the boot id of the worker's machine.
            templates: the template cache shared with other sessions.
            is_relayed: the stream comes through a follower.
            is_halted: the swarm is halted, so the session carries only logs and tunnel requests.
        """
        self.session_id, self.node_id = session_id, node_id
        self.heartbeat_period_s = heartbeat_period_s
        self.wants_endpoints = wants_endpoints
        self.boot_id = boot_id
        self.supports_tunnels = supports_tunnels
        self.is_relayed, self.is_halted = is_relayed, is_halted
        self.last_heartbeat_s = 0.0
        self.ended: SwarmError | None = None
        self.edge = EdgeSubscription()
        self._assignments = AssignmentTracker(node_id, templates or TaskTemplateCache())
        self._holds_tasks = False
        self._endpoints_sent = endpoints_revision
        self._peers_sent: bytes | None = None
        self._managers_sent = managers
        self._role_sent: tuple[NodeRole, int] | None = None
        self._keys_sent: KeyRing = ()
        self._security_sent: tuple[str, str, str] | None = None
        self._drain_sent: tuple[int, tuple[str, ...]] | None = None
        self._acknowledged = self._ack_sent = 0
        self._heartbeat_ack: pb.Heartbeat | None = None
        self._stats_period_s = self._stats_period_sent_s = 0.0
        self._sampling_sent = False
        self._subscriptions: deque[pb.LogSubscription] = deque()
        self._dns_queries: dict[str, tuple[pb.NameQuestion, asyncio.Future[pb.NameAnswer]]] = {}
        self._unsent_queries: deque[str] = deque()
        self._tunnel_results: dict[str, asyncio.Future[pb.TunnelResult | None]] = {}
        self._unsent_tunnels: dict[str, pb.TunnelRequest] = {}
        self._probe_ids = itertools.count(1)
        self._probes: dict[int, asyncio.Event] = {}
        self._probe_sent = 0
        self._log_settings_sent: LogSettings | None = None
        self._firewall_sent: FirewallSettings | None = None
        self._wake = asyncio.Event()
        self.log_requests = SessionLogRequests(self._wake.set)

    def mark_dirty(self, task_id: str) -> None:
        """Mark a task as needing to be sent."""
        self._assignments.mark_dirty(task_id)
        self._wake_if_pending()

    @property
    def has_pending_assignments(self) -> bool:
        return self._assignments.is_due

    def hold_tasks(self) -> None:
        """Hold back assignments until `release_tasks`. Other messages are still sent."""
        self._holds_tasks = True

    def release_tasks(self) -> None:
        self._holds_tasks = False
        self._wake_if_pending()

    def defer_stops(self) -> None:
        """Let replaced tasks keep serving until `resume_stops`; see `returns.py`."""
        self._assignments.defer_stops()

    def resume_stops(self) -> None:
        self._assignments.resume_stops()
        self._wake_if_pending()

    def acknowledge(self, sequence: int) -> None:
        """Note that the status batches up to `sequence` are committed."""
        self._acknowledged = max(self._acknowledged, sequence)
        self._wake.set()

    def acknowledge_heartbeat(self, period_s: float) -> None:
        """Acknowledge a heartbeat.

        If `period_s` is longer than the session's heartbeat period, the worker switches to it.
        """
        self.heartbeat_period_s = max(period_s, self.heartbeat_period_s)
        self._heartbeat_ack = pb.Heartbeat(period_s=self.heartbeat_period_s)
        self._wake.set()

    def request_stats(self, period_s: float) -> None:
        """Ask the worker for a stats report every `period_s` seconds."""
        if period_s != self._stats_period_s:
            self._stats_period_s = period_s
            self._wake.set()

    def subscribe(self, subscription: pb.LogSubscription) -> None:
        """Request logs from the worker. Raises RESOURCE_EXHAUSTED if too many requests are queued."""
        if len(self._subscriptions) >= MAX_SUBSCRIPTIONS:
            raise SwarmError(Code.RESOURCE_EXHAUSTED, f"node {self.node_id} has too many queued log requests")
        self._subscriptions.append(subscription)
        self.release_tasks()  # assignments go first: a worker has no logs for a task it does not know
        self._wake.set()

    def unsubscribe(self, subscription_id: str) -> None:
        """Cancel a log subscription. Never refused, since there is at most one cancellation per subscription."""
        self._subscriptions.append(pb.LogSubscription(id=subscription_id, cancel=True))
        self._wake.set()

    async def query_dns(self, query: pb.NameQuestion) -> pb.NameAnswer:
        """Have the worker query a DNS server on its node. Raises RESOURCE_EXHAUSTED if too many queries are pending."""
        if len(self._dns_queries) >= MAX_DNS_QUERIES:
            raise SwarmError(Code.RESOURCE_EXHAUSTED, f"node {self.node_id} has too many pending DNS queries")
        response: asyncio.Future[pb.NameAnswer] = asyncio.get_running_loop().create_future()
        self._dns_queries[query.id] = (query, response)
        self._unsent_queries.append(query.id)
        self._wake.set()
        try:
            return await response
        finally:
            del self._dns_queries[query.id]

    def deliver_dns_response(self, answer: pb.NameAnswer) -> None:
        """Deliver a DNS response to its caller, if that is still waiting."""
        _, waiting = self._dns_queries.get(answer.id, (None, None))
        if waiting is not None and not waiting.done():
            waiting.set_result(answer)

    async def request_tunnel(self, request: pb.TunnelRequest) -> pb.TunnelResult | None:
        """Ask the worker to open a tunnel. Return its result, or None if the session ends first.

        Each manager limits its tunnels, which bounds the pending requests.
        """
        if request.id in self._tunnel_results:
            return None  # a retry has overtaken the cancellation of the previous attempt
        result: asyncio.Future[pb.TunnelResult | None] = asyncio.get_running_loop().create_future()
        self._tunnel_results[request.id] = result
        self._unsent_tunnels[request.id] = request
        self._wake.set()
        try:
            return await result
        finally:
            del self._tunnel_results[request.id]
            self._unsent_tunnels.pop(request.id, None)

    def deliver_tunnel_result(self, result: pb.TunnelResult) -> None:
        """Deliver the result of a tunnel request to its caller, if that is still waiting."""
        waiting = self._tunnel_results.get(result.id)
        if waiting is not None and not waiting.done():
            waiting.set_result(result)

    def abandon_tunnel_requests(self) -> None:
        """Release the callers of `request_tunnel`, because no result will arrive."""
        for waiting in self._tunnel_results.values():
            if not waiting.done():
                waiting.set_result(None)

    @property
    def alive_until_s(self) -> float:
        """The monotonic time until which the worker's machine cannot have rebooted, given its last heartbeat."""
        return self.last_heartbeat_s + LIVENESS_HEARTBEATS * self.heartbeat_period_s

    @contextmanager
    def probe(self) -> Iterator[asyncio.Event]:
        """Send a probe, and provide an event that is set when the worker has replied."""
        probe_id = next(self._probe_ids)
        self._probes[probe_id] = asyncio.Event()
        self._wake.set()
        try:
            yield self._probes[probe_id]
        finally:
            del self._probes[probe_id]

    def deliver_probe_reply(self, reply: pb.ProbeReply) -> None:
        """Record a reply, which also answers all earlier probes."""
        for probe_id, replied in self._probes.items():
            if probe_id <= reply.id:
                replied.set()

    def supersede(self, newer: WorkerSession, node: Node, now_s: float) -> None:
        """End this session because the node has opened a newer one.

        Raises:
            SwarmError: UNAVAILABLE, the newer session is from a clone of a machine that is still connected. The two
                would otherwise keep replacing each other's sessions.
        """
        if newer.boot_id != self.boot_id and now_s < self.alive_until_s and not is_refused(node, self.boot_id):
            raise SwarmError(
                Code.UNAVAILABLE,
                f"another machine is connected as this node, {node.name} at {node.addr}: if this one is a clone of it, "
                "run `swarmpy swarm leave` here and join again",
                reason=Reason.NODE_CLONED,
            )
        self.end(SwarmError(Code.UNAVAILABLE, "the node has opened a newer session"))

    def end(self, error: SwarmError) -> None:
        """End the stream with `error` as soon as its writer wakes up."""
        if self.ended is None:
            self.ended = error
        self.abandon_tunnel_requests()
        self.log_requests.abandon()
        self._wake.set()

    def wake(self) -> None:
        """Wake the stream's writer to check for anything new to send, such as endpoint updates or drain progress."""
        self._wake.set()

    def is_stopping(self, task_id: str) -> bool:
        return task_id in self._assignments.stopping

    @property
    def has_stopping_tasks(self) -> bool:
        """Whether the worker has stopping tasks, and so needs to know when other nodes have drained
        their connections.
        """
        return bool(self._assignments.stopping)

    async def wait(self) -> None:
        """Wait until there may be something to send."""
        await self._wake.wait()
        self._wake.clear()

    def endpoints_bytes(self, endpoints: EndpointSet) -> int:
        """Return the size of the endpoint updates that `take_messages` would yield now."""
        return (
            sum(len(update.data) for update in endpoints.updates_since(self._endpoints_sent))
            if self.wants_endpoints
            else 0
        )

    def take_messages(
        self, view: StoreView, endpoints: EndpointSet, watermark: AppliedRevisionTracker, managers: tuple[str, ...]
    ) -> Iterator[pb.ManagerMessage]:
        """Yield the messages that bring the worker up to date. State counts as sent once its message is yielded.

        Consume the iterator without awaiting, so that all messages come from the same view.
        """
        if (ack := self._heartbeat_ack) is not None:
            self._heartbeat_ack = None
            yield pb.ManagerMessage(heartbeat_ack=ack)
        if (probe_id := max(self._probes, default=0)) > self._probe_sent:
            self._probe_sent = probe_id
            yield pb.ManagerMessage(probe=pb.Probe(id=probe_id))
        if self._acknowledged > self._ack_sent:
            self._ack_sent = self._acknowledged
            yield pb.ManagerMessage(status_ack=pb.StatusAck(sequence=self._ack_sent))
        cluster, node = find_cluster(view), view.get(NODES, self.node_id)
        yield from self._log_settings_messages(cluster)  # first, since new tasks need the default log driver
        if not self._holds_tasks:
            for assignments in self._assignments.take_messages(view, endpoints.revision):
                assignments.feature_level = cluster_level(view)  # COMPAT(0.11.0): workers of 0.9.0 read it
                yield pb.ManagerMessage(assignments=assignments)
            self._wake_if_pending()  # any remaining assignments are built after these have been sent
        yield from self._cluster_messages(cluster, node, managers)
        yield from self._firewall_messages(cluster, node)
        yield from self._key_messages(view, cluster)
        yield from self._security_messages(view, cluster, node)
        if self.wants_endpoints:
            yield from self._endpoint_messages(node, endpoints)
        if self._assignments.stopping:
            busy = tuple(sorted(t for t in self._assignments.stopping if watermark.is_busy(t)))
            state = (watermark.min_revision(endpoints.revision), busy)
            if state != self._drain_sent:
                self._drain_sent = state
                yield pb.ManagerMessage(drain=pb.DrainState(settled=state[0], busy=busy))
        if self._stats_period_s != self._stats_period_sent_s:
            self._stats_period_sent_s = self._stats_period_s
            yield pb.ManagerMessage(stats_period=pb.StatsPeriod(period_s=self._stats_period_s))
        yield from self.take_requests()

    def take_requests(self) -> Iterator[pb.ManagerMessage]:
        """Yield users' requests for logs, DNS lookups and tunnels. They carry none of the managers' state."""
        while self._subscriptions:
            yield pb.ManagerMessage(log_subscription=self._subscriptions.popleft())
        yield from self.log_requests.take_messages()
        while self._unsent_queries:
            if (pending := self._dns_queries.get(self._unsent_queries.popleft())) is not None:
                yield pb.ManagerMessage(name_question=pending[0])
        for tunnel_id in tuple(self._unsent_tunnels):
            yield pb.ManagerMessage(tunnel_request=self._unsent_tunnels.pop(tunnel_id))

    def _endpoint_messages(self, node: Node | None, endpoints: EndpointSet) -> Iterator[pb.ManagerMessage]:
        """Yield changed endpoints.

        A node that has not joined the encrypted mesh gets only the list of its peers. If it had the endpoints, it would
        forward traffic in plaintext.
        """
        if endpoints.has_mesh and (node is None or node.is_off_mesh):
            if (peers := endpoints.peers_only()) is not self._peers_sent:
                self._peers_sent, self._endpoints_sent = peers, 0
                yield pb.ManagerMessage(endpoints=pb.EndpointsBatch(update=peers))
        else:
            self._peers_sent = None
            for update in endpoints.updates_since(self._endpoints_sent):
                self._endpoints_sent = update.revision
                yield pb.ManagerMessage(endpoints=pb.EndpointsBatch(update=update.data))
            if endpoints.has_analysis != self._sampling_sent:
                self._sampling_sent = endpoints.has_analysis
                yield pb.ManagerMessage(version_sampling=pb.VersionSampling(enabled=self._sampling_sent))

    def _cluster_messages(
        self, cluster: Cluster | None, node: Node | None, managers: tuple[str, ...]
    ) -> Iterator[pb.ManagerMessage]:
        """Yield changes to the node's role and to the list of managers."""
        if node is not None and role_and_member_id(node) != self._role_sent:
            self._role_sent = role_and_member_id(node)
            role, member_id = self._role_sent
            update = pb.NodeUpdate(role=cast(types_pb2.NodeRole.ValueType, int(role)), member_id=member_id)
            update.next_member_id = cluster.next_raft_id if cluster else 0
            yield pb.ManagerMessage(node=update)
        if managers != self._managers_sent:
            self._managers_sent = managers
            yield pb.ManagerMessage(managers=pb.ManagerList(managers=managers))

    def _log_settings_messages(self, cluster: Cluster | None) -> Iterator[pb.ManagerMessage]:
        if cluster is not None and cluster.spec.logs != self._log_settings_sent:
            self._log_settings_sent = cluster.spec.logs
            yield pb.ManagerMessage(log_settings=cast(types_pb2.LogSettings, to_proto(cluster.spec.logs)))

    def _firewall_messages(self, cluster: Cluster | None, node: Node | None) -> Iterator[pb.ManagerMessage]:
        """Yield the node's firewall settings if they have changed.

        The manager ports stay open from the moment a node is promoted until it has left the Raft group.
        """
        if cluster is None or node is None or (spec := cluster.spec).firewall is None:
            return
        is_manager = node.spec.role is NodeRole.MANAGER or node.manager is not None
        settings = FirewallSettings(bool(spec.firewall), is_manager, spec.access.port, spec.data_path_port)
        if settings != self._firewall_sent:
            self._firewall_sent = settings
            yield pb.ManagerMessage(firewall=cast(types_pb2.FirewallSettings, to_proto(settings)))

    def _key_messages(self, view: StoreView, cluster: Cluster | None) -> Iterator[pb.ManagerMessage]:
        """Yield changed network encryption keys, if the node is on an encrypted network."""
        ring = cluster.network_keys if cluster else ()
        if ring == self._keys_sent:
            return
        if self._assignments.uses_encrypted_network(view) or has_container_on_encrypted_network(view, self.node_id):
            self._keys_sent = ring
            keys = [cast(types_pb2.NetworkKey, to_proto(key)) for key in ring]
            yield pb.ManagerMessage(network_keys=pb.NetworkKeys(keys=keys))

    def _security_messages(
        self, view: StoreView, cluster: Cluster | None, node: Node | None
    ) -> Iterator[pb.ManagerMessage]:
        """Yield changes to the issuing and trusted root certificates and, for a manager, to the unlock key."""
        if cluster is None or node is None:
            return
        unlock_key = cluster.unlock_key if node.role is NodeRole.MANAGER else ""
        wanted = (issuing_digest(cluster.root_ca), cluster.root_ca.digest, unlock_key)
        if wanted == self._security_sent:
            return
        self._security_sent = wanted
        update = pb.SecurityUpdate(issuer=wanted[0], trusted=wanted[1], unlock_key=unlock_key)
        update.within_s = len(view.all(NODES)) * RENEWAL_INTERVAL_S
        yield pb.ManagerMessage(security=update)

    def forget_stopped(self, task_id: str) -> None:
        """Record that the worker has stopped this task, so that it needs no more drain progress for it."""
        self._assignments.stopping.discard(task_id)

    def invalidate_version(self, version_id: str) -> None:
        """Mark a service version whose credentials changed, so that it is resent with its next task."""
        self._assignments.invalidate_version(version_id)

    def drop_version(self, version_id: str) -> None:
        """Queue the removal of a deleted service version."""
        self._assignments.drop_version(version_id)
        self._wake_if_pending()

    def drop_network(self, network_id: str) -> None:
        """Queue the removal of a deleted network."""
        self._assignments.drop_network(network_id)
        self._wake_if_pending()

    def _wake_if_pending(self) -> None:
        if not self._holds_tasks and self._assignments.is_due:
            self._wake.set()


def cluster_key_fields(cluster: Cluster) -> tuple[object, ...]:
    """Return the fields of the cluster row whose change may need to be sent to nodes."""
    return cluster.network_keys, cluster.root_ca, cluster.unlock_key


def role_and_member_id(node: Node) -> tuple[NodeRole, int]:
    """Return a node's role and its Raft member id (0 if it has none)."""
    return node.role, node.manager.raft_id if node.manager is not None else 0
