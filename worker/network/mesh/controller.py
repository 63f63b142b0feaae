"""The mesh's controller on a node: follows the managers' updates, keeps the tunnel up, and switches the data address.

A reconcile pass runs before the worker serves anything, after each change, and every second to repair drift. Its order
is: key, guards (the route and firewall rules that keep mesh traffic inside WireGuard), device and peers, state on disk,
data address. So no packet for the mesh can leave unencrypted, and a node whose processes use its mesh address can
always bring that address up again by itself.

The modules that touch the kernel are imported only in a swarm with a mesh.
"""

from __future__ import annotations

import asyncio
import shutil
import socket
from collections.abc import Awaitable, Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

import structlog
from msgspec.structs import replace

from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.daemon.node_address import is_local_address
from swarmpy.daemon.node_file import read_node_file
from swarmpy.daemon.wireguard_go import MESH_DIRECTORY
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.networking.mesh import MeshConfig, MeshDriver, MeshPeer, MeshReport
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.clock import Clock, until_tick_s, wait_with_timeout
from swarmpy.util.files import make_directory
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.network.link import names
from swarmpy.worker.network.mesh import support
from swarmpy.worker.network.mesh.layout import MeshLayout
from swarmpy.worker.network.mesh.state import MeshFiles, MeshState

if TYPE_CHECKING:
    from swarmpy.worker.machine.netfilter.table import TableSync
    from swarmpy.worker.network.mesh.tunnel import MeshTunnel

CHECK_INTERVAL_S: Final = 1.0
JOINING_CHECK_INTERVAL_S: Final = 0.1
"""The check interval while a joining node waits for its first handshake. It is short because the user waits too."""
LONE_CHECK_INTERVAL_S: Final = 5.0
"""The check interval when the mesh works but has no peers, so that there are no endpoints to try."""
IDLE_CHECK_INTERVAL_S: Final = 10.0
"""The check interval in a swarm without a mesh. These checks notice when missing WireGuard tools have been installed.
"""
SAVE_WAIT_S: Final = 5.0
"""How long a pass waits for a stalled disk before it continues with the state in memory."""
PROBLEM_DELAY_S: Final = 1.5
"""How long reconcile passes must keep failing before that is reported to the managers. A report restarts the session.
"""
HANDSHAKE_TIMEOUT_S: Final = 15.0
JOIN_TIMEOUT_S: Final = 60.0
PAUSE_S: Final = 15.0
"""How long a machine goes without WireGuard peers after the managers reject it as a possible clone of another node.

Each rejected session extends the pause. A clone is rejected more often than this, so it stays paused.
"""
OVERLAP_CHECK_INTERVAL_S: Final = 5.0
"""How often a node on the mesh checks whether any of the machine's routes overlaps the mesh's address range."""

SetGuards = Callable[[MeshLayout | None], Awaitable[None]]
_log: Final = structlog.get_logger()


