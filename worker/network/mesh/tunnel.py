"""The node's WireGuard tunnel: its key, its device with the driver, and its peers."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv4Network
from typing import Final

import structlog

from swarmpy.daemon.client import connect_nonblocking
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.networking.mesh import MeshConfig, MeshDriver, MeshPeer
from swarmpy.util.addresses import DISCARD_PORT
from swarmpy.util.clock import Clock
from swarmpy.worker.machine import routes
from swarmpy.worker.network.link.names import is_node_device
from swarmpy.worker.network.mesh import endpoint_choice, wg
from swarmpy.worker.network.mesh.device import MeshDevice
from swarmpy.worker.network.mesh.endpoint_choice import EndpointSelector
from swarmpy.worker.network.mesh.state import MeshFiles
from swarmpy.worker.network.mesh.support import port_problem, userspace_unsupported_reason
from swarmpy.worker.network.mesh.wg_config import DeviceConfig, PeerConfig

PEERLESS_CHECK_INTERVAL_S: Final = 60.0
"""How often the status of a WireGuard device without peers is read.

This is rare because such a device carries no traffic, and each read starts a process.
"""
_START_TIMEOUT_S: Final = 5.0
_START_POLL_INTERVAL_S: Final = 0.01
_log: Final = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class _PeerPlan:
    """The peers' settings, mesh addresses and endpoint candidates, each by public key."""

    settings: dict[str, PeerConfig]
    addresses: dict[str, str]
    candidates: dict[str, tuple[str, ...]]


