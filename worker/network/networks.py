"""The worker's networking API: attaches tasks to networks and publishes their ports.

The host is not modified until the first task is attached, so a node with only process tasks has no links or nftables
tables.
"""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

import msgspec
import structlog

from swarmpy.daemon.node_address import default_source
from swarmpy.daemon.node_file import read_node_file
from swarmpy.daemon.publish_drivers import FORWARDED_PORTS_FILE
from swarmpy.errors import SwarmError, precondition
from swarmpy.linux.interface_addresses import lasting_addresses
from swarmpy.model.networking import network
from swarmpy.model.networking.endpoints import EndpointsUpdate, HostPort
from swarmpy.util.addresses import VXLAN_PORT
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.dataplane.protocol import TaskNamespace
from swarmpy.worker.network import task_liveness
from swarmpy.worker.network.attachment import (
    EMPTY_RESOLV_CONF,
    Attachment,
    ResolvConf,
    make_attachment,
    parse_resolv_conf,
    task_resolv_conf,
)
from swarmpy.worker.network.connections import count_connections
from swarmpy.worker.network.kernel_sync import KernelNetworkSync
from swarmpy.worker.network.kernel_thread import NetworkThread
from swarmpy.worker.network.keys import NetworkKeySync
from swarmpy.worker.network.link.forwarding import Neighbour
from swarmpy.worker.network.link.paths import NodeNetworkConfig, save_vxlan_port
from swarmpy.worker.network.link.pool import POOLS, SubnetConstraints
from swarmpy.worker.network.lost_tasks import LostTaskMonitor
from swarmpy.worker.network.mesh.guard_sync import MeshGuardSync
from swarmpy.worker.network.mesh.layout import MeshLayout
from swarmpy.worker.network.peers.overlay import OverlayProber
from swarmpy.worker.network.pending_connects import ConnectionSweeper
from swarmpy.worker.network.port_publisher import DnatRoute, PortPublisher
from swarmpy.worker.network.records import DnatRouteRecord, StoredNetwork, TaskNetworkConfigStore
from swarmpy.worker.network.snapshot import PrivatePort, VipUpdate
from swarmpy.worker.network.view import NetworkView, TaskAddress
from swarmpy.worker.network.wiring import (
    TaskNetworkConfig,
    no_macvlan_parent,
    plan_ports,
    plan_rewiring,
    plan_wiring,
    public_node_ports,
    task_namespace,
    with_ipv6_choices,
)

if TYPE_CHECKING:
    from swarmpy.worker.machine.netfilter.table import NftTable
    from swarmpy.worker.network.connection_reset import KernelConnections
    from swarmpy.worker.network.host_network import HostNetwork

HOST_RESOLV_CONF: Final = Path("/etc/resolv.conf")
REPAIR_DELAY_S: Final = 1.0
IPV6_RETRY_S: Final = 5.0
CONFINEMENT_CHECK_INTERVAL_S: Final = 0.5
_log = structlog.get_logger()


class TaskDnsRegistry(Protocol):
    """Registers task namespaces for DNS (see `swarmpy.worker.dataplane.task_dns_client.TaskDnsClient`)."""

    async def serve(self, namespace: TaskNamespace) -> str: ...
    def erase(self, task_id: str) -> None: ...
    def replace(self, namespaces: Iterable[TaskNamespace]) -> None: ...


