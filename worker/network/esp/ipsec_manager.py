"""Reconciliation of the kernel's IPsec state with this node's encrypted networks. Not thread-safe.

The kernel is the source of truth: its state is read at the start and after every error. A restarted worker therefore
resumes where it stopped, and traffic keeps flowing in between.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterable
from ipaddress import IPv4Address
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.network_keys import KeyRing
from swarmpy.util.files import write_atomic
from swarmpy.worker.network.esp import messages
from swarmpy.worker.network.esp.state import CATCH_ALL_POLICIES, IpsecState, desired_state, plan_changes
from swarmpy.worker.network.link.paths import ENCRYPTED_PORT, NodeNetworkConfig
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket

_EMPTY_STATE: Final = IpsecState()
_Peers = dict[str, frozenset[IPv4Address] | None]


class IpsecManager:
    """Manages the IPsec policies that guard the encrypted VXLAN port, and the security associations with peer nodes.

    It does nothing if the data address is loopback. Such nodes share a machine, so their traffic never leaves it.
    """

    def __init__(self, config: NodeNetworkConfig) -> None:
        self._config = config
        self._port = config.tunnel_port(encrypted=True)
        self._xfrm: RtnetlinkSocket | None = None
        self._current: IpsecState | None = None
        self._ring: KeyRing = ()
        # Peer nodes by network ID. None means not known yet, for example after a restart.
        self._peers: _Peers = {}

    def close(self) -> None:
        """Close the netlink socket. The IPsec state stays in the kernel."""
        if self._xfrm is not None:
            self._xfrm.close()
            self._xfrm = self._current = None

    def guard(self, network_id: str) -> None:
        """Install the policies that block cleartext traffic. Call this before creating an encrypted network.

        Raises:
            SwarmError: the kernel cannot encrypt.
        """
        if network_id not in self._peers and not self._config.data_address.is_loopback:
            if not self._peers:
                self._record_address()
            self._apply({**self._peers, network_id: None})
        self._peers.setdefault(network_id, None)

    def set_peers(self, network_id: str, nodes: Iterable[IPv4Address]) -> None:
        """Set the peer nodes of an encrypted network. Unencrypted networks are ignored."""
        if network_id in self._peers:
            self._change({**self._peers, network_id: frozenset(nodes) - {self._config.data_address}})

    def set_keys(self, ring: KeyRing) -> None:
        """Set the cluster's key ring. An empty ring means not known yet, and leaves the existing associations alone."""
        self._ring = ring
        if self._peers:
            self._change(self._peers)

    def repair(self) -> None:
        """Re-read the kernel's state and revert external changes."""
        if self._peers:
            self._current = None
            self._change(self._peers)

    def retain(self, network_ids: Collection[str]) -> None:
        """Keep IPsec only for these networks.

        If no network remains, remove all IPsec state, including any that a previous worker created.
        """
        peers = {network_id: nodes for network_id, nodes in self._peers.items() if network_id in network_ids}
        if peers:
            self._change(peers)
        else:
            self._peers = {}
            self.clear()

    def forget(self, network_ids: Collection[str]) -> None:
        """Drop networks that have left this node."""
        if not self._peers.keys().isdisjoint(network_ids):
            self.retain(self._peers.keys() - network_ids)

    def clear(self) -> None:
        """Remove all IPsec state that this worker or a previous one created for the node."""
        try:
            text, *port = self._config.encrypted.read_text().split()
        except FileNotFoundError:
            return
        address, at = IPv4Address(text), int(port[0]) if port else ENCRYPTED_PORT
        self._transition(address, self.read(address, at), _EMPTY_STATE, at)
        self._current = None
        self._config.encrypted.unlink(missing_ok=True)

    def _record_address(self) -> None:
        """Record the address used for encryption, and remove any state created for a different one.

        The port is recorded too if it is not the default.
        """
        own = str(self._config.data_address) + (f" {self._port}" if self._port != ENCRYPTED_PORT else "")
        try:
            if self._config.encrypted.read_text() == own:
                return
        except FileNotFoundError:
            pass
        self.clear()
        write_atomic(self._config.encrypted, own.encode())

    def _change(self, peers: _Peers) -> None:
        if not self._config.data_address.is_loopback:
            self._apply(peers)
        self._peers = peers

    def _apply(self, peers: _Peers) -> None:
        own = self._config.data_address
        current = self._current if self._current is not None else self.read(own)
        if self._ring:
            # Remove no peer from the kernel while any network's peers are unknown, since that network may need it.
            existing_peers = current.peers if None in peers.values() else frozenset[IPv4Address]()
            known = (nodes for nodes in peers.values() if nodes is not None)
            desired = desired_state(own, existing_peers.union(*known), self._ring)
        else:
            desired = IpsecState(current.associations, current.policies | CATCH_ALL_POLICIES)
        if desired == current:
            self._current = current
            return
        self._current = None  # if a step fails, the next call re-reads the kernel
        self._transition(own, current, desired)
        self._current = desired

    def _transition(self, own: IPv4Address, current: IpsecState, desired: IpsecState, port: int = 0) -> None:
        port = port or self._port
        self._open().run(*(messages.request(change, own, port) for change in plan_changes(current, desired)))

    def read(self, own: IPv4Address, port: int = 0) -> IpsecState:
        """Read the kernel's IPsec state for a node address, whichever worker created it.

        A `port` of 0 means this node's VXLAN port for encrypted networks.
        """
        port = port or self._port
        associations, policies = map(self._open().dump, map(messages.dump, messages.GET_ALL))
        return IpsecState(
            frozenset(
                association for row in associations if (association := messages.read_association(row, own)) is not None
            ),
            frozenset(rule for row in policies if (rule := messages.read_policy(row, own, port)) is not None),
        )

    def _open(self) -> RtnetlinkSocket:
        if self._xfrm is None:
            try:
                self._xfrm = RtnetlinkSocket(family=socket.NETLINK_XFRM)
            except OSError as error:
                raise SwarmError(Code.NOT_SUPPORTED, f"the kernel does not support IPsec: {error.strerror}") from error
        return self._xfrm
