"""On-demand opening of service ports on the node's loopback VIPs.

A service's ports are opened when a local program first resolves its name. nftables redirects them to private load
balancer ports (`vip_table`), so the service's port numbers stay free for other programs.

Without nftables access (for example without root), the load balancer binds the service's ports directly, which stops
other programs from binding them on the wildcard address. A service whose own tasks need to do that gets no VIP; its
name resolves to its tasks' nodes.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final, TypeAlias

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.dataplane.dns.zone import ServiceNameTarget
from swarmpy.worker.dataplane.endpoints import EndpointTable
from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.dataplane.sockets import NODE_SOCKET_PREFIX, Port, SocketProvider

PRIVATE_PORTS: Final = range(19999, 19899, -1)
"""The private load balancer ports behind a VIP, one per service port. Ports assigned to tasks are higher."""

if TYPE_CHECKING:
    from swarmpy.worker.dataplane.vip_table import VipTable

NETFILTER_SOCKET_NAME: Final = f"{NODE_SOCKET_PREFIX}netfilter"
"""The name under which the socket provider holds the netlink socket that owns the nftables table."""

MAX_PENDING_CALLBACKS: Final = 1024
log = structlog.get_logger()


OpenTable: TypeAlias = "Callable[[str], Awaitable[VipTable]]"


class VipPortManager:
    """Tracks which services' VIP ports are requested and open, and binds their sockets. One per data plane.

    Args:
        prefix: returns the node's VIP prefix, or "" if it has none yet.
        on_requested: called when ports need to be opened.
        open_table: creates the nftables table for a prefix.
    """

    def __init__(
        self,
        table: EndpointTable,
        sockets: SocketProvider,
        prefix: Callable[[], str],
        on_requested: Callable[[], None],
        open_table: OpenTable | None = None,
    ) -> None:
        self._table = table
        self._prefix = prefix
        self._sockets = sockets
        self._on_requested = on_requested
        self._open_table = open_table or self._share_table
        self._nft_table: VipTable | None = None
        self._is_probed = False
        self._redirects: dict[ListenKey, Port] = {}
        self._open: frozenset[str] = frozenset()
        self._waiting: list[Callable[[], None]] = []
        self.requested: set[str] = set()

    # -- names

    def name_target(self, service_id: str) -> ServiceNameTarget:
        """Return what a service's name resolves to for local programs."""
        if service_id not in self._open:
            return ServiceNameTarget.UNOPENED
        return (
            ServiceNameTarget.NODES
            if self._nft_table is None and self._binds_target_port(service_id)
            else ServiceNameTarget.VIP
        )

    def request(self, service_id: str) -> None:
        """Request that a service's VIP ports be opened."""
        if service_id not in self.requested:
            self.requested.add(service_id)
            self._on_requested()

    def when_open(self, call: Callable[[], None]) -> None:
        """Run `call` once all requested ports are open or have failed.

        Callbacks beyond `MAX_PENDING_CALLBACKS` are dropped.
        """
        if len(self._waiting) < MAX_PENDING_CALLBACKS:
            self._waiting.append(call)

    def forget(self, service_ids: Collection[str]) -> None:
        """Drop the state of removed services."""
        self.requested.difference_update(service_ids)
        self._open = self._open.difference(service_ids)

    # -- listeners

    def needs_listeners(self, service_id: str) -> bool:
        """Return whether a service's VIP should have listeners.

        Without nftables, a listener could stop the service's own task from binding the same port. That conflict can be
        ruled out only once a task is listening.
        """
        if service_id not in self.requested:
            return False
        return self._nft_table is not None or (
            self._has_listener(service_id) and not self._binds_target_port(service_id)
        )

    def depends_on(self, service_ids: Collection[str]) -> bool:
        """Return whether a change in these services' backends can affect whether their VIPs need listeners."""
        return self._nft_table is None and not self.requested.isdisjoint(service_ids)

    async def prepare(self) -> None:
        """Determine whether nftables redirection is available, the first time that ports are requested."""
        if self._is_probed or not self._prefix() or not self.requested:
            return
        try:
            self._nft_table = await self._open_table(self._prefix())
        except SwarmError as error:
            log.info("vip_redirects_unavailable", why=error.message)
        self._is_probed = True

    async def _share_table(self, prefix: str) -> VipTable:
        # Imported lazily, because on many nodes no local program ever resolves a service name.
        from swarmpy.worker.dataplane.vip_table import VipTable
        from swarmpy.worker.machine.netfilter.sock import NetfilterSocket, open_socket

        table = VipTable(NetfilterSocket(await self._sockets.share(NETFILTER_SOCKET_NAME, open_socket)), prefix)
        table.claim()
        return table

    async def bind(self, key: ListenKey) -> tuple[Port, socket.socket]:
        """Bind a socket for a service port on its VIP. Return the address actually bound and the socket.

        Raises:
            SwarmError: no port can be bound now.
        """
        if self._nft_table is None:
            port = Port(key.transport, key.address, key.port)
            return port, await self._sockets.bind(port)
        taken = {port for port in self._redirects.values() if port.address == key.address}
        for number in PRIVATE_PORTS:
            port = Port(key.transport, key.address, number)
            if port in taken:
                continue
            try:
                sock = await self._sockets.bind(port)
            except SwarmError as error:
                if error.code is not Code.ALREADY_EXISTS:
                    raise
                continue  # held by another program
            self._redirects[key] = port
            return port, sock
        raise SwarmError(
            Code.RESOURCE_EXHAUSTED,
            f"no port from {PRIVATE_PORTS[-1]} to {PRIVATE_PORTS[0]} is free on {key.address} for a VIP",
        )

    def release(self, keys: Iterable[ListenKey]) -> None:
        """Remove the redirects for these listeners at the next `sync_redirects`."""
        for key in keys:
            self._redirects.pop(key, None)

    def sync_redirects(self) -> bool:
        """Sync nftables with the bound sockets, then run the `when_open` callbacks. Return whether it succeeded."""
        if self._nft_table is not None:
            try:
                self._nft_table.sync({key: port.port for key, port in self._redirects.items()})
            except SwarmError as error:
                log.warning("vip_redirect_sync_failed", error=error.message)
                return False
        self._open = frozenset(self.requested if self._prefix() else ())
        waiting, self._waiting = self._waiting, []
        for call in waiting:
            call()
        return True

    def _has_listener(self, service_id: str) -> bool:
        backends = self._table.backends(service_id)
        return any(not backend.closed_ports or len(backend.closed_ports) < len(backend.ports) for backend in backends)

    def _binds_target_port(self, service_id: str) -> bool:
        """Return whether any task binds its target port directly on its node, instead of an assigned port."""
        return any(port.port == port.target for backend in self._table.backends(service_id) for port in backend.ports)