class NodeNetworks:
    """The networks of one node. Methods are idempotent, and wait until `run` has opened the network thread.

    While the node is in a cluster, feed the endpoint updates to `kernel_sync`.

    Args:
        resolv_conf: the host's resolv.conf, re-read for each task.
        dnat_addresses: the default addresses of published ports, if the kernel should load-balance them.
            `publishing` must then be fed the endpoint updates too.
        respects_firewalls: leave ports to the userspace load balancer if a host firewall guards them.
        peers: returns the addresses of managers and of this node, which the task subnet must avoid.
        gateways: returns the gateway address and subnet of each node-local network.
        parent_of: returns the macvlan parent interface set by a named node-local network configuration, or "".
        mesh: the node's saved mesh settings, which reattached tasks need before `set_mesh` is called.
        saved_endpoints: reads the endpoints that the data plane has saved.
        saved_ports: the tasks that a previous worker left, with their host ports.
        enforce_guard: installs the rules that restrict published ports, and returns whether they are in force.
        admission: returns the guard's rules for the tables that forward ports. Call `request_repair` on a change.
    """

    def __init__(
        self,
        config: NodeNetworkConfig,
        *,
        names: TaskDnsRegistry,
        clock: Clock,
        rng: random.Random,
        resolv_conf: Path = HOST_RESOLV_CONF,
        dnat_addresses: Sequence[str] = (),
        respects_firewalls: bool = False,
        peers: Callable[[], Iterable[str]] = tuple,
        gateways: Callable[[], Iterable[IPv4Interface]] = tuple,
        parent_of: Callable[[str], str] = no_macvlan_parent,
        mesh: MeshLayout | None = None,
        saved_endpoints: Callable[[], EndpointsUpdate] | None = None,
        saved_ports: Iterable[tuple[Assignment, tuple[HostPort, ...]]] = (),
        enforce_guard: Callable[[], Awaitable[bool]] | None = None,
        admission: Callable[[], NftTable | None] = lambda: None,
    ) -> None:
        self._config = config
        self._clock, self._rng = clock, rng
        self._names = names
        self._gateways, self._parent_of = gateways, parent_of
        self._resolv_conf = resolv_conf
        self._peers = peers
        self._saved_endpoints, self._enforce_guard, self._admission = saved_endpoints, enforce_guard, admission
        self._networks_mesh = mesh
        self._records = TaskNetworkConfigStore(config.wiring)
        self._ports = {task.id: plan_ports(task, ports) for task, ports in (saved_ports if self._records.rows else ())}
        self._leaving: set[str] = set()
        self._rewiring: set[str] = set()
        self._withdrawn: set[str] = set()
        self._thread = NetworkThread(self._open, clock)
        self._repair_needed = asyncio.Event()
        self._ipv6_check_needed, self._has_confined = asyncio.Event(), asyncio.Event()
        self._dnat_record_path = config.state_dir / "run" / FORWARDED_PORTS_FILE
        address = str(config.data_address)
        self.lost_tasks: LostTaskMonitor = LostTaskMonitor(lambda: self.kernel_sync.view, self._task_connections, clock)
        self.kernel_sync: KernelNetworkSync = KernelNetworkSync(address, self._records, clock, self._on_view_changed)
        self._pending_connects = ConnectionSweeper(
            lambda: self.kernel_sync.view.avoided_addresses(),  # noqa: PLW0108  # the view is replaced
            lambda addresses: self._task_connections().redirect_connects(addresses),
            clock,
            "pending connects",
        )
        self._former_primaries = ConnectionSweeper(
            lambda: self.kernel_sync.view.former_primaries(),  # noqa: PLW0108  # the view is replaced
            self._reset_clients,
            clock,
            "former primary",
        )
        self._problems_checked = asyncio.Event()
        self._guards = MeshGuardSync(
            config.key, mesh, lambda: self.kernel_sync.view, self._saved_view, self._problems_checked.set, clock
        )
        self.keys = NetworkKeySync(self._thread, clock)
        self._respects_firewalls = respects_firewalls
        self.publishing = self._make_publisher(dnat_addresses) if dnat_addresses else None

    def _make_publisher(self, addresses: Sequence[str]) -> PortPublisher:
        probe = partial(task_liveness.probe_ports, source=str(self._config.data_address), clock=self._clock)
        return PortPublisher(addresses, self._clock, probe, DnatRouteRecord(self._dnat_record_path))

    @property
    def balancing_tables(self) -> tuple[KernelNetworkSync | PortPublisher, ...]:
        """The receivers of endpoint updates that make the kernel send traffic to tasks."""
        return (self.kernel_sync,) if self.publishing is None else (self.kernel_sync, self.publishing)

    @cached_property
    def overlays(self) -> OverlayProber:
        """The prober of the paths from this node's tasks to those of other nodes."""
        wirings, namespace = self._records.rows.values, self._config.namespace
        return OverlayProber(lambda: self.kernel_sync.view, wirings, namespace, self._clock, self._rng)

    @property
    def problems(self) -> tuple[str, ...]:
        """Messages describing known problems that block task traffic."""
        return (*self._thread.problems, *self._guards.problems)

    async def wait_for_check(self) -> None:
        """Wait until the host has been checked again, after which `problems` may have changed."""
        await self._problems_checked.wait()
        self._problems_checked.clear()

    async def _relay_checks(self) -> None:
        while True:
            await self._thread.wait_for_check()
            self._problems_checked.set()

    async def set_mesh(self, mesh: MeshLayout | None) -> None:
        """Install or update the mesh's route and firewall rules, and adapt the networks. None removes the rules.

        Call this before the WireGuard device is created, and then periodically. Pass None only after the device has
        been deleted.

        Raises:
            SwarmError: the kernel rejects a change. Call it again later.
        """
        await self._guards.set_layout(mesh)
        # Skip this if the network thread is not open, so that the mesh does not wait for it. The thread reads the
        # mesh's layout when it opens.
        if mesh != self._networks_mesh and self._thread.is_open:
            wirings = [row for row in self._records.rows.values() if row.task_id not in self._rewiring | self._leaving]
            await self._thread.submit(lambda machine: machine.set_mesh(mesh, wirings))
            self._networks_mesh = mesh

    async def run(self) -> None:
        """Maintain links and tables until cancelled. They stay in the kernel afterwards."""
        is_restarted = self._has_attached_tasks() or self._dnat_record_path.exists()
        if is_restarted or any(self._gateways()):
            self._thread.request_open()
        self._names.replace(row for row in map(self._dns_registration, self._records.rows.values()) if row is not None)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_thread())
            group.create_task(self._repair_links())
            group.create_task(self._follow_ipv6_choices())
            group.create_task(self.kernel_sync.run(self))
            group.create_task(self.keys.run())
            group.create_task(self._guards.run())
            group.create_task(self._relay_checks())
            group.create_task(self.lost_tasks.run(is_restarted=is_restarted))
            group.create_task(self._pending_connects.run())
            group.create_task(self._former_primaries.run())
            if self.publishing is not None:
                group.create_task(self.publishing.run(self))

    async def _run_thread(self) -> None:
        if self._enforce_guard is not None:
            await self._enforce_guard()  # no port is forwarded before its restrictions are known
        await self._thread.run(self._opened)

    def request_repair(self) -> None:
        """Bring the host's tables up to date soon."""
        self._thread.request_repair()

    def _on_view_changed(self) -> None:
        self._ipv6_check_needed.set()
        self.lost_tasks.wake()
        self._guards.wake()
        self._pending_connects.wake()
        self._former_primaries.wake()

    def _task_connections(self) -> KernelConnections:
        # Imported lazily, because it is needed only after a node has been lost, or a primary has changed.
        from swarmpy.worker.network.connection_reset import KernelConnections, LocalNamespace

        namespaces = (
            LocalNamespace(self._config.namespace(w.task_id), w.networks, w.service_id)
            for w in self._records.rows.values()
        )
        address = str(self._config.data_address)
        return KernelConnections(namespaces, address, self._clock, forwards_ports=self.publishing is not None)

    async def _reset_clients(self, addresses: Collection[TaskAddress]) -> int:
        """Reset the clients of former primaries. A published port leads straight to a container on this node."""
        connections = self._task_connections()
        count = await connections.reset_clients(addresses)
        if own := [address for address in addresses if address.port and address.task_id in self._records.rows]:
            inner = await self._thread.submit(lambda machine: machine.kernel_ports.container_addresses(own))
            count += await connections.reset_forwarded(inner)
        return count

    def _opened(self) -> None:
        self.kernel_sync.resync()
        if self.publishing is not None:
            self.publishing.resync()
        self._repair_needed.set()

    def set_vxlan_port(self, port: int) -> None:
        """Set the VXLAN port (0 for the default).

        A cluster's port never changes, and is known before the first tunnel is created.
        """
        port = port or VXLAN_PORT
        if port != self._config.vxlan_port:
            save_vxlan_port(self._config.state_dir, port)
            self._config = replace(self._config, vxlan_port=port)
            self._thread.reopen()

    async def _repair_links(self) -> None:
        """Repair the links of the tasks that a previous worker started, one task at a time.

        The repair is delayed so that the nftables tables are synced first, because draining a task anywhere in the
        cluster waits for that sync. The repair is not urgent: links outlive the worker, so a link is missing only if
        another program deleted it.
        """
        while True:
            await self._repair_needed.wait()
            self._repair_needed.clear()
            await self._clock.sleep(REPAIR_DELAY_S)
            try:
                for task_id in [*self._records.rows]:
                    wiring = self._records.rows.get(task_id)
                    # Skip a task whose networks are being changed. That change creates the task's links, and the task's
                    # record still lists links that are being removed.
                    if wiring is not None and task_id not in self._rewiring:
                        await self._thread.submit(partial(_repair_task_links, wiring))
            except SwarmError:
                continue  # the thread was closed; reopening it triggers another repair

    async def _follow_ipv6_choices(self) -> None:
        """Turn IPv6 on or off in running tasks when the setting of one of their networks changes."""
        while True:
            await self._ipv6_check_needed.wait()
            self._ipv6_check_needed.clear()
            for task_id in [*self._records.rows]:
                old = self._records.rows.get(task_id)
                if old is None or task_id in self._rewiring or task_id in self._leaving:
                    continue
                if (wiring := with_ipv6_choices(old, self.kernel_sync.view.networks)) is not old:
                    try:
                        self._records.save(wiring)
                        await self._thread.submit(partial(_repair_task_links, wiring))
                    # The disk is full, or the network thread is closed and will repair the links when it reopens.
                    except SwarmError as error:
                        _log.warning("task_ipv6_change_failed", task=task_id, error=error.message)
                        await self._clock.sleep(IPV6_RETRY_S)
                        self._ipv6_check_needed.set()
                        break

    async def end_confinements(self, started_tasks: Callable[[], Iterable[Assignment]]) -> None:
        """Give running tasks their outbound access once their drill or isolation has ended. Runs until cancelled."""
        while True:
            self._has_confined.clear()
            while confined := {task_id for task_id, wiring in self._records.rows.items() if wiring.is_confined}:
                for task in [task for task in started_tasks() if task.id in confined and not task.is_confined]:
                    try:
                        await self.update_interfaces(task)
                    except SwarmError as error:
                        _log.warning("task_confinement_not_ended", task=task.id, error=error.message)
                await self._clock.sleep(CONFINEMENT_CHECK_INTERVAL_S)
            await self._has_confined.wait()

    def _plan_wiring(self, assignment: Assignment) -> TaskNetworkConfig:
        """Plan a task's links. IPv6 settings come from the endpoint updates, which are newer than the assignment."""
        return with_ipv6_choices(plan_wiring(assignment, self._parent_of), self.kernel_sync.view.networks)

    async def attach(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> Attachment:
        """Create the task's namespace and links, and publish its ports on the node.

        Raises:
            SwarmError: FAILED_PRECONDITION if this node cannot join a network; UNAVAILABLE for a temporary failure.
        """
        container = assignment.version.task.container
        machine = await asyncio.to_thread(self._host_resolver)
        if any(joined.target == network.HOST for joined in assignment.version.task.networks):
            options = container.dns_options or machine.options
            resolver = ResolvConf(container.dns or machine.servers, container.dns_search or machine.search, options)
            own = str(self._config.data_address)
            return Attachment("", own, resolver, node=own)
        lacks_ipv4 = await asyncio.to_thread(_has_only_ipv6)
        wiring = msgspec.structs.replace(self._plan_wiring(assignment), node_lacks_ipv4=lacks_ipv4)
        if earlier := self._records.rows.get(assignment.id):  # COMPAT(0.11.0): 0.9.0 may have begun the preparation
            wiring = msgspec.structs.replace(wiring, name_port=earlier.name_port)
        await self._thread.open()
        self._leaving.discard(assignment.id)
        self._records.save(wiring)
        snapshot = self.kernel_sync.snapshot_for(wiring)
        veth = await self._thread.submit(lambda machine: machine.attach(wiring, snapshot))
        if veth is None:
            return Attachment(str(self._config.namespace(assignment.id)), "")
        address, forwarded = veth.address.ip, plan_ports(assignment, host_ports)
        published = await self._thread.submit(lambda machine: machine.publish(address, forwarded))
        self._ports[assignment.id] = forwarded
        if ports := public_node_ports(published):
            wiring = msgspec.structs.replace(wiring, ports=ports)
            self._records.save(wiring)
        self._ipv6_check_needed.set()  # a network's IPv6 setting may have changed meanwhile
        registration = self._dns_registration(wiring)
        assert registration is not None, "a task with an egress link must have a DNS server"
        await self._names.serve(registration)
        if wiring.is_confined:
            self._has_confined.set()
        return make_attachment(wiring, veth, task_resolv_conf(container, machine))

    def mark_shared(self, task_id: str) -> None:
        """Record that another container will share the task's network namespace, if it has one."""
        wiring = self._records.rows.get(task_id)
        if wiring is not None:
            self._records.save(msgspec.structs.replace(wiring, shared=True))

    async def update_interfaces(self, assignment: Assignment) -> Attachment | None:
        """Update a running task's links to match its assignment. Return None if nothing changed.

        Raises:
            SwarmError: FAILED_PRECONDITION if it has no network namespace; UNAVAILABLE for a temporary failure.
        """
        old = self._records.rows.get(assignment.id)
        if old is None or not old.way_out:
            raise precondition(
                f"{assignment.name} has no network namespace of its own, so it cannot be connected to other networks"
            )
        wiring = plan_rewiring(old, self._plan_wiring(assignment))
        if wiring == old:
            return None
        await self._thread.open()
        self._check_attached(old)
        # Record both the old and the new links until the change is complete. After a crash, the next worker then knows
        # every link that may exist.
        leaving = tuple(link for link in old.links if link not in wiring.links)
        enclosed = old.enclosed or wiring.enclosed
        both = msgspec.structs.replace(
            wiring, links=(*wiring.links, *leaving), enclosed=enclosed, is_confined=old.is_confined
        )
        self._records.save(both)
        snapshot = self.kernel_sync.snapshot_for(wiring)
        self._rewiring.add(assignment.id)
        try:
            veth = await self._thread.submit(lambda machine: machine.rewire(old, wiring, snapshot))
            self._check_attached(both)  # if the task has ended, its new links were deleted with its namespace
            self._records.save(wiring)
        finally:
            self._rewiring.discard(assignment.id)
        unused = [n for n in set(old.networks) - set(wiring.networks) if self._is_unused(n)]
        if unused:
            await self._thread.submit(lambda machine: machine.remove_networks(unused))
        registration = self._dns_registration(wiring)
        assert registration is not None, "a task with an egress link must have a DNS server"
        await self._names.serve(registration)
        machine_resolver = await asyncio.to_thread(self._host_resolver)
        return make_attachment(wiring, veth, task_resolv_conf(assignment.version.task.container, machine_resolver))

    async def detach(self, task_id: str) -> None:
        """Unpublish the task's ports, and remove its namespace and links. Unknown tasks are ignored."""
        if task_id not in self._records.rows and not self._config.namespace(task_id).exists():
            return
        self._names.erase(task_id)
        if self._thread.is_requested or self._has_attached_tasks():
            await self._thread.open()
            self._leaving.add(task_id)
            wiring = self._records.rows.get(task_id)
            if wiring is not None and wiring.shared:
                await self._thread.submit(lambda machine: machine.delete_links(wiring))
            # Do not await between these two lines. A task that joins one of the unused networks later is then queued on
            # the network thread after that network's removal.
            unused = self._unused_after(task_id)
            await self._thread.submit(lambda machine: machine.detach(task_id, unused))
        self._records.delete(task_id)
        self._ports.pop(task_id, None)
        self._leaving.discard(task_id)
        self._withdrawn.discard(task_id)

    async def sweep(self, is_held: Callable[[str], bool]) -> None:
        """Remove the leftovers of tasks for which `is_held` is false. Never raises."""
        if not self._thread.is_requested and not self._has_attached_tasks():
            return
        try:
            for task_id in [t for t in self._records.rows if not is_held(t)]:
                await self.detach(task_id)
            await self._thread.open()
            await self._thread.submit(lambda machine: machine.sweep(is_held, self._records.networks))
        except SwarmError as error:
            _log.warning("network_sweep_failed", error=error.message)

    async def occupied_subnets(self) -> frozenset[IPv4Network]:
        """Return the subnets in use: this node's task subnet, known cluster networks, and the host's own networks.

        A node-local network that overlapped one of these subnets would make that subnet unreachable from the host. This
        method raises the same errors as `bridge`.
        """
        own = (await self.bridge()).network
        host_networks = await self._thread.submit(lambda machine: machine.links.connected_networks())
        mesh = () if self._guards.layout is None else (self._guards.layout.subnet,)
        return host_networks.union((own, *mesh, *self.kernel_sync.subnet_constraints((), ()).networks))

    async def bridge(self) -> IPv4Interface:
        """Return the gateway address and subnet of this node's containers, choosing them on first use.

        Raises:
            SwarmError: UNAVAILABLE if the network thread cannot be opened.
        """
        await self._thread.open()
        return await self._thread.submit(lambda machine: machine.links.gateway().address)

    async def free_subnet(self) -> IPv4Network:
        """Return a subnet from the node's address pools that is not known to be in use.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if there is none; UNAVAILABLE if the network thread cannot be opened.
        """
        pools = read_node_file(self._config.state_dir).address_pools
        used = (*self._subnet_constraints(pools).avoid, *await self.occupied_subnets())
        return await self._thread.submit(lambda machine: machine.links.free_subnet(used, pools or POOLS))

    async def sync_gateways(self) -> None:
        """Sync the host's gateway addresses with the current node-local networks. Never raises."""
        gateways = frozenset(self._gateways())
        try:
            await self._thread.open()
            await self._thread.submit(lambda machine: machine.set_gateways(gateways))
        except SwarmError as error:
            _log.warning("gateway_sync_failed", error=error.message)

    async def connections(self, task_ids: Iterable[str]) -> Mapping[str, int]:
        """Count the inbound connections of draining tasks. Tasks that cannot be inspected are omitted.

        The first call for a task also unpublishes its ports, so existing connections continue but no new ones arrive.
        """
        rows = {task_id: self._records.rows.get(task_id) for task_id in task_ids}
        wirings = [wiring for wiring in rows.values() if wiring is not None]
        withdrawn = [w.task_id for w in wirings if w.way_out and w.task_id not in self._withdrawn]
        if withdrawn:
            try:
                await self._thread.open()
                await self._thread.submit(lambda machine: machine.unpublish(withdrawn))
            except SwarmError as error:
                _log.warning("port_unpublish_failed", tasks=withdrawn, error=error.message)
                return {}
            self._withdrawn.update(withdrawn)
        namespaces = {wiring.task_id: self._config.namespace(wiring.task_id) for wiring in wirings}
        return {**dict.fromkeys(rows.keys() - namespaces, 0), **await asyncio.to_thread(count_connections, namespaces)}

    async def apply_changes(
        self,
        neighbours: Mapping[str, tuple[Neighbour, ...]],
        vip_updates: Iterable[VipUpdate],
        nodes: frozenset[IPv4Address] | None,
        private_ports: frozenset[PrivatePort] | None,
    ) -> frozenset[str]:
        """Apply endpoint changes, and return the IDs of tasks whose VIP table could not be updated."""
        await self._thread.open()
        return await self._thread.submit(
            lambda machine: machine.apply_changes(neighbours, vip_updates, nodes, private_ports)
        )

    async def set_ports(
        self, routes: Mapping[task_liveness.PortAddress, tuple[task_liveness.PortAddress, ...]]
    ) -> None:
        """Set all published ports that the kernel load-balances.

        If the network thread is not open yet, the ports are set once it opens.
        """
        if routes and self._enforce_guard is not None and not await self._enforce_guard():
            routes = {}  # the load balancer checks and marks its clients itself
        if not routes and not self._dnat_record_path.exists():
            return  # do not touch the host until there is a port
        self._thread.request_open()
        await self._thread.submit(lambda machine: machine.kernel_ports.set_ports(routes))

    async def routes_in_use(self, routes: Iterable[DnatRoute]) -> frozenset[DnatRoute]:
        """Return the DNAT routes in `routes` that still have connections."""
        route_list = tuple(routes)
        return await self._thread.submit(lambda machine: machine.kernel_ports.routes_in_use(route_list))

    async def cleanup_step(self) -> bool:
        """Do one step of deferred cleanup, and return whether more remains."""
        try:
            return await self._thread.submit(lambda machine: machine.cleanup_step())
        except SwarmError:
            return False  # the network thread is not open, and reopening it triggers a full resync

    def _open(self) -> HostNetwork:
        """Create the `HostNetwork` and reuse existing kernel state. Runs on the network thread."""
        # Imported lazily, so that a worker without networked tasks starts faster and uses less memory.
        from swarmpy.worker.network.host_network import HostNetwork

        with suppress(OSError):  # if the disk is full, the first `attach` tries again to create the directory
            self._config.wiring.mkdir(parents=True, exist_ok=True)
        pools = read_node_file(self._config.state_dir).address_pools
        self._networks_mesh = mesh = self._guards.layout
        ports = {task_id: ports for task_id, ports in self._ports.copy().items() if task_id not in self._withdrawn}
        saved, wirings = self._saved_view(), tuple(self._records.rows.values())
        stored = StoredNetwork(wirings, ports, frozenset(self._gateways()), saved.nodes, saved.private_ports)
        constraints = self._subnet_constraints(pools)
        machine = HostNetwork(self._config, self._clock, self._rng, constraints, mesh, stored, self._admission)
        machine.kernel_ports.respects_firewalls = self._respects_firewalls
        machine.set_gateways(stored.gateways)
        machine.ipsec.set_keys(self.keys.ring)
        machine.reattach(wirings)
        if self.publishing is None:
            machine.kernel_ports.remove()  # a killed worker may have left DNAT rules behind
        return machine

    def _saved_view(self) -> NetworkView:
        view = NetworkView(str(self._config.data_address))
        if self._saved_endpoints is not None:
            view.apply(self._saved_endpoints())
        return view

    def _subnet_constraints(self, pools: tuple[IPv4Network, ...]) -> SubnetConstraints:
        return self.kernel_sync.subnet_constraints(
            pools, self._peers(), (gateway.network for gateway in self._gateways())
        )

    def _unused_after(self, task_id: str) -> list[str]:
        """Return the networks that will be unused once this task and the other departing tasks have left."""
        wiring = self._records.rows.get(task_id)
        return [n for n in wiring.networks if self._is_unused(n)] if wiring else []

    def _is_unused(self, network_id: str) -> bool:
        return self._leaving.issuperset(self._records.tasks_on(network_id))

    def _check_attached(self, wiring: TaskNetworkConfig) -> None:
        """Check that a task is still attached with this network configuration.

        Raises:
            SwarmError: FAILED_PRECONDITION if the task has ended and its namespace is being removed.
        """
        if wiring.task_id in self._leaving or self._records.rows.get(wiring.task_id) != wiring:
            raise precondition("the container exited during the operation")

    def _dns_registration(self, wiring: TaskNetworkConfig) -> TaskNamespace | None:
        return task_namespace(wiring, self._config.namespace(wiring.task_id))

    def _has_attached_tasks(self) -> bool:
        """Return whether any task has been attached since the host booted."""
        return any(next(d.iterdir(), None) for d in (self._config.leases, self._config.netns_directory) if d.is_dir())

    def _host_resolver(self) -> ResolvConf:
        try:
            return parse_resolv_conf(self._resolv_conf.read_text("utf-8", "replace"))
        except OSError:
            return EMPTY_RESOLV_CONF


def _has_only_ipv6() -> bool:
    """Return whether the host has an IPv6 address that other machines can use, but no default route for IPv4."""
    return not default_source(socket.AF_INET) and any(":" in address for address in lasting_addresses())


def _repair_task_links(wiring: TaskNetworkConfig, machine: HostNetwork) -> None:
    machine.repair_links(wiring)
