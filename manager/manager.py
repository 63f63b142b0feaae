"""Composition root of the manager: the Raft log, the store, the API's parts and the leader's control loops."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final

import grpc.aio
import structlog

from swarmpy.api.v1 import (
    membership_pb2_grpc,
    node_pb2,
)
from swarmpy.errors import Code, SwarmError
from swarmpy.manager import gc_tuning
from swarmpy.manager.access.admission import check_changes
from swarmpy.manager.access.audit.trail import AuditTrail
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.access.port_monitor import UserPortMonitor
from swarmpy.manager.access.quotas import check_quotas
from swarmpy.manager.access.roles import check_roles
from swarmpy.manager.access.sso.http import send_request
from swarmpy.manager.access.token_reaper import TokenReaper
from swarmpy.manager.alerts.delivery import AlertDelivery, NetworkSender
from swarmpy.manager.alerts.failed_loops import RUN_WHILE_HALTED, AuxiliaryLoop, EssentialLoop, Loop, LoopFailure
from swarmpy.manager.alerts.loop import AlertLoop
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.registry_logins import RegistryLoginMonitor, find_denied_images, has_vanished
from swarmpy.manager.allocator.allocator import Allocator
from swarmpy.manager.allocator.keys import NetworkKeyRotator
from swarmpy.manager.analysis.loop import RolloutAnalyzer
from swarmpy.manager.api.audit import AuditWriter
from swarmpy.manager.api.deploy_writes import DeployWriter
from swarmpy.manager.api.event_history import EventHistory
from swarmpy.manager.api.forwarding import FORWARDED_KEY, LeaderForwarder
from swarmpy.manager.api.logs import read_last_lines
from swarmpy.manager.api.raft_status import RaftStatusReporter
from swarmpy.manager.api.snapshots import save_snapshot
from swarmpy.manager.api.sso_logins import SsoLogins
from swarmpy.manager.api.sso_sessions import SessionWriter
from swarmpy.manager.api.token_uses import TokenUseRecorder
from swarmpy.manager.api.tunnels.registry import TunnelRegistry
from swarmpy.manager.autolock import AutolockKeyEncryptor
from swarmpy.manager.autoscaler.loop import Autoscaler
from swarmpy.manager.backups.calls import ResticCalls
from swarmpy.manager.backups.guard import track_backup_changes
from swarmpy.manager.backups.histories import Boot
from swarmpy.manager.backups.image_source import ImageSource
from swarmpy.manager.backups.loop import BackupRunner
from swarmpy.manager.backups.restore_source import BackupSource
from swarmpy.manager.backups.restore_test_source import RestoreTestSource
from swarmpy.manager.backups.restore_test_starter import RestoreTestStarter
from swarmpy.manager.ca.authority import CertificateAuthority
from swarmpy.manager.ca.bootstrap import BootstrapServer, admit_node
from swarmpy.manager.ca.rotations import KeyRotationReconciler
from swarmpy.manager.certificates.loop import CertificateLoop
from swarmpy.manager.certificates.orders import AcmeOrders
from swarmpy.manager.channels import ChannelCache
from swarmpy.manager.compaction import LogCompactor
from swarmpy.manager.deploys.adoption_loop import AdoptionMonitor
from swarmpy.manager.deploys.loop import DeployController
from swarmpy.manager.deploys.ordering import track_deploys
from swarmpy.manager.deploys.probes import send_to_task
from swarmpy.manager.dispatcher.dispatcher import Dispatcher
from swarmpy.manager.dispatcher.logs import LogBroker
from swarmpy.manager.dispatcher.move_notices import MoveAnnouncer
from swarmpy.manager.hooks.loop import HookRunner
from swarmpy.manager.images.loop import ImageReplicator
from swarmpy.manager.leadership.consensus import LeaderTracker
from swarmpy.manager.leadership.control_loops import AuxiliaryLoops, ControlLoop, ControlLoopSupervisor, ReportedLoop
from swarmpy.manager.leadership.full_log import FullLogMonitor
from swarmpy.manager.leadership.initial_state import ClusterInitializer
from swarmpy.manager.leadership.loop_failure import LoopFailureHandler
from swarmpy.manager.leadership.stall_detector import RaftStallDetector
from swarmpy.manager.membership.admission import RaftMembershipApi
from swarmpy.manager.membership.directory import RaftPeerAddressSync
from swarmpy.manager.membership.level_guard import FeatureLevelGuard
from swarmpy.manager.membership.links import LinkMonitor, LinkProber
from swarmpy.manager.membership.loop import MembershipReconciler
from swarmpy.manager.membership.member_record import LOG_DIRECTORY, RaftMemberRecord, load_or_join
from swarmpy.manager.mesh.admission_loop import MeshAdmitter
from swarmpy.manager.mesh.conversion_loop import MeshConverter
from swarmpy.manager.node_calls.client import open_node_client
from swarmpy.manager.orchestrator.enforcer import ConstraintEnforcer
from swarmpy.manager.orchestrator.loop import Orchestrator
from swarmpy.manager.orchestrator.payloads import SecretAndConfigDataReaper
from swarmpy.manager.orchestrator.reaper import TaskReaper
from swarmpy.manager.orchestrator.schedules import CronScheduler
from swarmpy.manager.ping.pinger import NodePinger, measure_through_tunnel
from swarmpy.manager.policy.halt import check_not_halted
from swarmpy.manager.policy.log_reserve import may_free_space
from swarmpy.manager.raft.api import StateMachine
from swarmpy.manager.raft.driver import RaftThread, RaftThreadConfig
from swarmpy.manager.raft.log.crypt import StorageCipher
from swarmpy.manager.raft.log.key_file import key_file_path
from swarmpy.manager.raft.transport.outbound import TransportConfig
from swarmpy.manager.raft.types import NO_MEMBER, Entry, EntryKind, LeadershipStatus, LogMetadata, SnapshotMark
from swarmpy.manager.reboots.loop import RebootRunner
from swarmpy.manager.recovery.history import HistoryMonitor
from swarmpy.manager.recovery.recover import recover
from swarmpy.manager.release_check import OldPeerGuard, refuse_old_swarm
from swarmpy.manager.scheduler.loop import Scheduler
from swarmpy.manager.scheduler.rebalancer import Rebalancer
from swarmpy.manager.servers import GrpcServers
from swarmpy.manager.settings import ManagerSettings
from swarmpy.manager.stats.cluster_stats import ClusterStats
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.upgrades.loop import UpgradeRunner
from swarmpy.manager.user_port import GatewaySupervisor
from swarmpy.manager.volumes.transfers.loop import TransferRunner
from swarmpy.manager.volumes.transfers.node_calls import TunneledNodeCalls
from swarmpy.manager.volumes.transfers.sources import MoveSource, Source, UploadedSource
from swarmpy.model.cluster.seed import SEED_FILE
from swarmpy.model.storage.volume_transfer import TransferKind
from swarmpy.security.identity import ReloadingIdentity
from swarmpy.util.addresses import bootstrap_address
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes
from swarmpy.util.metrics import EventLoopLagMonitor, serve_metrics

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry

    from swarmpy.client.upgrades import NodeReleases

log = structlog.get_logger()

ADMIT_TIMEOUT_S: Final = 12.0


async def serve(settings: ManagerSettings, clock: Clock, random_bytes: RandomBytes = os.urandom) -> None:
    """Join or rejoin the Raft group, then run the manager until cancelled.

    Raises:
        SwarmError: as `recover`, `refuse_old_swarm`, `load_or_join` and `Manager.run`.
    """
    member_args = (settings.directory, settings.identity, str(settings.advertise))
    level, key = settings.feature_level, settings.node_key
    recover(*member_args, clock, random_bytes, feature_level=level, node_key=key)
    await refuse_old_swarm(settings)
    record, sealer = await load_or_join(*member_args, clock, random_bytes, feature_level=level, node_key=key)
    await Manager(settings, record, sealer, clock, random_bytes).run()


class Manager:
    """A manager that is a member of the Raft group.

    `run` serves until cancelled or until an essential component fails.
    """

    def __init__(
        self,
        settings: ManagerSettings,
        record: RaftMemberRecord,
        sealer: StorageCipher,
        clock: Clock,
        random_bytes: RandomBytes = os.urandom,
    ) -> None:
        self._settings = settings
        self._member_record = record
        self._clock = clock
        self._random_bytes = random_bytes
        identity = settings.identity
        self._live_identity = ReloadingIdentity(settings.state_dir, identity, lambda: self._lock.node_key)
        config = RaftThreadConfig(nodes=lambda: len(self._store.view().all(NODES)))
        self._stall_detector = RaftStallDetector(self._set_leadership, clock, config.slowdown)
        self._raft: RaftThread = self._create_raft(config, sealer)
        self._store = Store(self._raft)
        log_key = key_file_path(settings.directory / LOG_DIRECTORY)
        self._lock = AutolockKeyEncryptor(
            self._store, settings.state_dir, identity.node_id, log_key, settings.node_key, clock, random_bytes
        )
        self._applied_bytes, self._boot = 0, Boot()
        self._loop_failures: dict[Loop, LoopFailure | None] = {}
        self._lag = EventLoopLagMonitor()
        self._channels = ChannelCache(self._live_identity.current)
        self._leader_tracker = LeaderTracker(self._store, self._raft.read_barrier, self._raft.status, self._address)
        self._events = EventHistory(self._store, clock, self._leader_tracker.read_barrier)
        self._stats = ClusterStats(self._store, clock)
        self._autoscaler = Autoscaler(self._store, clock, self._stats)
        self._analyzer = RolloutAnalyzer(self._store, clock, self._stats.history, self._stats.silent_nodes)
        self._forwarder = LeaderForwarder(self._leader_tracker, self._channels.get, clock)
        self._audit_writer = AuditWriter(self._store, self._forwarder, random_bytes)
        self._audit = AuditTrail(self._store, clock, self._audit_writer.append)
        self._api_store = self._create_api_store()
        tracker = self._leader_tracker
        self._dispatcher = Dispatcher(
            self._store, clock, lambda: tracker.leader_addr, lambda: tracker.addresses, tracker.read_barrier
        )
        self._alerts, self._alert_delivery = self._create_alert_loops()
        self._broker = LogBroker(self._dispatcher, random_bytes)
        self._tunnels = TunnelRegistry(random_bytes)
        self._authority = CertificateAuthority(self._store, clock, random_bytes)
        self._compaction = LogCompactor(self._store, self._raft, clock, lambda: self._applied_bytes)
        self._status_reporter = RaftStatusReporter(
            self._store,
            identity.node_id,
            self._raft.status,
            self._loop_failures,
            self._channels.get_raft_status,
            lambda: self._compaction.problem,
            lambda: self._leader_tracker.unreachable_reason,
        )
        self._members_lock = asyncio.Lock()  # Raft allows one membership change at a time
        self._member_admission = RaftMembershipApi(self._store, self._raft, clock, self._members_lock)
        self._scheduler: Scheduler | None = None  # of the current term, or the last one that this manager led
        self._supervisor = self._create_supervisor()
        self._gateway = self._create_gateway_supervisor()
        self._servers = self._create_servers()

    @cached_property
    def _old_peers(self) -> OldPeerGuard:
        return OldPeerGuard(self._clock)

    @cached_property
    def _pinger(self) -> NodePinger:
        return NodePinger(partial(measure_through_tunnel, self._settings.state_dir))

    @cached_property
    def _link_prober(self) -> LinkProber:
        return LinkProber(self._store, self._address, self._channels.get)

    @cached_property
    def _link_monitor(self) -> LinkMonitor:
        return LinkMonitor(
            self._store, self._raft, self._clock, self._link_prober.reached_from, self._dispatcher.is_cut_off
        )

    @cached_property
    def _full_log_monitor(self) -> FullLogMonitor:
        return FullLogMonitor(self._store, self._raft, self._clock, self._stats.reports)

    def _create_api_store(self) -> GuardedStore:
        trackers = (partial(track_deploys, self._clock), partial(track_backup_changes, self._clock))
        recorders = (*trackers, self._audit.record_changes, self._release_log_reserve)
        return GuardedStore(self._store, (check_roles, check_changes, check_quotas), (check_not_halted, *recorders))

    def _release_log_reserve(self, _tx: Transaction, _caller: Principal, changes: Sequence[RowChange[Any]]) -> None:
        if may_free_space(changes):
            self._raft.release_reserve()

    def _create_supervisor(self) -> ControlLoopSupervisor:
        failure_handler = LoopFailureHandler(self._raft, self._clock)
        return ControlLoopSupervisor(
            self._create_initial_state,
            self._create_loops,
            failure_handler.transfer_leadership,
            failure_handler.wait_for_disk_space,
        )

    @cached_property
    def _logins(self) -> RegistryLoginMonitor:
        state_dir = self._settings.state_dir
        checks = (partial(find_denied_images, state_dir), partial(has_vanished, state_dir))
        return RegistryLoginMonitor(self._store, self._clock, *checks)

    def _create_alert_loops(self) -> tuple[AlertLoop, AlertDelivery]:
        store, clock, failures = self._store, self._clock, self._loop_failures
        delivery = AlertDelivery(store, clock, NetworkSender(os.environ), self._raft.read_barrier, failures)

        def observe() -> Observations:
            return Observations(
                store.view(),
                clock.now(),
                reports=self._stats.reports(),
                route_problems=self._dispatcher.route_problems(),
                peer_faults=self._stats.peer_faults(),
                silent_nodes={**self._autoscaler.silent_nodes(), **self._stats.unreported_nodes()},
                clock_offsets=self._stats.clock_offsets(),
                loop_failures=failures,
                denied_pulls=self._logins.denied_pulls(),
                vanished_images=self._logins.vanished_images(),
                delivery_errors=delivery.errors(),
                server_errors=self._stats.server_errors(),
            )

        return AlertLoop(store, clock, self._random_bytes, observe, failures), delivery

    @cached_property
    def _backup_calls(self) -> ResticCalls:
        def node_name() -> str:
            node = self._store.view().get(NODES, self._settings.identity.node_id)
            return self._settings.identity.node_id if node is None else node.name

        def snapshot() -> AsyncGenerator[bytes, None]:
            return save_snapshot(self._store, self._raft.status().term, self._clock.now())

        state_dir = self._settings.state_dir
        return ResticCalls(state_dir, node_name, snapshot, partial(open_node_client, state_dir))

    def _create_raft(self, config: RaftThreadConfig, sealer: StorageCipher) -> RaftThread:
        settings = self._settings
        return RaftThread(
            settings.directory / LOG_DIRECTORY,
            LogMetadata(settings.identity.cluster_id, self._member_record.member_id),
            StateMachine(apply=self._apply, restore=self._restore, leadership=self._stall_detector.set_leadership),
            config=config,
            clock=self._clock,
            network=TransportConfig(
                self._live_identity.current,
                feature_level=settings.feature_level,
                addr=self._address,
                contact_addr=settings.identity.contact_addr,
                check_peer=self._old_peers.check,
            ),
            rng=random.Random(self._random_bytes(8)),
            sealer=sealer,
        )

    async def run(self) -> None:
        """Serve until cancelled.

        Raises:
            SwarmError: the log cannot be opened, a port cannot be bound, or the log failed.
        """
        await self._raft.start()
        gc_tuning.freeze_objects()  # the restored rows are long-lived
        try:
            async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
                await stack.enter_async_context(self._channels.closing())
                group.create_task(self._store.run())
                group.create_task(self._supervisor.run())
                group.create_task(self._stall_detector.watch(self._raft))
                group.create_task(self._raise_on_raft_failure())
                members = RaftPeerAddressSync(
                    self._store, self._member_record.member_id, self._member_record.peers, self._raft.set_peers
                )
                group.create_task(members.run())
                group.create_task(self._lock.run())
                group.create_task(FeatureLevelGuard(self._store, self._settings.feature_level).run())
                group.create_task(self._old_peers.run(self._store))
                group.create_task(self._compaction.run())
                group.create_task(self._supervise({AuxiliaryLoop.EVENT_HISTORY: lambda: self._events}).run())
                group.create_task(self._supervise({AuxiliaryLoop.TOKEN_USES: lambda: self._servers.token_uses}).run())
                group.create_task(
                    gc_tuning.scale_gc_threshold(lambda: len(self._dispatcher.connected_nodes()), self._clock)
                )
                bootstrap_server = BootstrapServer(self._authority.root, self._admit, self._clock)
                join_address = bootstrap_address(self._settings.listen)
                await stack.enter_async_context(bootstrap_server.serve(self._live_identity.current, join_address))
                # Open the network port after the bootstrap port. Once other managers can reach this manager, it may
                # become a voter, so a failure to bind the bootstrap port must come before that.
                await stack.enter_async_context(self._servers.serve_network())
                group.create_task(self._lag.measure())
                metrics = serve_metrics(self._metrics_registry, self._settings.metrics, extra=self._cluster_metrics)
                await stack.enter_async_context(metrics)
                # Open the local socket last. Its health checks report the manager as serving, so all ports must be
                # bound by now.
                await stack.enter_async_context(self._servers.serve_local())
                group.create_task(self._gateway.run())
                log.info("manager_serving", address=self._address, cluster=self._settings.identity.cluster_id)
                await asyncio.get_running_loop().create_future()
        finally:
            await self._raft.stop()

    def _metrics_registry(self) -> CollectorRegistry:
        from swarmpy.manager import metrics

        return metrics.create_registry(self._store, self._raft.status, self._lag)

    async def _cluster_metrics(self) -> bytes:
        from swarmpy.manager.stats.metrics import render_cluster_metrics

        return await render_cluster_metrics(self._stats, self._forwarder)

    @property
    def _address(self) -> str:
        return str(self._settings.advertise)

    def _apply(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.kind is EntryKind.NORMAL:
                self._store.apply(entry.index, entry.data)
                self._applied_bytes += len(entry.data)

    async def _restore(self, mark: SnapshotMark, chunks: AsyncIterator[bytes]) -> None:
        await self._store.restore(chunks)

    def _set_leadership(self, leadership: LeadershipStatus) -> None:
        self._leader_tracker.set_leadership(leadership)
        self._supervisor.set_leadership(leadership)
        if leadership.is_leader or leadership.leader_id == NO_MEMBER:
            # Make new worker sessions wait until there is a leader. If this manager is the leader, they wait until its
            # dispatcher is running.
            self._dispatcher.election.start()
        else:
            self._dispatcher.election.end()
            self._boot.is_pending = False

    async def _admit(self, request: node_pb2.IssueCertificateRequest) -> node_pb2.IssueCertificateResponse:
        """Admit a node that contacted this manager's bootstrap port, forwarding the request to the leader if needed."""

        async def call_leader(channel: grpc.aio.Channel, remaining_s: float) -> node_pb2.IssueCertificateResponse:
            stub = membership_pb2_grpc.MembershipStub(channel)
            metadata = ((FORWARDED_KEY, self._settings.identity.node_id),)
            response: node_pb2.IssueCertificateResponse = await stub.AdmitNode(
                request, timeout=remaining_s, metadata=metadata
            )
            return response

        return await self._forwarder.call(
            lambda: admit_node(self._authority, request), call_leader, limit_s=ADMIT_TIMEOUT_S
        )

    async def _raise_on_raft_failure(self) -> None:
        raise await self._raft.failed()

    def _create_initial_state(self) -> ControlLoop:
        return ClusterInitializer(self._store, self._settings.directory / SEED_FILE, self._settings.node_key)

    def _require_scheduler(self) -> Scheduler:
        if self._scheduler is None or not self._supervisor.is_leader:
            raise SwarmError(Code.UNAVAILABLE, "this manager has just gained or lost leadership: try again")
        return self._scheduler

    def _create_loops(self) -> Mapping[str, ControlLoop]:
        """Return the essential loops of a term. A failure of any of them transfers leadership."""
        store, clock, throttle = self._store, self._clock, self._dispatcher.reconnects.throttle
        self._scheduler = Scheduler(store, clock, throttle, self._dispatcher.claims.nodes_with)
        history = HistoryMonitor(store, clock, self._random_bytes, self._supervisor.restart_loops)
        auxiliary = self._auxiliary_loops(self._scheduler)
        members = MembershipReconciler(store, self._raft, clock, self._members_lock)
        loops: dict[str, ControlLoop] = {"history": history}
        loops |= self._report_hangs({EssentialLoop.DISPATCHER: self._dispatcher, EssentialLoop.MEMBERS: members})
        if history.is_halted:
            return loops | {"auxiliary": self._supervise({loop: auxiliary[loop] for loop in RUN_WHILE_HALTED})}
        scheduling: dict[EssentialLoop, ControlLoop] = {
            EssentialLoop.ALLOCATOR: Allocator(store, clock),
            EssentialLoop.SCHEDULER: self._scheduler,
            EssentialLoop.ORCHESTRATOR: Orchestrator(
                store,
                clock=clock,
                random_bytes=self._random_bytes,
                throttle=throttle,
                is_silent=self._dispatcher.is_silent,
                is_failing_requests=self._stats.is_failing_requests,
                unsaved_files=self._stats.unsaved_files,
            ),
        }
        return loops | self._report_hangs(scheduling) | {"auxiliary": self._supervise(auxiliary)}

    def _auxiliary_loops(self, scheduler: Scheduler) -> Mapping[AuxiliaryLoop, Callable[[], ControlLoop]]:
        store, clock, random_bytes, dispatcher = self._store, self._clock, self._random_bytes, self._dispatcher
        identity, last_lines = self._settings.identity, partial(read_last_lines, store, self._broker)
        return {
            AuxiliaryLoop.NETWORK_KEYS: lambda: NetworkKeyRotator(store, clock, random_bytes),
            AuxiliaryLoop.REBALANCER: lambda: Rebalancer(store, clock, scheduler.plan_moves),
            AuxiliaryLoop.SCHEDULES: lambda: CronScheduler(store, clock),
            AuxiliaryLoop.HOOKS: lambda: HookRunner(store, clock, random_bytes, last_lines),
            AuxiliaryLoop.DEPLOYS: lambda: DeployController(
                store, clock, DeployWriter(self._api_store, clock, random_bytes), send_to_task
            ),
            AuxiliaryLoop.ADOPTIONS: lambda: AdoptionMonitor(
                store, clock, partial(open_node_client, self._settings.state_dir), dispatcher.claims.reported_copy
            ),
            AuxiliaryLoop.ENFORCER: lambda: ConstraintEnforcer(store, dispatcher.reconnects.throttle),
            AuxiliaryLoop.REAPER: lambda: TaskReaper(store),
            AuxiliaryLoop.PAYLOAD_REAPER: lambda: SecretAndConfigDataReaper(store, clock),
            AuxiliaryLoop.TOKEN_REAPER: lambda: TokenReaper(store, clock),
            AuxiliaryLoop.USER_PORT: lambda: UserPortMonitor(store, clock, self._channels.get_health),
            AuxiliaryLoop.ROTATIONS: lambda: KeyRotationReconciler(store, clock, random_bytes),
            AuxiliaryLoop.CERTIFICATES: lambda: CertificateLoop(
                store, clock, random_bytes, AcmeOrders(store, clock, random_bytes, dispatcher)
            ),
            AuxiliaryLoop.UPGRADES: lambda: UpgradeRunner(
                store, self._raft, clock, self._settings.state_dir, self._connect_to_releases
            ),
            AuxiliaryLoop.REBOOTS: lambda: RebootRunner(store, self._raft, clock, self._order_reboot),
            AuxiliaryLoop.MANAGER_LINKS: lambda: self._link_monitor,
            AuxiliaryLoop.FULL_LOG: lambda: self._full_log_monitor,
            AuxiliaryLoop.MESH: lambda: MeshAdmitter(store),
            AuxiliaryLoop.MESH_CONVERSION: lambda: MeshConverter(
                store, self._raft, clock, partial(self._pinger.find_failures, on_mesh=True)
            ),
            AuxiliaryLoop.MOVE_NOTICES: lambda: MoveAnnouncer(store, clock, identity, dispatcher.connected_nodes),
            AuxiliaryLoop.BACKUPS: lambda: BackupRunner(
                store,
                clock,
                self._backup_calls,
                RestoreTestStarter(store, clock, self._random_bytes, self._stats),
                dispatcher.is_silent,
                self._boot,
            ),
            AuxiliaryLoop.SWARM_IMAGES: self._create_image_replicator,
            AuxiliaryLoop.TRANSFERS: self._create_transfer_runner,
            # The gRPC servers keep references to the following loops, so every term reuses the same objects. Each
            # loop resets its state when it stops.
            AuxiliaryLoop.REGISTRY_LOGINS: lambda: self._logins,
            AuxiliaryLoop.STATS: lambda: self._stats,
            AuxiliaryLoop.AUTOSCALER: lambda: self._autoscaler,
            AuxiliaryLoop.RELEASE_ANALYSIS: lambda: self._analyzer,
            AuxiliaryLoop.ALERTS: lambda: self._alerts,
            AuxiliaryLoop.ALERT_DELIVERY: lambda: self._alert_delivery,
        }

    def _create_transfer_runner(self) -> TransferRunner:
        nodes = TunneledNodeCalls(self._settings.state_dir, self._servers.create_tunnel_opener().open)
        sources: dict[TransferKind, Source] = {
            TransferKind.MOVE: MoveSource(nodes, self._clock),
            TransferKind.IMPORT: UploadedSource(),
            TransferKind.RESTORE: BackupSource(self._store, self._clock, self._random_bytes, self._backup_calls),
            TransferKind.TEST: RestoreTestSource(self._store, self._clock, self._random_bytes, self._backup_calls),
        }
        return TransferRunner(self._store, self._clock, nodes, sources, self._dispatcher.claims.reported_copy)

    @asynccontextmanager
    async def _connect_to_releases(self, node_id: str) -> AsyncIterator[NodeReleases]:
        async with open_node_client(self._settings.state_dir, node_id) as node:
            yield node.releases

    async def _order_reboot(self, node_id: str, boot_id: str) -> str:
        async with open_node_client(self._settings.state_dir, node_id) as node:
            return await node.order_reboot(boot_id)

    def _create_image_replicator(self) -> ImageReplicator:
        connect = partial(open_node_client, self._settings.state_dir)
        source = ImageSource(self._store, self._clock, self._backup_calls.open, connect)
        return ImageReplicator(self._store, self._clock, source.copy_to)

    def _supervise(self, loops: Mapping[AuxiliaryLoop, Callable[[], ControlLoop]]) -> AuxiliaryLoops:
        return AuxiliaryLoops(
            loops, self._loop_failures, self._settings.identity.node_id, self._clock, self._store.write_position
        )

    def _report_hangs(self, loops: Mapping[EssentialLoop, ControlLoop]) -> dict[str, ControlLoop]:
        shared = (self._loop_failures, self._settings.identity.node_id, self._clock, self._store.write_position)
        return {name.label: ReportedLoop(name, loop, *shared) for name, loop in loops.items()}

    def _create_servers(self) -> GrpcServers:
        http, sessions = partial(send_request, os.environ), SessionWriter(self._store, self._audit, self._forwarder)
        return GrpcServers(
            settings=self._settings,
            clock=self._clock,
            random_bytes=self._random_bytes,
            live_identity=self._live_identity,
            raft=self._raft,
            store=self._store,
            api_store=self._api_store,
            leader_tracker=self._leader_tracker,
            forwarder=self._forwarder,
            member_admission=self._member_admission,
            link_prober=self._link_prober,
            status_reporter=self._status_reporter,
            authority=self._authority,
            audit=self._audit,
            audit_writer=self._audit_writer,
            token_uses=TokenUseRecorder(self._store, self._clock, self._forwarder),
            sso_logins=SsoLogins(self._store, self._clock, self._random_bytes, self._audit, http, sessions),
            session_writer=sessions,
            dispatcher=self._dispatcher,
            broker=self._broker,
            tunnels=self._tunnels,
            events=self._events,
            stats=self._stats,
            pinger=self._pinger,
            alerts=self._alerts,
            alert_delivery=self._alert_delivery,
            autoscaler=self._autoscaler,
            analyzer=self._analyzer,
            backup_calls=self._backup_calls,
            require_scheduler=self._require_scheduler,
            health=self._health,
            check_raft_peer=self._old_peers.check,
        )

    def _create_gateway_supervisor(self) -> GatewaySupervisor:
        return GatewaySupervisor(
            self._store,
            self._clock,
            state_dir=self._settings.state_dir,
            node_id=self._settings.identity.node_id,
            listen_host=self._settings.listen.host,
            advertise_host=self._settings.advertise.host,
            has_quorum=lambda: self._health().serving,
        )

    def _health(self) -> node_pb2.HealthResponse:
        # A manager is serving once it knows the leader, the cluster has been created (the store's revision is above 0),
        # and the manager has finished joining (it is a Raft voter).
        status, addr = self._raft.status(), self._leader_tracker.leader_addr
        return node_pb2.HealthResponse(
            serving=bool(addr) and self._store.revision > 0 and status.member_id in status.conf.voters,
            leader=self._leader_tracker.is_leader,
            term=status.term,
            revision=self._store.revision,
            leader_addr=addr,
            user_port_problem=self._gateway.problem,
            feature_level=self._settings.feature_level,
        )