class MeshTunnel:
    """Reconciles the WireGuard device with the mesh's settings. Call one method at a time; they raise `SwarmError`.

    Attributes:
        public_key: empty until `ensure_key` has been called.
        driver: the device's WireGuard implementation (kernel or wireguard-go), once the device exists.
        connected: the public keys of the peers that have completed a handshake.
    """

    def __init__(
        self,
        device: MeshDevice,
        files: MeshFiles,
        clock: Clock,
        *,
        working_endpoints: Mapping[str, str],
        sync_supervisor: Callable[[], Awaitable[None]],
        on_driver_exit: Callable[[], None],
    ) -> None:
        """
        Args:
            sync_supervisor: has swarmpyd start or stop wireguard-go, as the device has requested.
        """
        self._device, self._files, self._clock = device, files, clock
        self._sync_supervisor, self._on_driver_exit = sync_supervisor, on_driver_exit
        self._private_key = ""
        self._driver_connection: socket.socket | None = None
        self._planned_for: object = None
        self._plan = _PeerPlan({}, {}, {})
        self._confirmed: tuple[DeviceConfig, float] | None = None
        self.selector = EndpointSelector(working_endpoints)
        self.public_key = ""
        self.driver = MeshDriver.NONE
        self.connected: frozenset[str] = frozenset()

    async def ensure_key(self, peers: Mapping[str, MeshPeer]) -> None:
        """Load the node's WireGuard key.

        Generate a new key if there is none, or if a peer has the same key, which happens when a machine is cloned.
        """
        if not self.public_key:
            await asyncio.to_thread(self._load_key)
        if not self.public_key or any(peer.public_key == self.public_key for peer in peers.values()):
            await asyncio.to_thread(self._make_key)

    def _load_key(self) -> None:
        private_key = self._files.load_key()
        if private_key:
            self._private_key, self.public_key = private_key, wg.public_key(private_key)

    def _make_key(self) -> None:
        private_key = wg.new_private_key()
        public_key = wg.public_key(private_key)
        self._files.save_key(private_key)
        _log.info("mesh_key_created", public_key=public_key, replaces=self.public_key or "none")
        self._private_key, self.public_key = private_key, public_key

    async def sync(self, config: MeshConfig, own: MeshPeer, peers: Mapping[str, MeshPeer]) -> None:
        """Create or repair the device and its peers, and try other endpoints for peers that do not respond."""
        address = IPv4Interface((own.address, IPv4Network(config.address_range).prefixlen))
        self.driver = await asyncio.to_thread(self._device.set_up, address, config.mtu)
        if self.driver is MeshDriver.USERSPACE and self._driver_connection is None:
            await self._start_driver()
            await asyncio.to_thread(self._device.set_up, address, config.mtu)  # wireguard-go sets an MTU as it starts
        if (config, own, peers) != self._planned_for:
            self._plan = await asyncio.to_thread(_plan_peers, config, own, peers)
            self._planned_for = (config, own, peers)
        wanted = DeviceConfig(self._private_key, config.port, self._plan.settings)
        if wanted.peers or not self._was_recently_confirmed(wanted):
            await asyncio.to_thread(self._sync_peers, wanted)

    def _was_recently_confirmed(self, wanted: DeviceConfig) -> bool:
        if self._confirmed is None:
            return False
        settings, at_s = self._confirmed
        return settings == wanted and self._clock.monotonic() - at_s < PEERLESS_CHECK_INTERVAL_S

    def _sync_peers(self, wanted: DeviceConfig) -> None:
        name = self._device.name
        actual, statuses = wg.show(name)
        self._confirmed = (actual, self._clock.monotonic()) if actual == wanted else None
        self.connected = frozenset(key for key, status in statuses.items() if status.has_handshake)
        if actual.port != wanted.port and (problem := port_problem(wanted.port)):
            raise precondition(problem)
        actions = self.selector.step(self._clock.monotonic(), self._plan.candidates, statuses)
        if actual != wanted:
            wg.sync(name, wanted, actions.initial)
            removed = len(actual.peers.keys() - wanted.peers.keys())
            _log.info("mesh_configured", peers=len(wanted.peers), added=len(actions.initial), removed=removed)
        if actions.resets:
            wg.reset_peers(name, wanted, actions.resets)
        for key in actions.probes:
            _probe(self._plan.addresses[key])

    async def _start_driver(self) -> None:
        """Make sure that wireguard-go runs, and keep a connection to it open in order to notice when it exits."""
        deadline_s = self._clock.monotonic() + _START_TIMEOUT_S
        if self._connect_to_driver():
            return
        if reason := userspace_unsupported_reason():
            raise precondition(reason)
        await self._sync_supervisor()
        while not self._connect_to_driver():
            if self._clock.monotonic() > deadline_s:
                command = f"wireguard-go --foreground {self._device.name}"
                raise SwarmError(Code.UNAVAILABLE, f"wireguard-go failed to start: run `{command}` to see why")
            await self._clock.sleep(_START_POLL_INTERVAL_S)

    def _connect_to_driver(self) -> bool:
        try:
            self._driver_connection = connect_nonblocking(self._device.control_socket)
        except OSError:
            return False
        asyncio.get_running_loop().add_reader(self._driver_connection, self._handle_driver_exit)
        return True

    def _handle_driver_exit(self) -> None:
        self.close()
        self._on_driver_exit()

    def close(self) -> None:
        """Stop watching wireguard-go. The tunnel stays up."""
        self._confirmed = None
        if self._driver_connection is not None:
            asyncio.get_running_loop().remove_reader(self._driver_connection)
            self._driver_connection.close()
            self._driver_connection = None

    async def remove(self) -> None:
        """Stop wireguard-go, and delete the device."""
        self.close()
        self._device.withdraw_userspace_request()
        await self._sync_supervisor()
        await asyncio.to_thread(self._device.remove)


def _plan_peers(config: MeshConfig, own: MeshPeer, peers: Mapping[str, MeshPeer]) -> _PeerPlan:
    routed = [IPv4Network(subnet) for subnet in routes.routed_subnets(is_node_device)]
    plan = _PeerPlan({}, {}, {})
    for peer in peers.values():
        hosts = endpoint_choice.rank_candidates(peer, own, config, routed)
        plan.settings[peer.public_key] = PeerConfig(f"{peer.address}/32", endpoint_choice.keepalive_s(own, hosts))
        plan.addresses[peer.public_key] = peer.address
        plan.candidates[peer.public_key] = endpoint_choice.to_endpoints(hosts, config.port)
    return plan


def _probe(address: str) -> None:
    """Send a datagram to a closed port of a peer. A live peer returns an ICMP error, which WireGuard counts."""
    # Sending fails if the peer has no endpoint yet, which is the same as no response.
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
        sock.sendto(b"", (address, DISCARD_PORT))
