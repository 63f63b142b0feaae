"""Management of the DNS servers inside the tasks' network namespaces.

The worker registers namespaces (`serve`, `erase`, `replace`). `run` opens sockets in them, and releases the sockets of
namespaces that are gone, whether or not the worker reported it.

Like those of published ports, the sockets outlive this process, so queries sent during a restart are answered by its
successor. Tasks of one service on the same networks share a response cache.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple, Protocol, TypeVar

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.dataplane.dns.forwarder import Forwarder, Upstream
from swarmpy.worker.dataplane.dns.resolvers import HostDnsServers
from swarmpy.worker.dataplane.dns.responder import MAX_TCP_BYTES, MAX_UDP_BYTES, Responder
from swarmpy.worker.dataplane.dns.scope import Scope, make_view
from swarmpy.worker.dataplane.dns.task_server import DnsResponderPair, TaskDnsServer
from swarmpy.worker.dataplane.dns.zone import Zone
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER, TaskNamespace, TaskServed
from swarmpy.worker.dataplane.proxy.api import TRANSPORT_NAMES, TransportName
from swarmpy.worker.dataplane.sockets import Port, SocketProvider, bind_socket

CHECK_INTERVAL_S: Final = 2.0
CACHE_BYTES: Final = 8 << 20
"""Total size of the tasks' response caches, split evenly. Tasks of one service on the same networks share a cache."""
T = TypeVar("T")
log = structlog.get_logger()


class NetworkNamespaceAccess(Protocol):
    """Access to network namespaces (see `swarmpy.worker.dataplane.sockets`)."""

    def identity(self, path: Path) -> int | None:
        """Return a unique ID of the namespace pinned at `path`, or None if there is none."""

    def open_in(self, path: Path, make: Callable[[], T]) -> T:
        """Call `make` inside the namespace pinned at `path` and return its result."""


class _TaskScope(NamedTuple):
    """Everything that determines which names a task resolves. Tasks share a scope unless `task_id` is set."""

    networks: Scope
    stack: str
    service_id: str = ""
    task_id: str = ""


@dataclass(slots=True)
class _RunningTaskServer:
    """A running task DNS server, with the namespace and scope it serves."""

    namespace: TaskNamespace
    identity: int
    scope: _TaskScope
    server: TaskDnsServer


