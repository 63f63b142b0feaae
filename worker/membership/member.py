"""The worker components that run while the node is in a cluster: session, data plane link and certificate renewal."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
from collections.abc import Awaitable, Callable
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from swarmpy.api.v1.dispatcher_pb2 import TunnelResult
from swarmpy.api.v1.edge_pb2 import EdgeStatus, EdgeUpdate
from swarmpy.daemon.node_address import LOST_ADDRESS_FIX, is_local_address
from swarmpy.errors import Code, SwarmError, node_removed, precondition
from swarmpy.model.cluster.firewall import PortRule
from swarmpy.model.cluster.host_programs import ProgramUse, faults_for
from swarmpy.model.cluster.node import NodeSecurity
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.reports.stats_report import MAX_NAME_LENGTH, RECENT_EVICTION_S, StatsReport
from swarmpy.model.states import NodeRole, TaskState
from swarmpy.reasons import Reason
from swarmpy.rpc.dial import PING_S
from swarmpy.rpc.handler_table import HandlerTable
from swarmpy.security.identity import Identity, identity_directory
from swarmpy.util.addresses import CONTROL_PORT, parse_address
from swarmpy.util.clock import Clock
from swarmpy.util.metrics import EventLoopLagMonitor
from swarmpy.worker.dataplane.client import DataPlaneClient
from swarmpy.worker.dataplane.dns_client import DNS_PORT, NameServer
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER
from swarmpy.worker.dataplane.store import load_endpoints
from swarmpy.worker.firewall.controller import FirewallController
from swarmpy.worker.firewall.rules import NodeUfwRules, ufw_unsupported_reason
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.machine.resources import MachineInfo
from swarmpy.worker.membership.certificate_process import CertificateRequestSubprocess
from swarmpy.worker.membership.credentials import NodeCredentials
from swarmpy.worker.membership.departure import NodeDeparture
from swarmpy.worker.membership.description import NodeDescriber
from swarmpy.worker.membership.identity_store import IdentityStore
from swarmpy.worker.membership.metrics_endpoint import MetricsEndpoint
from swarmpy.worker.membership.process_checks import ProcessChecks, read_processes, read_snapshot_problem
from swarmpy.worker.network.peers.contacts import ContactedPeers
from swarmpy.worker.network.peers.detector import IDLE_PER_ROUND
from swarmpy.worker.network.peers.echo import EchoResponder, measure_mtu
from swarmpy.worker.network.peers.faults import PeerFaultFinder
from swarmpy.worker.network.peers.monitor import PeerMonitor
from swarmpy.worker.network.peers.overlay import OverlayMonitor
from swarmpy.worker.network.peers.probes import PeerProber
from swarmpy.worker.runtime import TaskRuntime, node_key
from swarmpy.worker.session.edge import RouteUpdateForwarder
from swarmpy.worker.session.endpoints import EndpointUpdateForwarder, PublishedPortForwarding
from swarmpy.worker.session.local_node import SessionCallbacks, SessionHelloInfo
from swarmpy.worker.session.role import ManagerRejoinWatcher
from swarmpy.worker.session.session import Session
from swarmpy.worker.session.state_mark import StateMarkFile
from swarmpy.worker.session.stats.disk_consumers import DiskConsumerFinder, measure_consumers
from swarmpy.worker.session.stats.sampler import NodeUsageReader, StatsSampler
from swarmpy.worker.session.tunnels.runner import TunnelRunner
from swarmpy.worker.volume.reservations import VolumeReservations

if TYPE_CHECKING:
    from swarmpy.worker.network.peers.traffic import PeerTraffic
    from swarmpy.worker.standalone.attachment_client import GrpcAttachmentClient
    from swarmpy.worker.volume.catalog import VolumeCatalog

DATA_PLANE_SOCKET: Final = "dataplane.sock"
_REFUSALS: Final = (Reason.NODE_CLONED, Reason.STATE_OUTDATED)


class ClusterComponents:
    """Assembles and runs the cluster-facing components of a worker. Leaving and rejoining creates a new instance."""

    def __init__(
        self,
        node_env: NodeEnvironment,
        identity: Identity,
        clock: Clock,
        rng: random.Random,
        runtime: TaskRuntime,
        api: HandlerTable,
        on_identity: Callable[[Identity], None],
        on_renewed: Callable[[Identity, Identity], Awaitable[None]],
        role_watch: ManagerRejoinWatcher,
        keys: IdentityStore,
    ) -> None:
        """
        Args:
            runtime: runs the tasks; it outlives cluster membership.
            api: serves the calls that arrive through tunnels. `NodeCredentials` describes the remaining arguments.
        """
        self._node_env, self._clock, self._runtime, self._role_watch = node_env, clock, runtime, role_watch
        self.runner = runtime.runner
        self._removed = asyncio.Event()
        self.firewall = self._make_firewall(identity.node_id)
        self.describer = NodeDescriber(runtime, self.firewall, clock)
        self.credentials = NodeCredentials(
            identity,
            clock=clock,
            rng=rng,
            renew=CertificateRequestSubprocess(node_env).renew,
            on_identity=on_identity,
            on_renewed=on_renewed,
            report_security=self._report_security,
            role_watch=role_watch,
            keys=keys,
        )
        publishing = None if runtime.networks is None else runtime.networks.publishing
        self._traffic: PeerTraffic | None = None
        self._peers = self._make_peer_monitor()
        overlays = None if runtime.networks is None else runtime.networks.overlays
        self._overlays = OverlayMonitor(overlays, self._peers, clock, self._on_blocked_overlays)
        self._peer_faults = PeerFaultFinder(
            self._peers, partial(measure_mtu, clock=clock), self._overlays.blocked_since_s, clock
        )
        self.reservations = VolumeReservations()
        self.endpoints = self._make_endpoints(rng, runtime, publishing)
        self.edge = self._make_edge(runtime, identity.node_id)
        self._connect_networks()
        dial = partial(self.credentials.dial, ping_s=PING_S)
        self._tunnels = TunnelRunner(dial, api, self._report_tunnel, relay_to=self._relay_to)
        tasks_dir = self._node_env.state_dir / "tasks"
        measure = partial(measure_consumers, runtime.runner, tasks_dir, runtime.containers, runtime.processes)
        self._disk_consumers = DiskConsumerFinder(measure, clock)
        self._state_mark = StateMarkFile(identity_directory(node_env.state_dir) / "state-mark", clock)
        self.session = self._make_session(rng, runtime, "" if identity.is_locked else keys.take_former_manager_addr())
        self.departure = NodeDeparture(runtime, self.session, self.endpoints, self.describer, self._removed, clock)

    @property
    def machine(self) -> MachineInfo:
        return self._runtime.machine

    def _make_firewall(self, node_id: str) -> FirewallController:
        def control_port() -> int:
            listen_addr = self.credentials.identity.listen_addr
            return parse_address(listen_addr, "the listen address").port if listen_addr else CONTROL_PORT

        def route_rules() -> list[PortRule]:
            return self.edge.firewall_rules()

        rules = NodeUfwRules.of_node(self._node_env, node_key(self._node_env.state_dir))
        unsupported = ufw_unsupported_reason(self._node_env)
        return FirewallController(node_id, rules, unsupported, control_port, route_rules, self._clock)

    def _make_endpoints(
        self, rng: random.Random, runtime: TaskRuntime, publishing: PublishedPortForwarding | None
    ) -> EndpointUpdateForwarder:
        # A node on a loopback address shares a machine with its peers, so they cannot become unreachable.
        monitors = () if ip_address(self._node_env.data_addr).is_loopback else (self._peers, self.firewall)
        on_shared_ports = None if runtime.guard is None else runtime.guard.exclude
        tables = (*runtime.kernel_tables, *monitors, *(() if runtime.containers is None else (self.reservations,)))
        balancing = () if runtime.networks is None else runtime.networks.balancing_tables

        async def read_saved() -> EndpointsUpdate:
            return await asyncio.to_thread(load_endpoints, self._node_env.state_dir)

        return EndpointUpdateForwarder(
            self._connect_data_plane, self._clock, rng, tables, publishing, on_shared_ports, balancing, read_saved
        )

    def _make_edge(self, runtime: TaskRuntime, node_id: str) -> RouteUpdateForwarder:
        return RouteUpdateForwarder(
            self._node_env,
            self.endpoints,
            self._report_edge,
            self._clock,
            runtime.programs,
            runtime.mesh,
            node_id,
            runtime.logs.requests,
        )

    def _make_peer_monitor(self) -> PeerMonitor:
        node_id, source = self.credentials.identity.node_id, self._node_env.data_addr
        contacted = ContactedPeers(self._node_env.state_dir / "run" / "contacted-peers")
        return PeerMonitor(
            node_id, source, PeerProber, self._idle_among, contacted, self._clock, self._on_unreachable_nodes
        )

    def _idle_among(self, peers: frozenset[str]) -> frozenset[str]:
        if self._traffic is None and len(peers) > IDLE_PER_ROUND:
            from swarmpy.worker.network.peers.traffic import PeerTraffic  # only larger swarms need it

            self._traffic = PeerTraffic(node_key(self._node_env.state_dir))
        return frozenset() if self._traffic is None else self._traffic.idle_among(peers)

    def _stop_recording_traffic(self) -> None:
        if self._traffic is not None:
            self._traffic.close()

    def _connect_networks(self) -> None:
        """Connect the node's networks, which outlive a membership, to this one's routes and peers."""
        if (networks := self._runtime.networks) is not None:
            networks.lost_tasks.subscribe(self.edge.set_unresponsive)
            if networks.publishing is not None:
                networks.publishing.liveness.follow_idle_hosts(lambda: self._peers.idle)

    def _make_session(self, rng: random.Random, runtime: TaskRuntime, first_address: str) -> Session:
        # Each of these may be a separate file system.
        directories = [self._node_env.state_dir / name for name in ("", "tasks", "volumes", "containerd/root")]
        reader = NodeUsageReader(runtime.runner, runtime.cgroups.task_directories, directories, self._clock)
        return Session(
            runner=runtime.runner,
            endpoints=self.endpoints,
            logs=runtime.logs,
            timers=runtime.timers,
            clock=self._clock,
            rng=rng,
            introduction=SessionHelloInfo(
                describe=self.describer.describe,
                addr=self._node_env.addr,
                data_addr=self._node_env.data_addr,
                boot_id=self._node_env.boot_id,
                node_id=self.credentials.identity.node_id,
                manager_addr=self.credentials.manager_addr,
                feature_level=self._node_env.feature_level,
                clone_id=lambda: self.credentials.identity.clone_id,
                state_mark=lambda: self._state_mark.mark,
            ),
            managers=self.credentials.identity.managers,
            callbacks=SessionCallbacks(
                opened=self._session_opened,
                managers=self.credentials.save_managers,
                role=self.credentials.on_role,
                network_keys=runtime.set_network_keys,
                data_path_port=runtime.set_data_path_port,
                security=self.credentials.on_security,
                tunnel=self._tunnels.put,
                name_server=self._name_server_of,
                edge=self._on_routes,
                firewall=lambda settings: self.firewall.configure(runtime.with_own_data_path_port(settings)),
                removed=self._removed.set,
                cloned=runtime.mesh.pause,
                clone_id=self.credentials.save_clone_id,
                state_mark=self._state_mark.set,
            ),
            dial_outdated=self.credentials.dial_outdated,
            dial_blocking=self.credentials.dial_blocking,
            sampler=StatsSampler(
                reader.read,
                self.edge.take_traffic,
                self._clock,
                self.edge.take_route_sample,
                self._peer_faults.faults,
                self._add_findings,
            ),
            take_version_counts=self.edge.take_version_counts,
            first_address=first_address,
        )

    def _add_findings(self, report: StatsReport) -> StatsReport:
        disk = report.disk and self._disk_consumers.with_consumers(report.disk)
        evicted = self.runner.last_evicted(Reason.OUT_OF_MEMORY, RECENT_EVICTION_S)
        unsaved = () if self._runtime.containers is None else self._runtime.containers.unsaved_files.report()
        report = replace(report, activity_faults=self._runtime.activities.faults())
        return replace(report, disk=disk, evicted_task=evicted[:MAX_NAME_LENGTH], unsaved_files=unsaved)

    async def _watch_activities(self) -> None:
        def is_explained() -> bool:
            """Return whether the node is down, or has a fault that would make most of its background work fail."""
            faults = faults_for(self._runtime.programs.faults, (ProgramUse.DISK, ProgramUse.CONTAINERS))
            return bool(faults) or not self.session.connected_to

        readers = (partial(read_processes, self._node_env), partial(read_snapshot_problem, self._node_env))
        checks = ProcessChecks(*readers, self.endpoints.counters, self._runtime.ping_task_host, self._clock)
        async with asyncio.TaskGroup() as group:
            group.create_task(checks.run())
            group.create_task(self._runtime.activities.run(self._clock, is_explained))

    async def run(self) -> None:
        """Run the components until cancelled. Tasks keep running after the worker exits."""
        lag = EventLoopLagMonitor()
        metrics = MetricsEndpoint(self._runtime, self.session, self.endpoints, self.edge, self._peers, lag)
        self.runner.follow_down_tasks(self.endpoints.set_down_tasks)
        self.runner.contact.follow_revision(self.endpoints.known_revision)
        self.runner.drain(0, ())  # reset the applied endpoints revision, which may be from a previous cluster
        with self._runtime.use_name_server(self._name_server), contextlib.ExitStack() as cleanup:
            cleanup.callback(self._stop_recording_traffic)
            async with (
                metrics.serve(self._node_env.metrics_address),
                self._runtime.serve_images(lambda: self.credentials.identity) as self.describer.image_port,
                asyncio.TaskGroup() as group,
            ):
                group.create_task(self.endpoints.run())
                group.create_task(self.edge.run())
                group.create_task(self.firewall.run())
                group.create_task(self._peers.run())
                group.create_task(self._overlays.run())
                group.create_task(self._disk_consumers.run())
                group.create_task(self._watch_activities())
                group.create_task(self._peer_faults.run(EchoResponder(self.session.on_move_notice)))
                if not self.credentials.identity.is_locked:  # unlocking replaces this instance with a new one
                    group.create_task(self.session.run(self.credentials))
                    group.create_task(self._tunnels.run())
                    group.create_task(self._state_mark.run())
                    group.create_task(self.credentials.run())
                    group.create_task(self._role_watch.run())
                    if self._runtime.image_copies is not None:
                        group.create_task(self._runtime.image_copies.run())
                else:
                    self.runner.set_connected(is_connected=False)
                group.create_task(self.describer.report_changes(self.session))
                group.create_task(self.departure.run())
                if self._runtime.api is not None:
                    group.create_task(self._runtime.api.attacher.run(self._attachment_client()))
                    group.create_task(self._report_volumes(self._runtime.api.containers.volume_catalog))
                group.create_task(lag.measure())

    def _attachment_client(self) -> GrpcAttachmentClient:
        """Return the client that standalone containers use for network requests to the managers."""
        # Imported only on nodes that run containers.
        from swarmpy.worker.standalone.attachment_client import GrpcAttachmentClient

        return GrpcAttachmentClient(self._runtime.connection, os.urandom)

    def _on_routes(self, update: EdgeUpdate) -> None:
        self.edge.put(update)
        self.firewall.wake()

    def _on_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        self.endpoints.set_unreachable_nodes(node_ids)
        if self._runtime.containers is not None:
            self._runtime.containers.peers.set_unreachable_nodes(node_ids)

    def _on_blocked_overlays(self, node_ids: frozenset[str]) -> None:
        self.endpoints.set_blocked_overlays(node_ids)
        if self._runtime.networks is not None:
            self._runtime.networks.kernel_sync.set_blocked_overlays(node_ids)

    # These methods forward to the session, which does not exist yet when the components that call them are created.

    def _report_security(self, security: NodeSecurity) -> None:
        self.session.report_security(security)

    def _relay_to(self, address: str) -> str:
        return self.session.relay_to(address)

    def _report_tunnel(self, result: TunnelResult) -> None:
        self.session.report_tunnel(result)

    def _report_edge(self, status: EdgeStatus) -> None:
        self.session.report_edge(status)
        self.firewall.wake()

    def _session_opened(self) -> None:
        self.credentials.save_clone_id("")
        self.edge.on_session_start()
        if self._runtime.api is not None:
            self._runtime.api.attacher.resend_attachments()

    async def _report_volumes(self, catalog: VolumeCatalog) -> None:
        from swarmpy.worker.volume import inventory  # only nodes that run containers need it

        def is_running(task_id: str) -> bool:
            status = self._runtime.runner.status(task_id)
            return status is not None and status.state is TaskState.RUNNING

        in_use = partial(catalog.users.written_by, is_running)
        async with asyncio.TaskGroup() as group:
            group.create_task(inventory.record_running_uses(catalog.local, self._clock, in_use))
            group.create_task(
                inventory.report_local_volumes(
                    catalog.local, self._clock, self.session.report_volumes, catalog.users.written_paths
                )
            )

    @property
    def problem(self) -> SwarmError | None:
        """The error that explains why there is no session; None if there is one or none was attempted yet."""
        if self.session.connected_to or self.session.last_error is None:
            return None
        if self.session.removal.is_reported:
            return node_removed()  # the last error may come from a follower that has not learned of the removal
        if self.credentials.identity.clone_id:
            return precondition(
                "another machine is connected as this node, so this clone runs nothing: choose one of them as `swarmpy "
                "alert issues` on a manager shows, or run `swarmpy swarm leave` here and join again",
                Reason.NODE_CLONED,
            )
        if not is_local_address(addr := self._node_env.addr):
            return precondition(f"this machine has lost its address {addr}: {LOST_ADDRESS_FIX.format(flag='--addr')}")
        identity = self.credentials.identity
        if identity.role is NodeRole.WORKER and not identity.is_valid_at(self._clock.now()):
            return precondition(
                "this node's certificate is not valid at the current local time: fix the clock or, if it is "
                "correct, run `swarmpy swarm leave` and join again"
            )
        error = self.session.last_error
        if error.code in (Code.UNAVAILABLE, Code.NOT_LEADER) and error.reason not in _REFUSALS:
            advice = "if the managers have new addresses, run `swarmpy swarm reconnect MANAGER` here"
            return SwarmError(error.code, f"{error.message}; {advice}", reason=error.reason)
        return error

    def _name_server(self) -> str:
        hello = self.endpoints.hello
        return f"{hello.dns_address}:{hello.dns_port}" if hello is not None and hello.dns_port else ""

    def _name_server_of(self, task_id: str) -> NameServer | None:
        """Return the task's own DNS server, falling back to the node's, or None if there is neither."""
        namespace = self._runtime.names.namespace_of(task_id)
        if namespace is not None:
            return NameServer(TASK_NAME_SERVER, DNS_PORT, namespace)
        hello = self.endpoints.hello
        return NameServer(hello.dns_address, hello.dns_port) if hello is not None and hello.dns_port else None

    async def _connect_data_plane(self) -> DataPlaneClient:
        identity = self.credentials.identity
        return await connect_data_plane(self._node_env, identity.node_id, identity.cluster_id)


async def connect_data_plane(node_env: NodeEnvironment, node_id: str, cluster_id: str) -> DataPlaneClient:
    """Connect to this node's data plane process, which discards its state if that belongs to another cluster."""
    path = node_env.state_dir / "run" / DATA_PLANE_SOCKET
    return await DataPlaneClient.connect(path, node_id=node_id, cluster_id=cluster_id)
