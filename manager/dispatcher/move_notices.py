"""The leader's notices to disconnected nodes after its address has changed.

Nodes learn the managers' addresses from a manager, so they would never find a swarm's only manager after it has moved.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Collection
from typing import Final

import structlog

from swarmpy.daemon.node_address import address_family
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.model.networking.ping import MoveNotice
from swarmpy.security.identity import Identity
from swarmpy.util.addresses import ECHO_PORT
from swarmpy.util.clock import Clock

INTERVAL_S: Final = 2.0
DURATION_S: Final = 900.0
"""How long notices are sent. Without a limit, a clone of the manager's machine could take over the nodes whenever the
original manager is next unreachable."""
_log: Final = structlog.get_logger()


class MoveAnnouncer:
    """Tells disconnected nodes the leader's new address. A manager that has never moved sends nothing.

    A restored manager does not count as moved. An instance runs for one leader term.
    """

    def __init__(
        self, store: Store, clock: Clock, identity: Identity, connected_nodes: Callable[[], Collection[str]]
    ) -> None:
        self._store, self._clock, self._connected_nodes = store, clock, connected_nodes
        self._datagram = MoveNotice(identity.advertise_addr, identity.former_addrs).encode()
        self._end_s = clock.monotonic() + (DURATION_S if identity.former_addrs else 0.0)

    async def run(self) -> None:
        while self._clock.monotonic() < self._end_s:
            connected = self._connected_nodes()
            for node in self._store.view().all(NODES):
                if node.id not in connected and (family := address_family(node.data_addr)) is not None:
                    self._send(family, node.data_addr)
            await self._clock.sleep(INTERVAL_S)
        await asyncio.get_running_loop().create_future()

    def _send(self, family: socket.AddressFamily, address: str) -> None:
        try:
            with socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
                sock.sendto(self._datagram, (address, ECHO_PORT))
        except OSError as error:  # there may be no route, for example while the WireGuard mesh is starting
            _log.debug("move_notice_not_sent", address=address, error=str(error))
