"""The nftables table in which the kernel records the peers to which this node sends traffic.

Every path to a task ends in a packet to its node's data address, whether it comes from a proxy, a published port or an
overlay. So each TCP or UDP packet to a peer counts, except for those that an idle node sends too.
"""

from __future__ import annotations

from collections.abc import Callable
from socket import AF_INET, inet_aton, inet_ntoa
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.addresses import CONTROL_PORT, DISCARD_PORT, ECHO_PORT
from swarmpy.worker.machine.netfilter import dump, matches
from swarmpy.worker.machine.netfilter.batch import NetfilterHook, NftBaseChain, NftSet, NftSetField
from swarmpy.worker.machine.netfilter.expressions import ACCEPT, NftSetLookup, NftSetUpdate
from swarmpy.worker.machine.netfilter.matches import TCP, UDP, protocol, to_port, transport_bytes
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.machine.netfilter.table import NftChain, NftTable, TableSync, delete_table
from swarmpy.worker.machine.tcp_probes import CLOSED_TASK_PORT, PROBE_TTL, address_family
from swarmpy.worker.network.peers.detector import IDLE_PER_ROUND

TRAFFIC_PREFIX: Final = "swarmpy_peers_"
IDLE_AFTER_S: Final = 60
"""How long a peer stays in use after its last packet. This covers a slow response, and pooled connections."""
_PEERS: Final = NftSet("peers", (NftSetField.ADDRESS,))
_IN_USE: Final = NftSet("in_use", (NftSetField.ADDRESS,), lasting_ms=1000 * IDLE_AFTER_S)
_VXLAN: Final = (*protocol(UDP), *transport_bytes(8, b"\x08\0\0\0"))
_INNER_PORT_OFFSETS: Final = (50, 52)  # after the headers of UDP, VXLAN, Ethernet and IPv4
_IGNORED: Final = (
    (matches.destination(), NftSetLookup(_PEERS.name, inverted=True)),
    matches.is_reply(),
    matches.time_to_live(PROBE_TTL),
    to_port(TCP, CONTROL_PORT),
    to_port(UDP, ECHO_PORT),
    to_port(UDP, DISCARD_PORT),
    *((*_VXLAN, *transport_bytes(offset, CLOSED_TASK_PORT.to_bytes(2))) for offset in _INNER_PORT_OFFSETS),
)
# ESP does not count, since it may hold a probe. An encrypted overlay's packets also pass the hook before encryption.
_COUNTED: Final = [(*protocol(number), matches.destination(), NftSetUpdate(_IN_USE.name)) for number in (TCP, UDP)]
_CHAIN: Final = NftChain(
    [*((*match, ACCEPT) for match in _IGNORED), *_COUNTED], NftBaseChain("filter", NetfilterHook.POSTROUTING, 0)
)
_log: Final = structlog.get_logger()


class PeerTraffic:
    """Finds the peers that get no traffic from this node. If that is unknown, as it is without root, none is idle.

    Each call repairs the table, since a firewall's reload removes it or brings back an old copy. The socket does not
    own the table, because the kernel would then refuse to load a saved rule set that includes it.
    """

    def __init__(self, key: str, open_socket: Callable[[], NetfilterSocket] = NetfilterSocket.open) -> None:
        self._name, self._open_socket = TRAFFIC_PREFIX + key, open_socket
        self._sock: NetfilterSocket | None = None
        self._kernel = TableSync()
        self._peers: frozenset[str] = frozenset()

    def idle_among(self, peers: frozenset[str]) -> frozenset[str]:
        """Return the idle addresses. A few peers all get their turn in every round, so their traffic is not tracked."""
        try:
            if peers != self._peers:
                self._peers = peers
                if len(peers) > IDLE_PER_ROUND and address_family(min(peers)) == AF_INET:
                    self._install()
                else:
                    self.close()
            if self._sock is not None and self._kernel.installed is not None:
                self._kernel.sync(self._sock, self._kernel.installed, verify=True)
                return peers - {inet_ntoa(row.key) for row in dump.elements(self._sock, self._name, _IN_USE.name)}
        except SwarmError as error:
            _log.info("peer_traffic_unknown", why=error.message)
            self.close()  # until the peers change
        return frozenset()

    def _install(self) -> None:
        self._sock = self._sock or self._open_socket()
        sets = {_PEERS: frozenset(map(inet_aton, self._peers)), _IN_USE: frozenset[bytes]()}
        self._kernel.sync(self._sock, NftTable(self._name, {"postrouting": _CHAIN}, sets))

    def close(self) -> None:
        sock, self._sock, self._kernel = self._sock, None, TableSync()
        if sock is not None:
            try:
                delete_table(sock, self._name)
            except SwarmError as error:
                _log.info("peer_traffic_table_left", why=error.message)
            finally:
                sock.close()