class MeshController:
    """Manages the WireGuard mesh on this node. Call `set_node`, `restore` and `run`, and feed it endpoint updates.

    Attributes:
        report: the mesh status for the node's description; None if the swarm has no mesh and the node could join one.
        is_capable: whether the node could take part in a mesh.
    """

    applied = 0
    busy: frozenset[str] = frozenset()

    def __init__(self, node_env: NodeEnvironment, key: str, clock: Clock) -> None:
        """
        Args:
            key: distinguishes this node's device and tables from those of other nodes on the machine.
        """
        self._node_env, self._key, self._clock = node_env, key, clock
        self._files = MeshFiles(node_env.state_dir)
        self._marker = node_env.state_dir / "run" / MESH_DIRECTORY
        self._writer = BackgroundWriter(SAVE_WAIT_S)
        self._saved = self._files.load_state()
        self._state = self._saved or MeshState()
        # If the node uses its mesh address but its state file is lost, wait for the managers to resend the state.
        # Switching back to the address outside the mesh could send plaintext.
        self._is_state_lost = self._saved is None and node_env.is_on_mesh
        self._configured_endpoint = read_node_file(node_env.state_dir).mesh_endpoint
        self._advertised_host = ""
        self._down: set[str] = set()
        self._tunnel: MeshTunnel | None = None
        self._set_guards: SetGuards = self._set_guards_directly
        self._status = MeshReport()
        self._failing_since_s: float | None = None
        self._waiting_since_s: float | None = None
        self._is_ready = self._is_joining = False
        self._switch_problem = ""
        self._paused_until_s = self._next_overlap_check_s = 0.0
        self._lock = asyncio.Lock()
        self._wake = asyncio.Event()
        self._checked = asyncio.Condition()
        self.report: MeshReport | None = None
        self.is_capable = False

    def set_node(self, node_id: str, advertised_host: str = "") -> None:
        """Set the node's ID (empty outside a swarm) and its advertised host. A new ID discards the mesh state."""
        self._advertised_host = advertised_host
        self._is_state_lost &= bool(node_id)
        if node_id != self._state.node_id:
            self._state, self._is_ready, self._is_joining = MeshState(node_id), False, False
            self._wake.set()

    @property
    def layout(self) -> MeshLayout | None:
        """The mesh's settings and this node's address in it, or None if the node is not part of a mesh."""
        state = self._state
        return MeshLayout.of(state.config, state.own, state.peers.values()) if state.config and state.own else None

    @property
    def next_data_addr(self) -> str:
        """The new data address with which this process is about to be restarted; empty if there is no change."""
        wanted = self._state.data_address
        if self._is_state_lost or (wanted and not self._is_ready):
            return ""
        address = wanted or self._node_env.public_addr
        return "" if address == self._node_env.data_addr else address

    @property
    def problem(self) -> str:
        """The cause and the fix if the node cannot join the mesh or the mesh is broken; otherwise empty."""
        config = self._state.config
        refusal = "" if config is None else config.refused.get(self._state.node_id, "")
        return self._status.problem or self._switch_problem or refusal

    def reset(self, on_applied: Callable[[], None]) -> None:
        self.applied = 0

    def apply_update(self, update: EndpointsUpdate) -> None:
        self.applied = update.revision
        if not self._state.node_id:
            return
        if update.complete:
            self._is_state_lost = False
            self._down.clear()
        if update.mesh is not None and self._paused_until_s:  # the managers have accepted this machine
            self._paused_until_s = 0.0
            self._wake.set()
        self._down.difference_update(update.removed_nodes, (row.node_id for row in update.nodes))
        self._down.update(row.node_id for row in update.nodes if row.is_down)
        before, self._state = self._state, self._state.updated(update)
        if self._state is not before and self._state != before:
            self._wake.set()

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Do nothing: WireGuard's traffic counters already show which peers need another endpoint."""

    async def restore(self) -> None:
        """Bring up the mesh from its saved state, or remove its leftovers if the node has no mesh.

        Call this before anything binds the data address.
        """
        if self._has_booted_elsewhere():
            self.pause()
        await self._check()

    def pause(self) -> None:
        """Drop all peers for `PAUSE_S`, or until the managers send an update, because this machine may be a clone.

        A cloned machine has the same key as the original, and WireGuard peers send to whichever of the two they last
        heard from.
        """
        self._paused_until_s = self._clock.monotonic() + PAUSE_S
        self._wake.set()

    def _has_booted_elsewhere(self) -> bool:
        """Return whether this machine may be a clone that has booted at another location.

        That is assumed if the mesh device is gone, and the machine has none of the endpoint addresses that it had
        before.
        """
        own = self._state.own
        has_device = any(name == names.mesh(self._key) for _, name in socket.if_nameindex())
        return own is not None and not has_device and not any(map(is_local_address, own.endpoints))

    async def run(self, set_guards: SetGuards | None) -> None:
        """Keep the mesh up until cancelled. It stays up afterwards.

        Args:
            set_guards: installs the route and firewall rules that keep mesh traffic inside WireGuard
                (`NodeNetworks.set_mesh`). None if the node has no task networks, as with an IPv6 data address.
        """
        self._set_guards = set_guards or self._set_guards_directly
        try:
            while True:
                self._wake.clear()
                with attempt(Activity.HOST_CHECKS, "mesh"):
                    await self._check()
                await self._switch_data_address()
                await wait_with_timeout(self._clock, self._check_interval_s(), self._wake.wait())
        finally:
            if self._tunnel is not None:
                self._tunnel.close()

    async def wait_for_check(self) -> None:
        """Wait for the end of the next reconcile pass, after which `report` may have changed."""
        async with self._checked:
            await self._checked.wait()

    async def wait_until_ready(self) -> None:
        """Wait until a node that has just joined is about to switch to its mesh address, which restarts this process.

        Raises:
            SwarmError: FAILED_PRECONDITION with the cause and the fix.
        """
        self._is_joining = True
        deadline_s = self._clock.monotonic() + JOIN_TIMEOUT_S
        while not self._is_ready:
            if self.problem:
                raise precondition(self.problem)
            if self._clock.monotonic() > deadline_s:
                raise precondition(
                    f"the managers did not admit this node within {JOIN_TIMEOUT_S:g} s: check that they have a "
                    "leader, and that this node can reach their control port"
                )
            await self.wait_for_check()

    def forget(self) -> None:
        """Make the next reconcile pass erase the key and take the mesh down.

        If the node is using its mesh address, that pass also restarts this process.
        """
        self._state, self._is_state_lost, self._is_ready = MeshState(self._state.node_id), False, False
        self._wake.set()

    async def leave(self) -> None:
        """Forget the mesh as `forget` does, because the node has left its swarm, and run the reconcile pass now."""
        self.set_node("")
        await self._check()

    def _check_interval_s(self) -> float:
        if self._waiting_since_s is not None and not self._status.problem:
            return JOINING_CHECK_INTERVAL_S
        if not self._state.config and not self._node_env.is_on_mesh:
            return until_tick_s(self._clock, IDLE_CHECK_INTERVAL_S)
        is_working = self._is_ready and self._failing_since_s is None and not self.problem
        is_alone = is_working and not self._state.peers
        return until_tick_s(self._clock, LONE_CHECK_INTERVAL_S if is_alone else CHECK_INTERVAL_S)

    async def _check(self) -> None:
        """Run one reconcile pass, and update the report. Never raises."""
        async with self._lock:
            unsupported = support.mesh_unsupported_reason(self._node_env.public_addr)
            try:
                await self._reconcile(unsupported)
            except SwarmError as error:
                self._record_failure(error.message)
            except OSError as error:  # as when the process is out of file descriptors
                self._record_failure(f"cannot check the mesh: {error}")
            else:
                self._failing_since_s = None
                self._status = replace(self._status, problem="")
            self.is_capable = not unsupported
            report = replace(self._status, problem=unsupported or self._status.problem or self._switch_problem)
            self.report = None if report == MeshReport() else report
        async with self._checked:
            self._checked.notify_all()

    def _record_failure(self, message: str) -> None:
        now_s = self._clock.monotonic()
        if self._failing_since_s is None:
            self._failing_since_s = now_s
            _log.warning("mesh_check_failed", error=message)
        elif now_s - self._failing_since_s >= PROBLEM_DELAY_S:
            self._status = replace(self._status, problem=message)

    async def _reconcile(self, unsupported: str) -> None:
        state = self._state
        if self._is_state_lost:
            return
        if state.config is None:
            await self._take_down()
            return
        # A node that is already on the mesh continues, since a running wireguard-go does not need its binary.
        if unsupported and not self._node_env.is_on_mesh:
            raise precondition(unsupported)
        tunnel = self._open_tunnel()
        await tunnel.ensure_key(state.peers)
        await self._describe(state.config, tunnel)
        if state.own is None:
            return
        if not self._marker.exists():  # on a stalled disk, even creating an existing directory blocks
            make_directory(self._marker)
        await self._set_guards(MeshLayout.of(state.config, state.own, state.peers.values()))
        if self._clock.monotonic() < self._paused_until_s:
            await tunnel.sync(state.config, state.own, {})
        else:
            await tunnel.sync(state.config, state.own, state.peers)
            await self._save(replace(state, working_endpoints=tunnel.selector.working_endpoints))
        if self._status.address != state.own.address:
            level = _log.warning if tunnel.driver is MeshDriver.USERSPACE else _log.info
            level("mesh_up", address=state.own.address, driver=tunnel.driver.value, peers=len(state.peers))
        self._status = replace(self._status, address=state.own.address, driver=tunnel.driver)
        is_current = state.data_address == self._state.data_address  # an update may have come during this pass
        self._is_ready = self._may_use_address(state.config, state.own, tunnel) and is_current
        await self._check_for_new_overlap(state.config)

    async def _check_for_new_overlap(self, config: MeshConfig) -> None:
        """Raise if a network that was added later, such as one of Docker's, overlaps the mesh's address range."""
        from swarmpy.worker.network.mesh import underlay

        if not self._node_env.is_on_mesh or self._clock.monotonic() < self._next_overlap_check_s:
            return
        if problem := await asyncio.to_thread(underlay.range_problem, config.address_range, names.mesh(self._key)):
            raise precondition(problem)
        self._next_overlap_check_s = self._clock.monotonic() + OVERLAP_CHECK_INTERVAL_S

    def _open_tunnel(self) -> MeshTunnel:
        from swarmpy.worker.network.mesh.device import MeshDevice
        from swarmpy.worker.network.mesh.tunnel import MeshTunnel

        if self._tunnel is None:
            self._tunnel = MeshTunnel(
                MeshDevice(self._node_env.state_dir, self._key),
                self._files,
                self._clock,
                working_endpoints=self._state.working_endpoints,
                sync_supervisor=partial(self._call_supervisor, "sync_wireguard"),
                on_driver_exit=self._wake.set,
            )
        return self._tunnel

    async def _describe(self, config: MeshConfig, tunnel: MeshTunnel) -> None:
        """Put the node's WireGuard key and endpoints in `report`, and check that this machine can run the mesh.

        The key is left out until the check has passed, because the managers admit any node that reports a key.
        """
        from swarmpy.worker.network.mesh import endpoint_choice, underlay

        node_env = self._node_env
        if not node_env.is_on_mesh and (problem := await asyncio.to_thread(self._conflict, config)):
            raise precondition(problem)
        # The advertised host is the public address of a manager behind 1:1 NAT. It defaults to `--addr`.
        advertised = "" if self._advertised_host == node_env.addr else self._advertised_host
        hosts = dict.fromkeys((self._configured_endpoint, *underlay.local_addresses(node_env.public_addr), advertised))
        endpoints = tuple(host for host in hosts if endpoint_choice.is_usable_endpoint(host, config.address_range))
        self._status = replace(
            self._status,
            public_key=tunnel.public_key,
            endpoints=endpoints,
            underlay_mtu=await asyncio.to_thread(underlay.underlay_mtu, endpoints),
            driver=tunnel.driver or support.available_driver(),
        )

    def _conflict(self, config: MeshConfig) -> str:
        from swarmpy.worker.network.mesh import underlay

        overlap = underlay.range_problem(config.address_range, names.mesh(self._key))
        return overlap or ("" if self._marker.exists() else support.port_problem(config.port))

    def _may_use_address(self, config: MeshConfig, own: MeshPeer, tunnel: MeshTunnel) -> bool:
        """Return whether the node may use its mesh address.

        A joining node first needs a handshake with a running peer, so that a blocked port makes the join fail. A
        manager restored from a snapshot needs none, because the peers that the snapshot lists as running may be gone.

        Raises:
            SwarmError: no peer has responded in time.
        """
        running = [peer for node_id, peer in self._state.peers.items() if node_id not in self._down]
        is_connected = not running or any(peer.public_key in tunnel.connected for peer in running)
        if not own.is_active or is_connected or not self._is_joining:
            self._waiting_since_s = None
            return own.is_active
        if self._waiting_since_s is None:
            self._waiting_since_s = self._clock.monotonic()
        if self._clock.monotonic() - self._waiting_since_s > HANDSHAKE_TIMEOUT_S:
            hosts = ", ".join(peer.observed_endpoint or next(iter(peer.endpoints), "?") for peer in running[:3])
            raise precondition(
                f"no other node has responded on port {config.port}/udp (tried {hosts}): open that port between the "
                "nodes in all firewalls; if two nodes are both behind NAT, forward the port to one of them"
            )
        return False

    async def _save(self, state: MeshState) -> None:
        def write() -> None:
            self._files.save_state(state)
            self._saved = state

        if state != self._saved:
            await self._writer.write_async(self._files, write)

    async def _take_down(self) -> None:
        """Erase the key and the state. Once no process uses the mesh address, also remove the device and its rules."""
        await self._writer.write_async(self._files, self._files.erase)
        self._saved, self._status, self._waiting_since_s, self._is_ready = None, MeshReport(), None, False
        if self._node_env.is_on_mesh:
            return
        if self._marker.exists():
            await self._open_tunnel().remove()
            await self._set_guards(None)
            shutil.rmtree(self._marker, ignore_errors=True)
            _log.info("mesh_removed")
        self._tunnel = None

    async def _switch_data_address(self) -> None:
        """Have swarmpyd restart this process and the data plane, if they must use another data address."""
        address, failed_before, self._switch_problem = self.next_data_addr, self._switch_problem, ""
        if not address:
            return
        try:
            await self._call_supervisor("set_mesh_addr", address=self._state.data_address or None)
        except SwarmError as error:
            self._switch_problem = f"cannot change the data address to {address}: {error.message}"
            if not failed_before:
                _log.warning("data_address_switch_failed", error=error.message)
        else:
            _log.info("data_address_switching", to=address)

    async def _call_supervisor(self, op: str, **fields: object) -> None:
        supervisor = AsyncSupervisorClient(socket_path(self._node_env.state_dir))
        try:
            await supervisor.call(op, given=None, **fields)
        except SwarmError as error:
            if error.code is Code.INVALID_ARGUMENT:
                raise precondition(
                    "the swarmpyd process on this node still runs an older release: restart swarmpyd"
                ) from error
            raise
        finally:
            supervisor.close()

    @cached_property
    def _guard_table(self) -> TableSync:
        from swarmpy.worker.machine.netfilter.table import TableSync

        return TableSync()

    async def _set_guards_directly(self, layout: MeshLayout | None) -> None:
        from swarmpy.worker.network.mesh import guards
        from swarmpy.worker.network.mesh.guard_ports import GuardedPorts

        if layout is None:
            await asyncio.to_thread(guards.remove_guards, self._key)
        else:
            await asyncio.to_thread(guards.install_guards, self._guard_table, self._key, layout, GuardedPorts())