class TaskDnsManager:
    """Runs a DNS server in the network namespace of each of this node's tasks.

    Args:
        zone: the names to serve. Apply each change to it before calling `changed`.
        on_served: called when a task's DNS server is up, or with the reason why it is not.
        on_lost: called when a namespace turns out to be gone.
    """

    def __init__(
        self,
        zone: Zone,
        *,
        clock: Clock,
        forwarder: Forwarder,
        resolvers: HostDnsServers,
        namespaces: NetworkNamespaceAccess,
        sockets: SocketProvider,
        on_served: Callable[[TaskServed], None],
        on_lost: Callable[[], None],
    ) -> None:
        self._zone = zone
        self._clock = clock
        self._forwarder = forwarder
        self._resolvers = resolvers
        self._namespaces = namespaces
        self._sockets = sockets
        self._on_served = on_served
        self._on_lost = on_lost
        self._registered: dict[str, TaskNamespace] = {}
        self._running: dict[str, _RunningTaskServer] = {}
        self._scopes: dict[_TaskScope, DnsResponderPair] = {}
        self._failing: dict[str, str] = {}
        self._retired_counters: Counter[str] = Counter()
        self._has_removals = False
        # Tasks registered since the last check. The same path may now pin a different namespace.
        self._recently_registered: set[str] = set()
        self._next_check_s = 0.0
        self._changed = asyncio.Event()

    @property
    def registered(self) -> tuple[TaskNamespace, ...]:
        """The namespaces that should have a DNS server."""
        return tuple(self._registered.values())

    def serve(self, namespaces: Iterable[TaskNamespace]) -> None:
        """Add or update namespaces. Each is acknowledged with a `TaskServed`."""
        for namespace in namespaces:
            self._registered[namespace.task_id] = namespace
            self._recently_registered.add(namespace.task_id)
            self._zone.local.put(namespace)
            running = self._running.get(namespace.task_id)
            if running is not None and running.namespace == namespace:
                self._on_served(TaskServed(task_id=namespace.task_id))
        self._changed.set()

    def erase(self, task_id: str) -> None:
        if self._registered.pop(task_id, None) is not None:
            self._zone.local.drop(task_id)
            self._has_removals = True
            self._changed.set()

    def replace(self, namespaces: Iterable[TaskNamespace]) -> None:
        """Replace the full set of namespaces."""
        self._registered.clear()
        self._zone.local.clear()
        self._has_removals = True  # the previous data plane process may have left sockets for tasks that are now gone
        self.serve(namespaces)

    def changed(self, tokens: Iterable[str], tasks: Iterable[str], *, networks: bool) -> None:
        """Invalidate caches and update scopes after a zone change.

        Args:
            tokens: the service names that changed.
            tasks: the tasks whose network attachments changed.
            networks: whether any network itself changed.
        """
        tokens = tuple(tokens)
        for responders in self._scopes.values():
            for responder in responders:
                if networks:
                    responder.clear()
                else:
                    responder.drop(tokens)
        for running in [self._running[t] for t in tasks if t in self._running]:
            self._rescope(running)

    def clear(self) -> None:
        """Clear all response caches."""
        self.changed((), (), networks=True)

    def counters(self) -> Counter[str]:
        """Return query counts by result, including those of scopes that no longer exist."""
        total = self._retired_counters.copy()
        for responders in self._scopes.values():
            for responder in responders:
                total.update(responder.counters())
        return total

    async def run(self) -> None:
        """Reconcile the running servers with the registered namespaces until cancelled."""
        while True:
            self._changed.clear()
            await self._reconcile()
            if self._registered or self._running or self._has_removals:
                await wait_with_timeout(self._clock, CHECK_INTERVAL_S, self._changed.wait())
            else:
                await self._changed.wait()
            for running in self._running.values():
                running.server.expire()

    async def close(self) -> None:
        """Close all sockets, but keep the list of registered namespaces."""
        for task_id in tuple(self._running):
            await self._stop(task_id)

    async def _reconcile(self) -> None:
        identities = self._read_identities()
        for task_id, running in tuple(self._running.items()):
            registered = self._registered.get(task_id)
            if registered != running.namespace or identities.get(task_id) != running.identity:
                await self._stop(task_id)
                self._has_removals = True
        if self._has_removals:
            self._has_removals = False
            await self._sockets.retain_shared(_socket_names(self._registered, identities))
        for task_id, identity in identities.items():
            namespace = self._registered.get(task_id)
            if namespace is None:
                continue  # removed in the meantime
            if identity is None:
                log.info("task_namespace_gone", task=task_id, path=namespace.netns)
                self._on_namespace_gone(namespace)
            elif task_id not in self._running:
                await self._start(namespace, identity)
        self._failing = {t: problem for t, problem in self._failing.items() if t in self._registered}

    def _read_identities(self) -> dict[str, int | None]:
        """Return the ID of each registered namespace.

        All IDs are read again every `CHECK_INTERVAL_S`. In between, only those of new or updated namespaces are read.
        """
        known = {
            task_id: running.identity
            for task_id, running in self._running.items()
            if task_id not in self._recently_registered
        }
        self._recently_registered.clear()
        now_s = self._clock.monotonic()
        if now_s >= self._next_check_s:
            known, self._next_check_s = {}, now_s + CHECK_INTERVAL_S
        return {t: known.get(t) or self._namespaces.identity(Path(n.netns)) for t, n in self._registered.items()}

    def _on_namespace_gone(self, namespace: TaskNamespace) -> None:
        del self._registered[namespace.task_id]
        self._zone.local.drop(namespace.task_id)
        self._has_removals = True
        self._on_served(TaskServed(task_id=namespace.task_id, problem=f"no namespace is pinned at {namespace.netns}"))
        self._on_lost()

    async def _start(self, namespace: TaskNamespace, identity: int) -> None:
        """Start a task's DNS server. A failure is retried in the next reconcile pass."""
        task_id = namespace.task_id
        try:
            await self._bind(namespace, identity)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return  # the namespace just vanished; the next pass handles it
            if self._failing.get(task_id) != error.message:
                log.warning("task_dns_start_failed", task=task_id, error=error.message)
            self._failing[task_id] = error.message
            self._on_served(TaskServed(task_id=task_id, problem=error.message))
            return
        self._failing.pop(task_id, None)
        self._on_served(TaskServed(task_id=task_id))

    async def _bind(self, namespace: TaskNamespace, identity: int) -> None:
        udp = await self._socket("udp", namespace, identity)
        try:
            tcp = await self._socket("tcp", namespace, identity)
        except BaseException:
            udp.close()
            raise
        scope = self._scope(namespace)
        server = TaskDnsServer(
            udp,
            responders=self._responders(scope),
            forwarder=self._forwarder,
            upstream=lambda: self._upstream(namespace),
            clock=self._clock,
        )
        self._running[namespace.task_id] = _RunningTaskServer(namespace, identity, scope, server)
        await server.start(tcp)

    async def _socket(self, transport: TransportName, namespace: TaskNamespace, identity: int) -> socket.socket:
        """Return a socket for a task's DNS server, bound inside its namespace."""
        address = Port(transport, TASK_NAME_SERVER, namespace.port)
        path = Path(namespace.netns)
        return await self._sockets.share(
            _socket_name(transport, namespace, identity),
            lambda: self._namespaces.open_in(path, lambda: bind_socket(address)),
        )

    async def _stop(self, task_id: str) -> None:
        running = self._running.pop(task_id)
        self._release_scope(running.scope)
        await running.server.close()

    def _upstream(self, namespace: TaskNamespace) -> Upstream | None:
        if not namespace.forward:
            return None
        # Many configurations list this server itself as an upstream. Skip it, because the forwarding loop would use up
        # the node's forwarding capacity.
        servers = tuple(server for server in namespace.servers if server != TASK_NAME_SERVER)
        if not servers:
            return Upstream(self._resolvers.servers(), lambda make: make(), namespace.task_id)
        path = Path(namespace.netns)
        return Upstream(servers, lambda make: self._namespaces.open_in(path, make), namespace.task_id)

    def _scope(self, namespace: TaskNamespace) -> _TaskScope:
        row = self._zone.table.neighbours.rows.get(namespace.task_id)
        known = [address.network_id for address in row.addresses] if row else []
        # A task with private aliases for other tasks needs a cache of its own, so its ID is added to the scope.
        own = (namespace.task_id,) if namespace.nicknames else ()
        networks = frozenset((*namespace.networks, *known, *own))
        # A standalone container is listed as a service of its own, whose ID is the task ID.
        if row is None or row.service_id == row.task_id:
            return _TaskScope(networks, namespace.stack)
        # Without a VIP, it is DNS that lets a task reach itself by its service's name.
        is_dnsrr = (service := self._zone.service(row.service_id)) is not None and service.dnsrr
        return _TaskScope(networks, namespace.stack, row.service_id, row.task_id if is_dnsrr else "")

    def _rescope(self, running: _RunningTaskServer) -> None:
        scope = self._scope(running.namespace)
        if scope != running.scope:
            before, running.scope = running.scope, scope
            running.server.set_responders(self._responders(scope))
            self._release_scope(before)

    def _responders(self, scope: _TaskScope) -> DnsResponderPair:
        found = self._scopes.get(scope)
        if found is None:
            view = make_view(self._zone, scope.networks, scope.stack, scope.service_id, scope.task_id)
            found = DnsResponderPair(
                Responder(view, max_bytes=MAX_UDP_BYTES, cache_bytes=0, recursive=True),
                Responder(view, max_bytes=MAX_TCP_BYTES, cache_bytes=0, recursive=True),
            )
            self._scopes[scope] = found
            self._resize_caches()
        return found

    def _release_scope(self, scope: _TaskScope) -> None:
        """Drop the DNS responders and caches of `scope` (networks, stack and service) if no task uses them any more."""
        if all(running.scope != scope for running in self._running.values()):
            for responder in self._scopes.pop(scope):
                self._retired_counters.update(responder.counters())
            self._resize_caches()

    def _resize_caches(self) -> None:
        share_bytes = CACHE_BYTES // max(1, len(self._scopes))
        for responders in self._scopes.values():
            responders.udp.limit_cache(share_bytes * 7 // 8)
            responders.tcp.limit_cache(share_bytes // 8)


def _socket_names(registered: Mapping[str, TaskNamespace], identities: Mapping[str, int | None]) -> set[str]:
    """Return the names under which the socket provider holds these tasks' DNS sockets."""
    return {
        _socket_name(transport, namespace, identity)
        for task_id, namespace in registered.items()
        if (identity := identities.get(task_id)) is not None
        for transport in TRANSPORT_NAMES.values()
    }


def _socket_name(transport: TransportName, namespace: TaskNamespace, identity: int) -> str:
    return f"{identity}/{transport}/{namespace.port}"
