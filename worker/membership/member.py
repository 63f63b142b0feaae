"""The worker components that run while the node is in a cluster: session, data plane link and certificate renewal."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from ipaddress import ip_address
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

import grpc.aio
import msgspec
import structlog

from swarmpy.addresses import METRICS_PORT_WORKER, Address, metrics_host
from swarmpy.api.v1.dispatcher_pb2 import TunnelResult
from swarmpy.api.v1.edge_pb2 import EdgeStatus
from swarmpy.clock import Clock
from swarmpy.errors import SwarmError, node_removed, precondition
from swarmpy.metrics import EventLoopLagMonitor, serve_metrics
from swarmpy.model.endpoints import ENCODER, EndpointsUpdate
from swarmpy.model.mesh import MeshReport
from swarmpy.model.node import Capability, NodeDescription, NodeSecurity
from swarmpy.model.states import NodeRole, TaskState
from swarmpy.rpc.dial import PING_S, blocking_manager_channel, manager_channel
from swarmpy.security.identity import Identity
from swarmpy.worker.assignments import Assignment, AssignmentChanges
from swarmpy.worker.dataplane.client import DataPlaneClient
from swarmpy.worker.dataplane.dns_client import DNS_PORT, NameServer
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER, Counters
from swarmpy.worker.machine import reboot, routes
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.certificate_process import CertificateRequestSubprocess
from swarmpy.worker.membership.identity_store import IdentityStore
from swarmpy.worker.membership.renewal import NodeCertificateRenewer
from swarmpy.worker.network.peers.contacts import ContactedPeers
from swarmpy.worker.network.peers.echo import EchoResponder, measure_mtu
from swarmpy.worker.network.peers.faults import PeerFaultFinder
from swarmpy.worker.network.peers.monitor import PeerMonitor
from swarmpy.worker.network.peers.probes import PeerProber
from swarmpy.worker.runtime import TaskRuntime
from swarmpy.worker.session.edge import RouteUpdateForwarder
from swarmpy.worker.session.endpoints import EndpointUpdateForwarder
from swarmpy.worker.session.local_node import DesiredRootCaDigests, SessionCallbacks, SessionHelloInfo
from swarmpy.worker.session.role import AssignedRole, ManagerRejoinWatcher
from swarmpy.worker.session.session import Session
from swarmpy.worker.session.stats.sampler import NodeUsageReader, StatsSampler
from swarmpy.worker.session.tunnels.runner import TunnelRunner

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry

    from swarmpy.worker.edge.traffic import RouteTraffic
    from swarmpy.worker.standalone.attachment_client import GrpcAttachmentClient
    from swarmpy.worker.volume.plugins.drivers import VolumeDrivers
    from swarmpy.worker.volume.store import VolumeStore

log = structlog.get_logger()

DATA_PLANE_SOCKET = "dataplane.sock"
REMOVE_TASKS_TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.05
WITHDRAWAL_TIMEOUT_S = 3.0
"""How long a node that is shutting down waits for the managers to withdraw its tasks."""
SHUTDOWN_FIELDS: Final[Mapping[str, Any]] = MappingProxyType(
    {"desired_state": TaskState.SHUTDOWN, "desired_reason": "the node is shutting down"}
)
NOTIFY_TIMEOUT_S = 2.0
"""How long a leaving node tries to notify its manager before it continues anyway."""


class ClusterComponents:
    """The cluster-facing components of a worker for one identity. Leaving and rejoining creates a new instance."""

    _image_port = 0
    _counters: Counters | None = None
    _route_traffic: Sequence[RouteTraffic] = ()
    _reported_subnets: frozenset[str] = frozenset()
    _reported_firewall_problems: tuple[str, ...] = ()
    _reported_reboot_status: tuple[str, ...] = ()
    _reported_mesh: MeshReport | None = None

    def __init__(
        self,
        node_env: NodeEnvironment,
        identity: Identity,
        clock: Clock,
        rng: random.Random,
        runtime: TaskRuntime,
        on_identity: Callable[[Identity], None],
        on_renewed: Callable[[Identity, Identity], Awaitable[None]],
        role_watch: ManagerRejoinWatcher,
        keys: IdentityStore,
    ) -> None:
        """
        Args:
            runtime: runs the tasks; it outlives cluster membership.
            on_identity: persists the identity after a certificate renewal or a change in the manager list.
            on_renewed: called after `on_identity` for a renewal, with the old and the new identity.
            role_watch: receives role updates from the leader.
            keys: encrypts the manager's keys on disk (autolock).
        """
        self._node_env = node_env
        self._clock = clock
        self._runtime = runtime
        self._on_identity = on_identity
        self._on_renewed = on_renewed
        self._role_watch = role_watch
        self._keys = keys
        self._desired_security: DesiredRootCaDigests | None = None
        self._leaving = False
        self._removed = asyncio.Event()
        self._lag = EventLoopLagMonitor()
        self._role = identity.role
        self.identity = identity
        self.machine = runtime.machine
        self.runner = runtime.runner
        publishing = None if runtime.networks is None else runtime.networks.publishing
        self.peers = self._make_peer_monitor()
        self._peer_faults = PeerFaultFinder(self.peers, partial(measure_mtu, clock=clock), clock)
        # The peers of a node on a loopback address share its kernel, and cannot become unreachable.
        monitors = () if ip_address(node_env.data_addr).is_loopback else (self.peers,)
        self.endpoints = EndpointUpdateForwarder(
            self._connect_data_plane, clock, rng, (*runtime.kernel_tables, *monitors), publishing
        )
        self.edge = RouteUpdateForwarder(
            node_env, self.endpoints, self._report_edge, clock, self.machine.haproxy_problem, runtime.mesh
        )
        if runtime.networks is not None:
            runtime.networks.lost_tasks.subscribe(self.edge.set_unresponsive)
        self._tunnels = TunnelRunner(
            lambda address: self.dial(address, PING_S), node_env.node_socket, self._report_tunnel
        )
        self.session = self._make_session(rng, runtime)
        self._renewal = NodeCertificateRenewer(
            clock,
            rng,
            lambda: self.identity,
            CertificateRequestSubprocess(node_env).renew,
            self._save_renewed,
            self._is_certificate_overdue,
        )

    def _make_peer_monitor(self) -> PeerMonitor:
        node_id, source = self.identity.node_id, self._node_env.data_addr
        contacted = ContactedPeers(self._node_env.state_dir / "run" / "contacted-peers")
        return PeerMonitor(node_id, source, PeerProber, contacted, self._clock, self._on_unreachable_nodes)

    def _make_session(self, rng: random.Random, runtime: TaskRuntime) -> Session:
        # Each of these may be a separate file system.
        directories = [self._node_env.state_dir / name for name in ("", "tasks", "volumes", "containerd/root")]
        reader = NodeUsageReader(self.runner, runtime.cgroups.task_directories, directories, self._clock)
        return Session(
            runner=self.runner,
            endpoints=self.endpoints,
            logs=runtime.logs,
            timers=runtime.timers,
            clock=self._clock,
            rng=rng,
            introduction=SessionHelloInfo(
                describe=self.describe,
                addr=self._node_env.addr,
                data_addr=self._node_env.data_addr,
                boot_id=self._node_env.boot_id,
                node_id=self.identity.node_id,
                manager_addr=lambda: self.identity.advertise_addr if self._role is NodeRole.MANAGER else "",
                feature_level=self._node_env.feature_level,
            ),
            managers=self.identity.managers,
            callbacks=SessionCallbacks(
                opened=self._session_opened,
                managers=self._save_managers,
                role=self._on_role,
                network_keys=runtime.set_network_keys,
                data_path_port=runtime.set_data_path_port,
                security=self._on_security,
                tunnel=self._tunnels.put,
                name_server=self._name_server_of,
                edge=self.edge.put,
                removed=self._removed.set,
                cloned=runtime.mesh.pause,
            ),
            dial_blocking=self._dial_blocking,
            sampler=StatsSampler(
                reader.read, self.edge.take_traffic, self._clock, self.edge.take_route_sample, self._peer_faults.faults
            ),
            take_version_counts=self.edge.take_version_counts,
        )

    async def run(self) -> None:
        """Run the components until cancelled. Tasks keep running after the worker exits."""
        address = Address(metrics_host(self._node_env.addr), METRICS_PORT_WORKER)
        self.runner.drain(0, ())  # discard revisions from a previous cluster
        with self._runtime.use_name_server(self._name_server):
            async with (
                serve_metrics(self._make_metrics_registry, address, self._refresh_counters),
                self._runtime.serve_images(lambda: self.identity) as self._image_port,
                asyncio.TaskGroup() as group,
            ):
                group.create_task(self.endpoints.run())
                group.create_task(self.edge.run())
                group.create_task(self.peers.run())
                group.create_task(self._peer_faults.run(EchoResponder()))
                if not self.identity.is_locked:  # unlocking replaces this instance with a new one
                    group.create_task(self.session.run(self))
                    group.create_task(self._tunnels.run())
                    group.create_task(self._renewal.run())
                    group.create_task(self._role_watch.run())
                    if self._runtime.image_copies is not None:
                        group.create_task(self._runtime.image_copies.run())
                group.create_task(self._report_routes())
                group.create_task(self._report_firewall_problems())
                group.create_task(self._report_reboot_status())
                group.create_task(self._report_mesh())
                group.create_task(self._leave_mesh_when_removed())
                if self._runtime.api is not None:
                    group.create_task(self._runtime.api.attacher.run(self._attachment_client()))
                    group.create_task(self._report_volume_drivers(self._runtime.api.containers.volume_drivers))
                    group.create_task(self._report_volumes(self._runtime.api.containers.volumes))
                group.create_task(self._lag.measure())

    def _make_metrics_registry(self) -> CollectorRegistry:
        from swarmpy.worker.edge.metrics import RouteMetrics
        from swarmpy.worker.session.metrics import (
            DataPlaneMetrics,
            ImageMetrics,
            PeerMetrics,
            WorkerMetrics,
            make_registry,
        )

        worker = WorkerMetrics(self.runner, self.session, self._runtime.logs, self.endpoints, self._lag)
        collector = self._runtime.image_collector
        images = ImageMetrics({} if collector is None else collector.removed)
        routes = RouteMetrics(lambda: self._route_traffic)
        return make_registry(worker, images, DataPlaneMetrics(lambda: self._counters), routes, PeerMetrics(self.peers))

    async def _refresh_counters(self) -> None:
        self._counters = await self.endpoints.counters()
        self._route_traffic = await self.edge.read_route_traffic()

    def _attachment_client(self) -> GrpcAttachmentClient:
        """Return the client that standalone containers use for network requests to the managers."""
        # Imported only on nodes that run containers.
        from swarmpy.worker.standalone.attachment_client import GrpcAttachmentClient

        return GrpcAttachmentClient(self._runtime.connection, os.urandom)

    def _on_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        self.endpoints.set_unreachable_nodes(node_ids)
        if self._runtime.containers is not None:
            self._runtime.containers.peers.set_unreachable_nodes(node_ids)

    def _report_tunnel(self, result: TunnelResult) -> None:
        self.session.report_tunnel(result)

    def _report_edge(self, status: EdgeStatus) -> None:
        self.session.report_edge(status)

    async def _leave_mesh_when_removed(self) -> None:
        while True:
            await self._removed.wait()
            self._removed.clear()
            await self._drop_mesh_endpoints()
            self._runtime.mesh.forget()

    async def _drop_mesh_endpoints(self) -> None:
        """Stop forwarding to other nodes' mesh addresses, which must happen before the mesh's guards are removed."""
        if self._runtime.mesh.layout is not None:
            self.endpoints.forward(ENCODER.encode(EndpointsUpdate(revision=0, complete=True)))
            await self._wait_briefly(lambda: not any(table.applied for table in self._runtime.kernel_tables))

    def _session_opened(self) -> None:
        self.edge.on_session_start()
        if self._runtime.api is not None:
            self._runtime.api.attacher.resend_attachments()

    def dial(self, address: str, ping_s: float) -> grpc.aio.Channel:
        """Return a channel to the manager at `address`, using the current certificate."""
        return manager_channel(self.identity, address, ping_s)

    def _dial_blocking(self, address: str) -> grpc.Channel:
        return blocking_manager_channel(self.identity, address)

    async def describe(self) -> NodeDescription:
        """Return the node description. A leaving node advertises no capability to run tasks."""
        description = await self._runtime.describe()
        self._reported_subnets, self._reported_mesh = frozenset(description.subnets), description.mesh
        if (networks := self._runtime.networks) is not None:
            self._reported_firewall_problems = networks.problems
            description = msgspec.structs.replace(description, firewall_problems=networks.problems)
        self._reported_reboot_status = status = await self._runtime.rebooter.capabilities()
        if not self._leaving:
            capabilities = (*description.capabilities, *status)
            return msgspec.structs.replace(description, capabilities=capabilities, image_port=self._image_port)
        # Connections are still drained while tasks stop, and routes must outlast a reboot.
        serving = (Capability.DATA_PLANE, Capability.EDGE, Capability.ROUTE_OPTIONS)
        kept = tuple(each for each in description.capabilities if each in serving)
        return msgspec.structs.replace(description, capabilities=kept)

    async def _report_routes(self) -> None:
        """Report newly routed subnets to the managers, so that they do not allocate them to task networks."""
        async for _ in routes.watch_changes(self._clock):
            new = frozenset(self._runtime.routed_subnets()) - self._reported_subnets
            if new and self.session.connected_to:
                self.session.resend_description(f"the machine has new routes to {', '.join(sorted(new))}")

    async def _report_firewall_problems(self) -> None:
        """Report to the managers when a firewall starts or stops blocking task traffic."""
        while (networks := self._runtime.networks) is not None:
            await networks.wait_for_check()
            if networks.problems != self._reported_firewall_problems and self.session.connected_to:
                self.session.resend_description("the machine's firewall has changed")

    async def _report_reboot_status(self) -> None:
        """Report to the managers when a reboot becomes necessary, or the node opts in or out."""
        while True:
            await self._clock.sleep(reboot.CHECK_INTERVAL_S)
            status = await self._runtime.rebooter.capabilities()
            if status != self._reported_reboot_status and self.session.connected_to:
                self.session.resend_description("the machine's reboot status has changed")

    async def _report_mesh(self) -> None:
        """Report to the managers when this node's key, endpoints or problem with the mesh change."""
        mesh = self._runtime.mesh
        while True:
            await mesh.wait_for_check()
            if mesh.report != self._reported_mesh and self.session.connected_to:
                self._reported_mesh = mesh.report
                self.session.resend_description("the node's mesh status has changed")

    async def _report_volumes(self, volumes: VolumeStore) -> None:
        from swarmpy.worker.volume.inventory import report_local_volumes  # only nodes that run containers need it

        await report_local_volumes(volumes, self._runtime.events, self._clock, self.session.report_volumes)

    async def _report_volume_drivers(self, drivers: VolumeDrivers) -> None:
        """Report volume driver changes to the managers, since tasks may be waiting for a driver."""
        async for names in drivers.changes():
            self.session.resend_description(f"the node's volume drivers changed to {', '.join(('local', *names))}")

    @property
    def problem(self) -> SwarmError | None:
        """The error that explains why there is no session; None if there is one or none was attempted yet."""
        if self.session.connected_to or self.session.last_error is None:
            return None
        if self.session.removal.is_reported:
            return node_removed()  # the last error may come from a follower that does not know
        if self.identity.role is NodeRole.WORKER and not self.identity.is_valid_at(self._clock.now()):
            return precondition(
                "this node's certificate is not valid at the current local time: fix the clock or, if it is "
                "correct, run `swarmpy swarm leave` and join again"
            )
        return self.session.last_error

    async def remove_all_tasks(self) -> None:
        """Stop and remove all service tasks before leaving the cluster. On failure, the node accepts tasks again.

        Raises:
            TimeoutError: a task still remains after a minute.
        """
        try:
            await self.stop_tasks(REMOVE_TASKS_TIMEOUT_S)
            async with asyncio.timeout(REMOVE_TASKS_TIMEOUT_S):
                while self.runner.assignments or any(self.runner.is_live(t) for t in self.runner.statuses):
                    self.runner.apply(AssignmentChanges(removed=tuple(self.runner.assignments)))
                    await self._clock.sleep(POLL_INTERVAL_S)
        except BaseException:
            self._leaving = False
            self.session.resend_description("leaving the cluster was aborted")
            raise

    async def stop_tasks(self, within_s: float) -> tuple[str, ...]:
        """Stop all service tasks for a node shutdown, and return the names of those that did not stop in time.

        If a manager is reachable, it withdraws the tasks first so that no connection is dropped, and reschedules them
        once they have stopped. Otherwise the node stops them itself. Each task gets its own stop signal and grace
        period.
        """
        until_s = self._clock.monotonic() + within_s
        await self._stop_accepting_tasks()
        local_stop_s = self._clock.monotonic() + (WITHDRAWAL_TIMEOUT_S if self.session.connected_to else 0.0)
        while (left := self._live_tasks()) and self._clock.monotonic() < until_s:
            if self._clock.monotonic() >= local_stop_s:
                desired = (task for task in left if not task.must_stop)
                self.runner.apply(
                    AssignmentChanges(put=tuple(msgspec.structs.replace(task, **SHUTDOWN_FIELDS) for task in desired))
                )
            await self._clock.sleep(POLL_INTERVAL_S)
        return tuple(task.name for task in left)

    def _live_tasks(self) -> list[Assignment]:
        return [task for task_id, task in self.runner.assignments.items() if self.runner.is_live(task_id)]

    async def announce_leave(self, *, is_join_aborted: bool) -> None:
        """Notify the managers, if reachable, that this node is leaving. The instance is unusable afterwards."""
        if self._runtime.api is not None:
            await self._runtime.api.attacher.leave()
        self.session.leave(is_join_aborted=is_join_aborted)
        await self._wait_briefly(lambda: not self.session.connected_to)
        await self._drop_mesh_endpoints()
        self.runner.reports.acknowledge_all()  # otherwise task files remain until the node joins another cluster

    async def _stop_accepting_tasks(self) -> None:
        """Notify the manager that this node accepts no tasks, so that it does not schedule replacements here."""
        self._leaving = True
        before = self.session.sessions
        self.session.resend_description("the node no longer accepts tasks")
        await self._wait_briefly(lambda: self.session.sessions > before)

    async def _wait_briefly(self, condition: Callable[[], bool]) -> None:
        until_s = self._clock.monotonic() + NOTIFY_TIMEOUT_S
        while not condition() and self._clock.monotonic() < until_s:
            await self._clock.sleep(POLL_INTERVAL_S)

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

    def _save_managers(self, managers: Sequence[str]) -> None:
        self._save_identity(msgspec.structs.replace(self.identity, managers=tuple(managers)))

    def _on_role(self, assigned: AssignedRole) -> None:
        """Handle a role update: renew the certificate if its role differs, and check the manager's Raft membership."""
        self._role = assigned.role
        self._role_watch.update(assigned)
        self._renewal.trigger()

    def _is_certificate_overdue(self) -> bool:
        has_current_root = self._desired_security is None or self._desired_security.is_met_by(self.identity)
        return self.identity.role is not self._role or not has_current_root

    def _on_security(self, desired: DesiredRootCaDigests) -> None:
        """Handle a security update: apply the unlock key, and renew the certificate if required."""
        self._desired_security = desired
        self._apply_security()
        if not desired.is_met_by(self.identity):
            self._renewal.trigger(desired.within_s)

    def _apply_security(self) -> None:
        """Apply the cluster's autolock setting to the keys on disk, and report the node's security state."""
        if self._desired_security is None:
            return
        is_manager = self.identity.role is NodeRole.MANAGER
        if self._keys.set_unlock_key(self._desired_security.unlock_key if is_manager else ""):
            self._save_identity(self.identity)
        current = self.identity
        self.session.report_security(
            NodeSecurity(
                issuer=current.issuer or current.trusted_root_digest,
                trusted=current.trusted_root_digest,
                expires_at=current.expires_at,
                unlock_key=self._keys.unlock_key,
            )
        )

    async def _save_renewed(self, identity: Identity) -> None:
        before = self.identity
        self._save_identity(identity)
        self._apply_security()
        await self._on_renewed(before, identity)

    def _save_identity(self, identity: Identity) -> None:
        self.identity = identity
        self._on_identity(identity)

    async def _connect_data_plane(self) -> DataPlaneClient:
        return await connect_data_plane(self._node_env, self.identity.node_id, self.identity.cluster_id)


async def connect_data_plane(node_env: NodeEnvironment, node_id: str, cluster_id: str) -> DataPlaneClient:
    """Connect to this node's data plane. It discards its state if `cluster_id` differs from the previous one."""
    path = node_env.state_dir / "run" / DATA_PLANE_SOCKET
    return await DataPlaneClient.connect(path, node_id=node_id, cluster_id=cluster_id)
