"""The task runtime: the components that run tasks on this node, whether or not it is in a cluster."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, closing, contextmanager
from dataclasses import replace
from functools import cached_property, partial
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import TYPE_CHECKING

import grpc.aio
import msgspec
import structlog

from swarmpy.daemon.cgroups import RECORD as CGROUPS_RECORD
from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.daemon.needrestart import is_system_service
from swarmpy.daemon.node_file import DOCKER_CONFIG_DIR, read_node_file
from swarmpy.daemon.payloads import DIRECTORY as PAYLOADS
from swarmpy.daemon.publish_drivers import AUTO, NFTABLES
from swarmpy.daemon.publish_drivers import RECORD as PUBLISHING_RECORD
from swarmpy.errors import SwarmError
from swarmpy.event_bus import EventBus
from swarmpy.linux import proc
from swarmpy.model.cluster.node import RESOURCE_PREFIX, Capability, NodeDescription
from swarmpy.model.networking.network_keys import KeyRing
from swarmpy.model.states import Runtime
from swarmpy.util.addresses import parse_address
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.util.digest import hex_digest
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.concurrency.activities import ActivityMonitor
from swarmpy.worker.concurrency.subprocess_jobs import ForkServerClient
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.containerd.instance import read_containerd_instance
from swarmpy.worker.containerd.oci_runtimes import OciRuntimes, read_chosen_runtime
from swarmpy.worker.dataplane.port_access import GUARDED_PORTS_FILE
from swarmpy.worker.dataplane.store import load_endpoints
from swarmpy.worker.dataplane.task_dns_client import TaskDnsClient
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.cgroups import find_cgroup_mounts, find_hierarchies
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.executor.plan import has_own_network
from swarmpy.worker.executor.ports import PortPool, parse_ephemeral_range
from swarmpy.worker.executor.process import ProcessExecutor
from swarmpy.worker.executor.protocol import Executor
from swarmpy.worker.executor.task_host_connection import TaskHostConnection
from swarmpy.worker.firewall.guard import PortGuard
from swarmpy.worker.firewall.guard_plan import LocalTask
from swarmpy.worker.host_faults.disk import NodeDisks, probes_for
from swarmpy.worker.host_faults.monitor import ProgramMonitor
from swarmpy.worker.host_faults.table import node_programs
from swarmpy.worker.logs.catalog import LogCatalog
from swarmpy.worker.logs.sending.drivers import LogDrivers
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.machine import hostname, routes
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.machine.permissions import read_permissions
from swarmpy.worker.machine.publish_addresses import default_publish_addresses
from swarmpy.worker.machine.reboot import MachineRebooter
from swarmpy.worker.machine.resources import MachineInfo, detect_machine, read_docker_resources
from swarmpy.worker.machine.source_addresses import host_addresses
from swarmpy.worker.manager_connection import ManagerConnection
from swarmpy.worker.network.esp.support import encryption_unsupported_reason
from swarmpy.worker.network.link.names import is_node_device
from swarmpy.worker.network.link.support import networking_unsupported_reason
from swarmpy.worker.network.mesh.controller import MeshController
from swarmpy.worker.reserve.guard import keep_reserve
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles, manager_fetcher
from swarmpy.worker.secrets.store import SecretAndConfigDataStore
from swarmpy.worker.session.endpoints import KernelEndpointState
from swarmpy.worker.standalone.record import ContainerRecordStore
from swarmpy.worker.task.draining import no_connections
from swarmpy.worker.task.journal import FileJournal, held_ports
from swarmpy.worker.task.manager_contact import ManagerContact
from swarmpy.worker.task.oom_watcher import watch_oom_kills
from swarmpy.worker.task.runner import TaskRunner
from swarmpy.worker.taskhost.client import TaskExit, TaskHostClient
from swarmpy.worker.taskhost.client import socket_path as task_host_socket
from swarmpy.worker.volume.expiry import delete_expired_volumes

if TYPE_CHECKING:
    from swarmpy.model.cluster.firewall import FirewallSettings
    from swarmpy.model.workload.task import TaskStatus
    from swarmpy.security.identity import Identity
    from swarmpy.worker.assignments import Assignment
    from swarmpy.worker.executor.container.components import ContainerSubsystem
    from swarmpy.worker.holder.copies import ImageCopies
    from swarmpy.worker.image.collector import ImageGarbageCollector
    from swarmpy.worker.network.networks import NodeNetworks
    from swarmpy.worker.standalone.api import ContainerApi
    from swarmpy.worker.standalone.event_feed import ContainerEventPublisher
    from swarmpy.worker.standalone.local.store import LocalNetworks
    from swarmpy.worker.task.start_monitor import StartMonitor
    from swarmpy.worker.volume.peers import VolumePeerServicer

log = structlog.get_logger()


class TaskRuntime:
    """A node's task runner with its executors, logs and ports. It lives as long as the worker."""

    def __init__(
        self,
        node_env: NodeEnvironment,
        clock: Clock,
        rng: random.Random,
        identity: Callable[[], Identity | None],
        channel: Callable[[], grpc.aio.Channel | None],
        mesh: MeshController,
    ) -> None:
        """
        Args:
            identity: returns this node's identity, or None outside a cluster.
            channel: returns the channel to the leader, or None while disconnected.
        """
        self._node_env = node_env
        self._clock = clock
        self._rng = rng
        self._identity = identity
        self.mesh = mesh
        self._name_server: Callable[[], str] | None = None
        self._published_on = default_publish_addresses(node_env.state_dir, node_env.public_addr)
        self.timers = Timers(clock)
        self.activities = ActivityMonitor()
        self.events = EventBus(clock)
        self.hostname = hostname.NodeHostname(node_env)
        self.rebooter = MachineRebooter(node_env)
        self.processes = ForkServerClient()
        self._task_host = TaskHostConnection(self._connect_task_host, clock, rng)
        self.logs = self._make_log_store()
        self.cgroups = _make_cgroups(node_env, clock)
        self._containerd = read_containerd_instance(node_env.state_dir)
        self._node_file = read_node_file(node_env.state_dir)
        self._oci_runtimes = OciRuntimes(self._node_file, chosen=read_chosen_runtime(node_env.state_dir))
        no_network = networking_unsupported_reason(node_env.data_addr)
        self._machine = self._probe_machine(no_network)
        self._journal_writer = BackgroundWriter()
        make_directory(node_env.state_dir / "worker")
        self._journal = FileJournal(node_env.state_dir / "worker" / "tasks", self._journal_writer)
        directories = (node_env.state_dir / "worker", node_env.state_dir / "containerd" / "root")
        self._disks = NodeDisks(probes_for(directories, clock), self._journal_writer, clock)
        self.programs = self._make_program_monitor()
        self.names = TaskDnsClient(node_env.state_dir / "run" / "dataplane.sock", clock=clock, rng=rng)
        self._publish_driver = read_publish_driver(node_env.state_dir)
        if no_network and self._publish_driver == NFTABLES:
            log.warning("nftables_publishing_unavailable", reason=no_network)
        self.local_networks = None if no_network or self._containerd.socket is None else self._load_local_networks()
        self.networks = None if no_network else self._make_networks()
        self.connection = ManagerConnection(channel, clock)
        payloads = SecretAndConfigDataStore(node_env.state_dir / PAYLOADS, in_memory=os.geteuid() == 0)
        self._files = TaskSecretAndConfigFiles(payloads, manager_fetcher(self.connection), self.facts)
        self.containers: ContainerSubsystem | None = None
        self.ports = self._make_port_pool()
        records = ContainerRecordStore(node_env.state_dir / "worker" / "containers")
        self.runner = self._make_runner(self._make_executors(), records)
        self.guard = self._make_guard()
        self.logs.is_confined = self.runner.is_confined
        self.runner.operations.resources.set_available(self._resources)
        self.api = self._make_api(records)

    @property
    def machine(self) -> MachineInfo:
        return self._machine.with_routes(self.programs.routes_problem)

    @cached_property
    def _resources(self) -> Mapping[str, int | tuple[str, ...]]:
        """The generic resources that services can reserve here: a count or a list of names for each kind."""
        return self._node_file.resources or read_docker_resources(DOCKER_CONFIG_DIR)

    def _make_log_store(self) -> LogStore:
        state_dir, drivers = self._node_env.state_dir, LogDrivers(self._clock, self._rng)
        return LogStore(
            state_dir / "tasks",
            self._clock,
            None,
            drivers,
            self.processes,
            holds_run_fifos=lambda: self._task_host.holds_run_fifos,
        )

    def _probe_machine(self, no_network: str) -> MachineInfo:
        node_env = self._node_env
        found = detect_machine(
            self.cgroups.missing,
            containers=self._containerd.missing or no_network,
            networks=no_network,
            encryption=no_network or ("" if node_env.is_on_mesh else encryption_unsupported_reason()),
            generic={
                kind: len(value) if isinstance(value, tuple) else value for kind, value in self._resources.items()
            },
        )
        named = ((kind, names) for kind, names in self._resources.items() if isinstance(names, tuple))
        resources = (f"{RESOURCE_PREFIX}{kind}={name}" for kind, names in named for name in names)
        permissions = (*read_permissions(node_env.state_dir), *self._oci_runtimes.capabilities, *resources)
        return replace(found, permissions=permissions)

    def _make_program_monitor(self) -> ProgramMonitor:
        state_dir, has_containers = self._node_env.state_dir, Capability.CONTAINER in self._machine.capabilities
        runtimes = self._oci_runtimes.binaries if has_containers else None

        async def restart_containerd() -> None:
            with closing(AsyncSupervisorClient(socket_path(state_dir))) as supervisor:
                await supervisor.call("restart", process="containerd")

        async def ping_containerd() -> None:
            if self.containers is not None:
                await self.containers.client.containers.list("id==none")

        programs = node_programs(runtimes, has_own_containerd=self._containerd.private)
        containerd = self._containerd if has_containers else None
        return ProgramMonitor(
            programs,
            state_dir,
            containerd,
            restart_containerd,
            self._clock,
            disks=self._disks,
            ping_containerd=ping_containerd,
        )

    async def describe(self) -> NodeDescription:
        """Return the node description that is reported to the managers."""
        await self.programs.is_checked.wait()
        machine = replace(self.machine, hostname=self.hostname.value)
        if not self.mesh.is_capable:
            machine = replace(machine, capabilities=machine.capabilities - {Capability.MESH})
        description = msgspec.structs.replace(
            machine.describe(),
            subnets=self.routed_subnets(),
            mesh=self.mesh.report,
            program_faults=self.programs.faults,
            addresses=host_addresses(),
        )
        return description if self.api is None else await self.api.containers.extend_description(description)

    async def _follow_hostname(self) -> None:
        while True:
            await self._clock.sleep(until_tick_s(self._clock, hostname.CHECK_INTERVAL_S))
            tasks = (assignment.version.task for assignment in self.runner.assignments.values())
            self.hostname.refresh(mount for task in tasks for mount in task.container.mounts)

    async def stop_containers(self) -> tuple[str, ...]:
        """Stop the standalone containers at node shutdown, and return the names of those still running."""
        if self.api is None:
            return ()
        from swarmpy.worker.standalone.node_shutdown import stop_containers

        return await stop_containers(self.api)

    def routed_subnets(self) -> tuple[str, ...]:
        """Return the subnets (CIDR) that this node currently has routes to, plus those of its local networks."""
        own = () if self.local_networks is None else self.local_networks.subnets()
        return (*routes.routed_subnets(is_node_device), *map(str, own))

    async def run(self) -> None:
        """Run tasks until cancelled. The tasks keep running after the worker exits."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self.timers.run())
                group.create_task(self._follow_hostname())
                group.create_task(self.programs.run())
                if is_system_service(proc.read(os.getpid(), "cgroup").decode(errors="replace")):
                    group.create_task(self.programs.keep_packages())
                group.create_task(self.runner.run())
                if self.guard is not None:
                    group.create_task(self.guard.run())
                group.create_task(self.mesh.run(None if self.networks is None else self.networks.set_mesh))
                scan = partial(self.runner.report_oom_kills, self.cgroups.oom_kills)
                group.create_task(watch_oom_kills(self._clock, self.runner.has_tasks, scan))
                group.create_task(keep_reserve(self._node_file.reserve_bytes, self.runner, self.cgroups, self._clock))
                group.create_task(self.logs.run())
                group.create_task(self.logs.archive.run())
                group.create_task(self.logs.requests.run())
                if self.networks is not None:
                    group.create_task(self.names.run())
                    group.create_task(self.networks.run())
                    group.create_task(self.networks.end_confinements(self.runner.started_tasks))
                if self.image_collector is not None:
                    group.create_task(self.image_collector.run())
                if self.containers is not None:
                    group.create_task(self.containers.unsaved_files.run(self.runner))
                    group.create_task(self.containers.sent_files.run())
                    group.create_task(delete_expired_volumes(self.containers.volume_catalog, self._clock))
                if self.api is not None:
                    from swarmpy.worker.standalone.recovery import recover_execs_and_pauses, save_boot_marker

                    node_env = self._node_env
                    group.create_task(save_boot_marker(node_env.state_dir, node_env.boot_id, self.api.manager.ready))
                    group.create_task(self.api.containers.preparer.apparmor.ensure_loaded())
                    group.create_task(recover_execs_and_pauses(self.api))
                    group.create_task(self.api.manager.run())
                    group.create_task(self.api.attacher.run_interface_sync())
        finally:
            if self.containers is not None:
                await self.containers.close()
            self.logs.close()
            self.processes.close()
            self.ports.close()
            self.cgroups.close()

    @property
    def kernel_tables(self) -> tuple[KernelEndpointState, ...]:
        """The kernel tables that are kept in sync with the cluster's endpoints."""
        guard = () if self.guard is None else (self.guard,)
        if self.networks is None:
            # A node with an IPv6 data address has no task networks yet. Keep the mesh in sync anyway, because the mesh
            # can give the node an IPv4 address.
            return () if networking_unsupported_reason() else (self.mesh, *guard)
        return (self.mesh, *guard, *self.networks.balancing_tables)

    def set_network_keys(self, ring: KeyRing) -> None:
        """Install the cluster's keys for encrypted networks in the kernel."""
        if self.networks is not None:
            self.networks.keys.set_ring(ring)

    def set_data_path_port(self, port: int) -> None:
        """Use the cluster's port for tunnels to other nodes, unless the node's config file overrides it."""
        if self.networks is not None and not self._node_file.data_path_port:
            self.networks.set_vxlan_port(port)

    def with_own_data_path_port(self, settings: FirewallSettings) -> FirewallSettings:
        """Return the firewall settings with `data_path_port` overridden, if the node's config file sets that port."""
        port = self._node_file.data_path_port or settings.data_path_port
        return msgspec.structs.replace(settings, data_path_port=port)

    @contextmanager
    def use_name_server(self, name_server: Callable[[], str]) -> Iterator[None]:
        """Give new tasks the DNS server that `name_server` returns (`host:port` or empty) inside this context."""
        self._name_server = name_server
        try:
            yield
        finally:
            self._name_server = None

    def _make_port_pool(self) -> PortPool:
        return PortPool(
            self._node_env.data_addr,
            clock=self._clock,
            rng=self._rng,
            ephemeral=parse_ephemeral_range(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text()),
            published_on=next((a for a in self._published_on if ":" not in a), ""),
            public_address=self._node_env.public_addr,
        )

    def _make_runner(self, executors: Mapping[Runtime, Executor], records: ContainerRecordStore) -> TaskRunner:
        return TaskRunner(
            executors=executors,
            journal=self._journal,
            wait_for_disk=self._disks.wait_for_write,
            timers=self.timers,
            clock=self._clock,
            rng=self._rng,
            boot_id=self._node_env.boot_id,
            data_addr=self._node_env.data_addr,
            connections=self.networks.connections if self.networks is not None else no_connections,
            events=self._event_feed,
            # A standalone container's resources are not orphans, even while containerd is unavailable.
            is_kept=records.exists,
            keep_log=LogCatalog(self.logs, lambda: self.runner.service_tasks()).keep,  # noqa: PLW0108  # no runner yet
            starts=self._make_start_monitor(),
            own_files=None if self.containers is None else self.containers.own_files,
            contact=ManagerContact(self._clock, self._node_env.state_dir / "run"),
            guard_ports=self._guard_ports,
        )

    def _make_guard(self) -> PortGuard | None:
        """Return the guard of the node's ports; None without root, or if other machines cannot reach the node."""
        if networking_unsupported_reason() or ip_address(self._node_env.data_addr).is_loopback:
            return None

        def tasks() -> Iterator[LocalTask]:
            rows = self.runner.service_tasks().values()
            return (_local_task(task, status) for task, status in rows if not status.state.is_stopped)

        state_dir = self._node_env.state_dir
        saved, passes_ufw = load_endpoints(state_dir), self._publish_driver != NFTABLES
        record = state_dir / "run" / GUARDED_PORTS_FILE
        key, recovered = node_key(state_dir), self.runner.recovered
        on_admission = None if self.networks is None else self.networks.request_repair
        return PortGuard(key, record, saved, tasks, recovered, self._clock, on_admission, passes_ufw=passes_ufw)

    async def _guard_ports(self, task: Assignment, status: TaskStatus) -> None:
        if self.guard is not None:
            await self.guard.before_start(_local_task(task, status))

    async def _enforce_guard(self) -> bool:
        return self.guard is None or await self.guard.enforce()

    def _make_start_monitor(self) -> StartMonitor | None:
        if self.containers is None:
            return None
        from swarmpy.worker.task.start_monitor import StartMonitor
        from swarmpy.worker.volume.first_start import FirstStartRecords
        from swarmpy.worker.volume.users import written_volumes

        return StartMonitor(
            FirstStartRecords(self.containers.volumes),
            lambda task: written_volumes(task, self.facts()),
            self.containers.executor.network_namespace,
            lambda task_id: self.runner.is_live(task_id),  # noqa: PLW0108  # no runner yet
            self._clock,
        )

    def _make_executors(self) -> dict[Runtime, Executor]:
        """Return the executor for each runtime. If containers are unavailable, `machine.missing` has the reason."""
        executors: dict[Runtime, Executor] = {Runtime.PROCESS: self.process_executor}
        if self._containerd.socket is not None and self.networks is not None:
            from swarmpy.worker.executor.container.components import ContainerSubsystem

            self.containers = ContainerSubsystem(
                state_dir=self._node_env.state_dir,
                socket=self._containerd.socket,
                driver=self._containerd.driver,
                networks=self.networks,
                files=self._files,
                logs=self.logs,
                outputs=self._task_host,
                ports=self.ports,
                cgroups=self.cgroups,
                node=self.facts,
                tasks=self.tasks,
                processes=self.processes,
                clock=self._clock,
                rng=self._rng,
                file=self._node_file,
                on_volume_change=partial(self._publish_volume_event, asyncio.get_running_loop()),
                managers=self.connection,
                programs=self.programs,
                identity=self._identity,
            )
            executors[Runtime.CONTAINER] = self.containers.executor
        else:
            log.info("containers_unavailable", reason=self.machine.missing.get(Capability.CONTAINER, ""))
        return executors

    def _publish_volume_event(self, loop: asyncio.AbstractEventLoop, action: str, name: str, driver: str) -> None:
        """Publish a volume event from any thread."""
        loop.call_soon_threadsafe(partial(self.events.emit, "volume", action, name, driver=driver))

    def tasks(self) -> tuple[Assignment, ...]:
        """Return this node's service tasks and standalone containers, running or not."""
        from swarmpy.worker.standalone.lifecycle import to_assignment

        records = self.api.manager.records.values() if self.api is not None else ()
        return (*self.runner.assignments.values(), *map(to_assignment, records))

    def problems(self) -> tuple[str, ...]:
        """Return messages that describe known problems with programs, task networking and confinement."""
        apparmor = "" if self.containers is None else self.containers.preparer.apparmor.problem
        return (
            *self.programs.warnings(),
            *(() if self.networks is None else self.networks.problems),
            *filter(
                None,
                [apparmor, self.hostname.problem, self.mesh.problem, "" if self.guard is None else self.guard.problem],
            ),
        )

    def _load_local_networks(self) -> LocalNetworks:
        from swarmpy.worker.standalone.local.store import LocalNetworks

        return LocalNetworks(self._node_env.state_dir / "worker" / "networks")

    def _make_networks(self) -> NodeNetworks:
        from swarmpy.worker.network.link.paths import NodeNetworkConfig, load_vxlan_port
        from swarmpy.worker.network.networks import NodeNetworks
        from swarmpy.worker.network.view import ipv4_addresses
        from swarmpy.worker.network.wiring import no_macvlan_parent

        state_dir, local = self._node_env.state_dir, self.local_networks
        port = self._node_file.data_path_port or load_vxlan_port(state_dir)
        underlay = next(iter(ipv4_addresses([self._node_env.underlay_addr])), None)
        config = NodeNetworkConfig(
            state_dir, node_key(state_dir), IPv4Address(self._node_env.data_addr), port, underlay
        )
        return NodeNetworks(
            config,
            names=self.names,
            clock=self._clock,
            rng=self._rng,
            dnat_addresses=self._published_on if self._uses_nftables_for_ports() else (),
            respects_firewalls=self._publish_driver == AUTO,
            peers=self._peers,
            gateways=tuple if local is None else local.gateways,
            parent_of=no_macvlan_parent if local is None else local.parent_interface,
            mesh=self.mesh.layout,
            saved_endpoints=partial(load_endpoints, state_dir),
            saved_ports=held_ports(self._journal, self._node_env.boot_id),
            enforce_guard=self._enforce_guard,
            admission=lambda: None if self.guard is None else self.guard.admission,
        )

    def _uses_nftables_for_ports(self) -> bool:
        """Return whether nftables forwards published ports.

        In auto mode, a node with a loopback address does not use nftables, because it shares its machine with other
        nodes.
        """
        is_only_node = not IPv4Address(self._node_env.data_addr).is_loopback
        return self._publish_driver == NFTABLES or (self._publish_driver == AUTO and is_only_node)

    def _peers(self) -> tuple[str, ...]:
        """Return the addresses of this node and of the managers."""
        identity = self._identity()
        managers = (parse_address(manager, "the manager").host for manager in (identity.managers if identity else ()))
        return (self._node_env.addr, self._node_env.data_addr, self._node_env.public_addr, *managers)

    @cached_property
    def _event_feed(self) -> ContainerEventPublisher | None:
        if self.containers is None:
            return None
        from swarmpy.worker.standalone.wiring import build_event_feed

        return build_event_feed(self.containers, self.events, self._clock)

    def _make_api(self, records: ContainerRecordStore) -> ContainerApi | None:
        """Return the API for standalone containers, or None if this node cannot run containers."""
        if self.containers is None or self.local_networks is None or self._event_feed is None:
            return None
        from swarmpy.worker.standalone.wiring import build_container_api

        node_env = self._node_env
        return build_container_api(
            self.containers,
            records=records,
            local=self.local_networks,
            state_dir=node_env.state_dir,
            boot_id=node_env.boot_id,
            runner=self.runner,
            timers=self.timers,
            logs=self.logs,
            event_feed=self._event_feed,
            clock=self._clock,
            rng=self._rng,
        )

    @cached_property
    def image_collector(self) -> ImageGarbageCollector | None:
        """The garbage collector of images; None if it is turned off or the node runs no containers."""
        if self.containers is None or not self._node_file.image_gc.enabled:
            return None
        from swarmpy.worker.image import collector

        return collector.ImageGarbageCollector(
            self._node_file.image_gc,
            self.containers.images.open,
            partial(collector.query_service_images, self.connection),
            partial(collector.query_expired_images, self.connection),
            collector.ContainerdDiskMeter(self.containers.client, self._clock).used_percent,
            self.events,
            self._clock,
        )

    @cached_property
    def image_copies(self) -> ImageCopies | None:
        """This node's copies of the images that were uploaded to the swarm; None if the node runs no containers."""
        if (parts := self.containers) is None:
            return None
        from swarmpy.worker.holder.copies import ImageCopies

        return ImageCopies(parts.client, parts.images.open, parts.peers, self.connection, self._clock)

    @cached_property
    def volume_peer(self) -> VolumePeerServicer:
        """The gRPC service that sends a volume's data directly to the node to which the volume is being moved."""
        from swarmpy.worker.volume.peers import VolumePeerServicer

        return VolumePeerServicer(self._identity)

    @asynccontextmanager
    async def serve_images(self, identity: Callable[[], Identity]) -> AsyncIterator[int]:
        """During the block, let other nodes fetch uploaded images and volumes that are being moved.

        Yield the server's port, or 0 if there is no server.
        """
        if self.containers is None or (copies := self.image_copies) is None:
            yield 0
            return
        from swarmpy.worker.holder.server import ImagePeerServicer, serve_peers

        await self.runner.recovered.wait()
        taken = {port.port for status in self.runner.statuses.values() for port in status.host_ports}
        servicer = ImagePeerServicer(self.containers.client, self.connection, identity().cluster_id, copies.report)
        async with serve_peers(servicer, self.volume_peer, identity, self._node_env.data_addr, taken) as port:
            yield port

    @cached_property
    def process_executor(self) -> ProcessExecutor:
        return ProcessExecutor(
            connection=self._task_host,
            directories=TaskDirectories(self._node_env.state_dir / "tasks"),
            logs=self.logs,
            ports=self.ports,
            cgroups=self.cgroups,
            files=self._files,
            node=self.facts,
            may_switch=self.machine.may_switch_user,
            networks=self.networks,
        )

    def facts(self) -> NodeInfoForTasks:
        """Return the current node details that are exposed to tasks."""
        machine, name_server = self._machine, self._name_server() if self._name_server else ""
        node_id = identity.node_id if (identity := self._identity()) else ""
        return NodeInfoForTasks(node_id, self.hostname.value, machine.platform, self._node_env.data_addr, name_server)

    async def ping_task_host(self) -> None:
        """Raise `SwarmError` unless the task host responds."""
        await self._task_host.host.tasks()

    async def _connect_task_host(self, on_exit: Callable[[TaskExit], None]) -> TaskHostClient:
        return await TaskHostClient.connect(task_host_socket(self._node_env.state_dir), on_exit)


