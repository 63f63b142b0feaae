"""Services' ports on their VIPs of this node's loopback: which are open, and where the balancer listens for them.

They are opened when a program on this machine asks for the service's name first. The kernel leads them to ports of the
balancer's own (`vip_table`), so nobody else's are taken. Where it does not let us, as without root, sockets take the
very ports: no other program can listen there on all addresses then. So a service whose tasks do that themselves has no
VIP there, but its tasks' nodes.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final, TypeAlias

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.dataplane.dns.zone import Front
from swarmpy.worker.dataplane.endpoints import EndpointTable
from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.dataplane.sockets import NODE, Port, SocketProvider

ENTRIES: Final = range(19999, 19899, -1)
"""The balancer's ports behind those of a VIP, one for each that the service has; tasks' own are above."""

if TYPE_CHECKING:
    from swarmpy.worker.dataplane.vip_table import VipTable

NETFILTER: Final = f"{NODE}netfilter"
"""What the table's socket is called where copies are kept."""

MOST_WAITING: Final = 1024
log = structlog.get_logger()


OpenTable: TypeAlias = "Callable[[str], Awaitable[VipTable]]"


class VipPorts:
    """One object a data plane.

    Args:
        prefix: returns the node's prefix of VIPs, empty while it has none.
        on_asked: called when ports are to be opened.
        open_table: makes the kernel's table for a prefix.
    """

    def __init__(
        self,
        table: EndpointTable,
        sockets: SocketProvider,
        prefix: Callable[[], str],
        on_asked: Callable[[], None],
        open_table: OpenTable | None = None,
    ) -> None:
        self._table = table
        self._prefix = prefix
        self._sockets = sockets
        self._on_asked = on_asked
        self._open_table = open_table or self._share_table
        self._kernel: VipTable | None = None
        self._is_decided = False
        self._led: dict[ListenKey, Port] = {}
        self._open: frozenset[str] = frozenset()
        self._waiting: list[Callable[[], None]] = []
        self.asked: set[str] = set()

    # -- names

    def front(self, service_id: str) -> Front:
        """Return what a service's name holds for the programs of this machine."""
        if service_id not in self._open:
            return Front.UNOPENED
        return Front.NODES if self._kernel is None and self._listens_itself(service_id) else Front.VIP

    def ask(self, service_id: str) -> None:
        """Have a service's ports opened soon."""
        if service_id not in self.asked:
            self.asked.add(service_id)
            self._on_asked()

    def when_open(self, call: Callable[[], None]) -> None:
        """Call back once all that was asked for is open, or cannot be; beyond a bound callers are forgotten."""
        if len(self._waiting) < MOST_WAITING:
            self._waiting.append(call)

    def forget(self, service_ids: Collection[str]) -> None:
        """Forget services that are gone."""
        self.asked.difference_update(service_ids)
        self._open = self._open.difference(service_ids)

    # -- listeners

    def wants(self, service_id: str) -> bool:
        """Tell whether there are to be listeners for a service's VIP.

        A socket that took the port would keep the service's own task from it: that is unknown until a task listens.
        """
        if service_id not in self.asked:
            return False
        return self._kernel is not None or (self._has_listener(service_id) and not self._listens_itself(service_id))

    def depend_on(self, service_ids: Collection[str]) -> bool:
        """Tell whether `wants` may have changed as other tasks of these services are ready."""
        return self._kernel is None and not self.asked.isdisjoint(service_ids)

    async def prepare(self) -> None:
        """Find out, once ports are to be opened, whether the kernel leads them."""
        if self._is_decided or not self._prefix() or not self.asked:
            return
        try:
            self._kernel = await self._open_table(self._prefix())
        except SwarmError as error:
            log.info("services that programs of this machine ask for take their ports on loopback", why=error.message)
        self._is_decided = True

    async def _share_table(self, prefix: str) -> VipTable:
        # Loaded here, as many nodes are never asked for a name by programs of the machine.
        from swarmpy.worker.dataplane.vip_table import VipTable
        from swarmpy.worker.machine.netfilter.sock import NetfilterSocket, open_socket

        table = VipTable(NetfilterSocket(await self._sockets.share(NETFILTER, open_socket)), prefix)
        table.claim()
        return table

    async def bind(self, key: ListenKey) -> tuple[Port, socket.socket]:
        """Return the socket for a service's port on its VIP, and where it is bound.

        Raises:
            SwarmError: it cannot be had now.
        """
        if self._kernel is None:
            port = Port(key.transport, key.address, key.port)
            return port, await self._sockets.bind(port)
        taken = {port for port in self._led.values() if port.address == key.address}
        for number in ENTRIES:
            port = Port(key.transport, key.address, number)
            if port in taken:
                continue
            try:
                sock = await self._sockets.bind(port)
            except SwarmError as error:
                if error.code is not Code.ALREADY_EXISTS:
                    raise
                continue  # another program's
            self._led[key] = port
            return port, sock
        raise SwarmError(
            Code.RESOURCE_EXHAUSTED, f"no port from {ENTRIES[-1]} to {ENTRIES[0]} is free on {key.address} for a VIP"
        )

    def release(self, keys: Iterable[ListenKey]) -> None:
        """Lead to these no more."""
        for key in keys:
            self._led.pop(key, None)

    def settle(self) -> bool:
        """Bring the kernel to what is bound, and answer who waits for that; return whether it is done."""
        if self._kernel is not None:
            try:
                self._kernel.sync({key: port.port for key, port in self._led.items()})
            except SwarmError as error:
                log.warning("the kernel does not lead to services' VIPs yet", error=error.message)
                return False
        self._open = frozenset(self.asked if self._prefix() else ())
        waiting, self._waiting = self._waiting, []
        for call in waiting:
            call()
        return True

    def _has_listener(self, service_id: str) -> bool:
        backends = self._table.backends(service_id)
        return any(not backend.closed_ports or len(backend.closed_ports) < len(backend.ports) for backend in backends)

    def _listens_itself(self, service_id: str) -> bool:
        """Whether tasks listen on their target ports on their nodes, not on the ports that they were given."""
        return any(port.port == port.target for backend in self._table.backends(service_id) for port in backend.ports)
