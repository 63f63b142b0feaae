"""A manager's two gRPC servers, on its Unix socket and on its network port, with their services and interceptors."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import grpc.aio

from swarmpy.api.v1 import (
    access_pb2_grpc,
    adoptions_pb2_grpc,
    alerts_pb2_grpc,
    attachments_pb2_grpc,
    audit_pb2_grpc,
    backups_pb2_grpc,
    control_pb2_grpc,
    deploys_pb2_grpc,
    dispatcher_pb2_grpc,
    edge_pb2_grpc,
    events_pb2_grpc,
    host_paths_pb2_grpc,
    logs_pb2_grpc,
    membership_pb2_grpc,
    node_pb2,
    node_pb2_grpc,
    operations_pb2_grpc,
    payloads_pb2_grpc,
    ping_pb2_grpc,
    raft_pb2,
    restores_pb2_grpc,
    service_images_pb2_grpc,
    sso_pb2_grpc,
    stats_pb2_grpc,
    swarm_images_pb2_grpc,
    transfers_pb2_grpc,
    tunnels_pb2_grpc,
    upgrades_pb2_grpc,
)
from swarmpy.daemon import access
from swarmpy.daemon.node_file import read_node_file
from swarmpy.errors import Code, SwarmError
from swarmpy.linux import proc
from swarmpy.manager.access.audit.trail import AuditTrail
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.access.interceptor import CallerInterceptor
from swarmpy.manager.alerts.delivery import AlertDelivery, NetworkSender
from swarmpy.manager.alerts.loop import AlertLoop
from swarmpy.manager.analysis.loop import RolloutAnalyzer
from swarmpy.manager.api.adoptions import AdoptionsServicer, survey_through_tunnel
from swarmpy.manager.api.alerts import AlertsServicer
from swarmpy.manager.api.audit import AuditServicer, AuditWriter
from swarmpy.manager.api.authorization import Authorizer, caller_name, caller_node_id, is_relayed, peer_name
from swarmpy.manager.api.backups import BackupsServicer
from swarmpy.manager.api.cluster_reads import RedactionInterceptor
from swarmpy.manager.api.containers import AttachmentsServicer, ContainerAttachments
from swarmpy.manager.api.deploys import DeploysServicer
from swarmpy.manager.api.event_history import EventHistory
from swarmpy.manager.api.forwarding import ForwardingInterceptor, LeaderForwarder, check_storable
from swarmpy.manager.api.host_paths import HostPathsServicer, find_through_tunnel
from swarmpy.manager.api.log_search import LogsServicer
from swarmpy.manager.api.operations import OperationsServicer
from swarmpy.manager.api.payloads import PayloadsServicer, SecretAndConfigDataProvider
from swarmpy.manager.api.ping import PingServicer
from swarmpy.manager.api.raft_status import RaftStatusReporter
from swarmpy.manager.api.relay import NodeRelayInterceptor
from swarmpy.manager.api.restores import RestoresServicer
from swarmpy.manager.api.routes_servicer import RoutesServicer
from swarmpy.manager.api.servicer import ControlServicer, HealthServicer
from swarmpy.manager.api.sso import SsoServicer
from swarmpy.manager.api.sso_logins import SsoLogins
from swarmpy.manager.api.sso_sessions import SessionWriter
from swarmpy.manager.api.swarm_images import SwarmImagesServicer
from swarmpy.manager.api.token_uses import TokenUseRecorder
from swarmpy.manager.api.transfers import TransfersServicer
from swarmpy.manager.api.tunnels.broker import TunnelBroker
from swarmpy.manager.api.tunnels.opener import TunnelOpener
from swarmpy.manager.api.tunnels.proxy import NodeCallProxy
from swarmpy.manager.api.tunnels.registry import TunnelRegistry, TunnelsServicer
from swarmpy.manager.api.upgrades import UpgradesServicer
from swarmpy.manager.api.users import AccessServicer
from swarmpy.manager.autoscaler.loop import Autoscaler
from swarmpy.manager.backups.calls import BackupCalls
from swarmpy.manager.ca.authority import CertificateAuthority
from swarmpy.manager.ca.bootstrap import admit_node
from swarmpy.manager.ca.servicer import CAServicer
from swarmpy.manager.dispatcher.clones import LeaderMachine
from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.manager.dispatcher.dns_relay import DnsQueryRelay
from swarmpy.manager.dispatcher.logs import LogBroker
from swarmpy.manager.dispatcher.service_images import ServiceImagesServicer
from swarmpy.manager.dispatcher.servicer import DispatcherServicer
from swarmpy.manager.images.directory import ImageDirectoryServicer
from swarmpy.manager.leadership.consensus import LeaderTracker
from swarmpy.manager.membership.admission import RaftMembershipApi
from swarmpy.manager.membership.group import demoted_members, removal_blocker
from swarmpy.manager.membership.links import LinkProber
from swarmpy.manager.membership.servicer import MembershipServicer
from swarmpy.manager.node_calls.client import open_node_client
from swarmpy.manager.ping.pinger import NodePinger
from swarmpy.manager.raft.driver import RaftThread
from swarmpy.manager.raft.transport.servicer import RaftServicer
from swarmpy.manager.scheduler.loop import Scheduler
from swarmpy.manager.settings import ManagerSettings
from swarmpy.manager.stats.cluster_stats import ClusterStats
from swarmpy.manager.stats.servicer import StatsServicer
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import MANAGERS, NODES
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.transfers.destinations import Destinations
from swarmpy.model.cluster.node import Node
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.verdict import NodeVerdict
from swarmpy.rpc.dial import SERVER, server_options
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.rpc.tls import live_server_credentials
from swarmpy.security.identity import ReloadingIdentity
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes

STOP_GRACE_S: Final = 1.0


@dataclass(frozen=True, kw_only=True)
class GrpcServers:
    """The gRPC servers that expose a manager's components. `Manager` creates and runs the components.

    Attributes:
        api_store: the store for API handlers, which enforces the calling user's permissions.
        require_scheduler: returns the leader's scheduler, or raises UNAVAILABLE.
        check_raft_peer: raises SwarmError if a manager with this hello may not exchange Raft messages.
    """

    settings: ManagerSettings
    clock: Clock
    random_bytes: RandomBytes
    live_identity: ReloadingIdentity
    raft: RaftThread
    store: Store
    api_store: GuardedStore
    leader_tracker: LeaderTracker
    forwarder: LeaderForwarder
    member_admission: RaftMembershipApi
    link_prober: LinkProber
    status_reporter: RaftStatusReporter
    authority: CertificateAuthority
    audit: AuditTrail
    audit_writer: AuditWriter
    token_uses: TokenUseRecorder
    sso_logins: SsoLogins
    session_writer: SessionWriter
    dispatcher: Dispatcher
    broker: LogBroker
    tunnels: TunnelRegistry
    events: EventHistory
    stats: ClusterStats
    pinger: NodePinger
    alerts: AlertLoop
    alert_delivery: AlertDelivery
    autoscaler: Autoscaler
    analyzer: RolloutAnalyzer
    backup_calls: BackupCalls
    require_scheduler: Callable[[], Scheduler]
    health: Callable[[], node_pb2.HealthResponse]
    check_raft_peer: Callable[[raft_pb2.RaftHello], None]

    @asynccontextmanager
    async def serve_local(self) -> AsyncIterator[None]:
        """Serve the control API on a Unix socket protected by file permissions."""
        path = self.settings.control_socket
        path.unlink(missing_ok=True)
        interceptors = (
            AuthAndErrorInterceptor(),
            self._create_caller_interceptor(self.audit),
            self._create_forwarding_interceptor(),
        )
        server = grpc.aio.server(interceptors=interceptors, options=SERVER)
        self._add_control(server)
        events_pb2_grpc.add_EventHistoryServicer_to_server(self.events, server)
        audit_pb2_grpc.add_AuditServicer_to_server(AuditServicer(self.store, self.clock), server)
        # Managers with expired certificates cannot reach each other, so each renews its own from its local store.
        renewals = CAServicer(self.authority, lambda _: self.settings.identity.name, _no_read_barrier)
        node_pb2_grpc.add_CAServicer_to_server(renewals, server)
        proxy = NodeCallProxy(self.create_tunnel_opener(), self.store, self.leader_tracker.read_barrier, self.audit)
        server.add_generic_rpc_handlers((proxy,))
        server.add_insecure_port(f"unix:{path}")
        async with serving(server, STOP_GRACE_S):
            access.set_socket_group(str(path))
            path.chmod(0o660)
            yield
        path.unlink(missing_ok=True)

    @asynccontextmanager
    async def serve_network(self) -> AsyncIterator[None]:
        """Serve the network port, where nodes authenticate with their certificates."""
        identity = self.settings.identity
        reads = read_node_file(self.settings.state_dir).cluster_reads
        admission = Authorizer(
            self.store, identity.cluster_id, lambda: self.leader_tracker.is_leader, workers_read=reads
        )
        options = server_options(self.settings.open_files)
        interceptors = (
            AuthAndErrorInterceptor(admission.authorize),
            self._create_caller_interceptor(None),
            RedactionInterceptor(),
            NodeRelayInterceptor(self.forwarder, identity.node_id, self._caller),
            self._create_forwarding_interceptor(),
        )
        server = grpc.aio.server(interceptors=interceptors, options=options)
        self._add_control(server)
        dispatcher_pb2_grpc.add_DispatcherServicer_to_server(self._create_dispatcher_servicer(), server)
        images = ServiceImagesServicer(self.store, self.dispatcher.connected_nodes, caller_name)
        service_images_pb2_grpc.add_ServiceImagesServicer_to_server(images, server)
        directory = ImageDirectoryServicer(self.store, self._caller, self.raft.read_barrier)
        swarm_images_pb2_grpc.add_ImageDirectoryServicer_to_server(directory, server)
        renewals = CAServicer(self.authority, peer_name, self.raft.read_barrier)
        node_pb2_grpc.add_CAServicer_to_server(renewals, server)
        membership = MembershipServicer(self.member_admission, self._caller, lambda r: admit_node(self.authority, r))
        membership_pb2_grpc.add_MembershipServicer_to_server(membership, server)
        membership_pb2_grpc.add_ManagerLinksServicer_to_server(self.link_prober, server)
        attachments = AttachmentsServicer(ContainerAttachments(self.store, self.clock), self._caller)
        attachments_pb2_grpc.add_AttachmentsServicer_to_server(attachments, server)
        payloads = PayloadsServicer(SecretAndConfigDataProvider(self.store), self._caller)
        payloads_pb2_grpc.add_PayloadsServicer_to_server(payloads, server)
        audit_pb2_grpc.add_AuditWriterServicer_to_server(self.audit_writer, server)
        access_pb2_grpc.add_TokenUseWriterServicer_to_server(self.token_uses, server)
        sso_pb2_grpc.add_SessionWriterServicer_to_server(self.session_writer, server)
        tunnels_pb2_grpc.add_TunnelBrokerServicer_to_server(self._create_tunnel_broker(), server)
        tunnels_pb2_grpc.add_TunnelsServicer_to_server(TunnelsServicer(self.tunnels, caller_name), server)
        level, check = self.settings.feature_level, self.check_raft_peer
        raft = RaftServicer(self.raft.inbound, peer_name, feature_level=level, addr=self._address, check_peer=check)
        raft.add_to(server)
        listen = self.settings.listen
        try:
            server.add_secure_port(str(listen), live_server_credentials(self.live_identity.current))
        except RuntimeError as error:
            raise SwarmError(
                Code.FAILED_PRECONDITION,
                f"cannot listen on {listen} for nodes: is another program (or another manager) using the port?",
            ) from error
        async with serving(server, STOP_GRACE_S):
            yield

    def _add_control(self, server: grpc.aio.Server) -> None:
        find_paths = partial(find_through_tunnel, self.settings.state_dir)
        control = ControlServicer(
            self.api_store,
            self.clock,
            self.random_bytes,
            self._address,
            self.status_reporter,
            self._demotion_blocker,
            self.require_scheduler,
            DnsQueryRelay(self.dispatcher, self.store, self.random_bytes).query,
            self.alerts.list_issues,
            self.stats.reports,
            find_paths,
        )
        control_pb2_grpc.add_ControlServicer_to_server(control, server)
        logs = LogsServicer(self.api_store, self.broker, self.broker.requests, self.clock, self.random_bytes)
        logs_pb2_grpc.add_LogsServicer_to_server(logs, server)
        stats_pb2_grpc.add_StatsServicer_to_server(StatsServicer(self.stats, self.api_store), server)
        ping_pb2_grpc.add_PingServicer_to_server(PingServicer(self.pinger, self.api_store), server)
        host_paths = HostPathsServicer(find_paths, self.api_store)
        host_paths_pb2_grpc.add_HostPathsServicer_to_server(host_paths, server)
        sender, last_outcome = NetworkSender(os.environ), self.alert_delivery.last_outcome
        alerts = AlertsServicer(self.api_store, self.clock, self.random_bytes, sender, last_outcome)
        alerts_pb2_grpc.add_AlertsServicer_to_server(alerts, server)
        users = AccessServicer(self.api_store, self.clock, self.random_bytes)
        access_pb2_grpc.add_AccessServicer_to_server(users, server)
        sso_pb2_grpc.add_SsoServicer_to_server(SsoServicer(self.api_store, self.random_bytes, self.sso_logins), server)
        routes = RoutesServicer(self.api_store, self.clock, self.dispatcher)
        edge_pb2_grpc.add_RoutesServicer_to_server(routes, server)
        upgrades_pb2_grpc.add_UpgradesServicer_to_server(UpgradesServicer(self.api_store, self.clock), server)
        operations_pb2_grpc.add_OperationsServicer_to_server(OperationsServicer(self.api_store, self.clock), server)
        common, destinations = (self.api_store, self.clock, self.random_bytes), Destinations(self._explain)
        deploys_pb2_grpc.add_DeploysServicer_to_server(DeploysServicer(*common, self.stats.reports), server)
        transfers = TransfersServicer(*common, destinations, self.dispatcher.claims.reported_copy)
        transfers_pb2_grpc.add_TransfersServicer_to_server(transfers, server)
        survey = partial(survey_through_tunnel, self.settings.state_dir)
        adoptions = AdoptionsServicer(self.api_store, self.store.view, survey, self.dispatcher.claims.reported_copy)
        adoptions_pb2_grpc.add_AdoptionsServicer_to_server(adoptions, server)
        backups_pb2_grpc.add_BackupsServicer_to_server(BackupsServicer(*common, self.backup_calls), server)
        restores = RestoresServicer(*common, self.backup_calls, destinations)
        restores_pb2_grpc.add_RestoresServicer_to_server(restores, server)
        images = SwarmImagesServicer(self.api_store, self.clock, partial(open_node_client, self.settings.state_dir))
        swarm_images_pb2_grpc.add_SwarmImagesServicer_to_server(images, server)
        node_pb2_grpc.add_HealthServicer_to_server(HealthServicer(self.health), server)

    def _explain(self, version: ServiceVersion) -> tuple[NodeVerdict, ...]:
        return self.require_scheduler().explain(version, on_each_node=True)

    @property
    def _address(self) -> str:
        return str(self.settings.advertise)

    def create_tunnel_opener(self) -> TunnelOpener:
        request, read_barrier = self._create_tunnel_broker().request, self.leader_tracker.read_barrier
        return TunnelOpener(self.tunnels, request, self.store, read_barrier, self._address, self.clock)

    def _create_dispatcher_servicer(self) -> DispatcherServicer:
        return DispatcherServicer(
            self.dispatcher,
            self.broker,
            self.store,
            self.clock,
            random_bytes=self.random_bytes,
            peer=caller_name,
            is_relayed=is_relayed,
            leader=LeaderMachine(self.settings.identity.node_id, proc.boot_id()),
            stats=self.stats,
            wake=self.autoscaler.wake,
            on_version_sample=self.analyzer.receive,
        )

    def _create_tunnel_broker(self) -> TunnelBroker:
        return TunnelBroker(self.store, self.dispatcher.get_session, self.forwarder)

    def _create_caller_interceptor(self, audit: AuditTrail | None) -> CallerInterceptor:
        return CallerInterceptor(self.store, self.clock, self.leader_tracker.read_barrier, audit, self.token_uses.note)

    def _create_forwarding_interceptor(self) -> ForwardingInterceptor:
        node_id = self.settings.identity.node_id
        return ForwardingInterceptor(
            self.forwarder, node_id, self._caller, lambda request: check_storable(self.store.view(), request)
        )

    def _caller(self, context: Any) -> str:
        return caller_node_id(context, self.settings.identity.node_id)

    def _demotion_blocker(self, node: Node, view: StoreView) -> SwarmError | None:
        if node.manager is None:
            return None
        demoted = demoted_members(view.find(NODES, "group", MANAGERS))
        return removal_blocker(self.raft.status(), node.manager.raft_id, node.name, demoted)


async def _no_read_barrier() -> None:
    """No-op read barrier: treats the local store as up to date."""