def _local_task(task: Assignment, status: TaskStatus) -> LocalTask:
    is_plain_process = task.version.task.runtime is Runtime.PROCESS and not has_own_network(task)
    return LocalTask(task.id, task.service_id, status.host_ports, is_plain_process, task.version.ports)


def node_key(state_dir: Path) -> str:
    """Return a key that distinguishes this node's cgroups, links and tables from other nodes' on the machine."""
    return hex_digest(str(state_dir.resolve()))[:12]


def read_publish_driver(state_dir: Path) -> str:
    """Return the driver for published ports that swarmpyd was configured with."""
    try:
        return (state_dir / "run" / PUBLISHING_RECORD).read_text().strip()
    except OSError:
        return ""


def _make_cgroups(node_env: NodeEnvironment, clock: Clock) -> CgroupManager:
    """Return this node's cgroups, which are named after its node key.

    Their paths are written to a file, so that swarmpyd can remove them when it shuts the node down with its tasks.
    """
    mountinfo = Path("/proc/self/mountinfo").read_text()
    mounted = find_hierarchies(mountinfo, lambda mount: (mount / "cgroup.controllers").read_text())
    cgroups = CgroupManager(mounted, node_key(node_env.state_dir), clock, others=find_cgroup_mounts(mountinfo))
    record = "".join(f"{directory}\n" for directory in cgroups.directories)
    try:
        write_atomic(node_env.state_dir / "run" / CGROUPS_RECORD, record.encode())
    except SwarmError as error:
        log.warning("cgroups_record_write_failed", reason=error.message)  # disk full: empty cgroups may be left behind
    return cgroups
