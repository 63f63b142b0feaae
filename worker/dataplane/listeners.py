"""Reconciliation of the load balancer's listening sockets.

`desired_listeners` and `plan` compute the changes. `ListenerManager` applies one plan at a time. If another program
holds a port, it binds fallback addresses, and retries what cannot be bound.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import WILDCARD_ADDRESS, PublishMode, ServiceEndpoint, ServicePort
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.dataplane.dns.zone import render_vip
from swarmpy.worker.dataplane.proxy.api import TRANSPORT_NAMES, ListenKey
from swarmpy.worker.dataplane.sockets import Port, SocketProvider
from swarmpy.worker.dataplane.vip_ports import VipPortManager
from swarmpy.worker.machine.publish_addresses import EVERY_IPV6_ADDRESS

MIN_RETRY_DELAY_S: Final = 0.5
MAX_RETRY_DELAY_S: Final = 15.0
MISSING_ADDRESS_RETRY_S: Final = 1.0
"""Retry interval for an explicit bind address that this node lacks. A failover may move the address here."""
log = structlog.get_logger()

LOOPBACK: Final = "127.0.0.1"


class ListenerRegistry(Protocol):
    """The subset of the load balancer that this module uses. `listen` takes ownership of the socket."""

    async def listen(self, key: ListenKey, sock: socket.socket, service_id: str, port: ServicePort) -> None: ...

    async def unlisten(self, key: ListenKey) -> None: ...


class ListenerSpec(NamedTuple):
    """The service port that a listener should serve. `vip` is whether it listens on the service's VIP."""

    service_id: str
    port: ServicePort
    vip: bool = False


ListenerSpecs = Mapping[ListenKey, ListenerSpec]


def desired_listeners(
    services: Iterable[ServiceEndpoint],
    *,
    published_on: Sequence[str],
    vip_prefix: str,
    has_vip: Callable[[str], bool],
) -> dict[ListenKey, ListenerSpec]:
    """Return the desired listeners: one per published port and address, and one per target port on the VIP.

    The allocator never gives a port to two services. If it happens anyway, the lower service ID wins.

    Args:
        published_on: the bind addresses for ports that do not specify one.
        has_vip: returns whether the service with this ID needs listeners on its VIP.
    """
    desired: dict[ListenKey, ListenerSpec] = {}
    for service in sorted(services, key=lambda s: s.service_id):
        at_vip = bool(vip_prefix and service.vip_index and not service.dnsrr) and has_vip(service.service_id)
        for port in service.ports:
            transport = TRANSPORT_NAMES[port.transport]
            spec = ListenerSpec(service.service_id, port)
            if port.published and port.mode is PublishMode.INGRESS:
                for address in (port.address,) if port.address else published_on:
                    desired.setdefault(ListenKey(address, port.published, transport), spec)
            if at_vip:
                vip = ListenKey(render_vip(vip_prefix, service.vip_index), port.target, transport)
                desired.setdefault(vip, spec._replace(vip=True))
    return desired


class ListenerPlan(NamedTuple):
    """The listeners to stop and then to start. A modified listener is in both lists.

    `free` lists the stopped listeners that are not started again, so their ports must be released.
    """

    stop: tuple[ListenKey, ...]
    free: tuple[ListenKey, ...]
    start: tuple[ListenKey, ...]


def plan(current: ListenerSpecs, desired: ListenerSpecs) -> ListenerPlan:
    """Return the changes that turn the current listeners into the desired ones."""
    stop = tuple(key for key, spec in current.items() if desired.get(key) != spec)
    return ListenerPlan(
        stop=stop,
        free=tuple(key for key in stop if key not in desired),
        start=tuple(key for key, spec in desired.items() if current.get(key) != spec),
    )


class ListenerSockets(NamedTuple):
    """The bound sockets of one listener.

    Both dicts are keyed by the address that clients connect to. `ports` gives the address that each socket is bound to.
    `note` is a warning for the user. It is empty if the listener is bound as requested.
    """

    sockets: dict[ListenKey, socket.socket]
    ports: dict[ListenKey, Port]
    note: str = ""


async def bind(sockets: SocketProvider, key: ListenKey, data_address: str) -> ListenerSockets:
    """Bind a published port and return its sockets, which the caller owns.

    If the wildcard bind fails because another program holds the port on one address, bind to `data_address` and
    localhost instead.

    Raises:
        SwarmError: the port cannot be bound now. The message gives the cause and the fix.
    """
    try:
        return direct_listener_sockets({key: await sockets.bind(to_port(key))})
    except SwarmError as error:
        if key.address != WILDCARD_ADDRESS or error.code is not Code.ALREADY_EXISTS:
            raise
    own = key._replace(address=data_address)
    found = {own: await sockets.bind(to_port(own))}
    if data_address != LOOPBACK:
        local = key._replace(address=LOOPBACK)
        with contextlib.suppress(SwarmError):  # the other program may hold exactly this address
            found[local] = await sockets.bind(to_port(local))
    where = " and ".join(bound_key.address for bound_key in found)
    return direct_listener_sockets(
        found, f"port {key.port} is published only on {where}: another program is using it on another address"
    )


def direct_listener_sockets(sockets: dict[ListenKey, socket.socket], note: str = "") -> ListenerSockets:
    """Return a `ListenerSockets` for sockets that are bound directly to the addresses clients connect to."""
    return ListenerSockets(sockets, {key: to_port(key) for key in sockets}, note)


def to_port(key: ListenKey) -> Port:
    return Port(key.transport, key.address, key.port)


class _BindRetry(NamedTuple):
    at_s: float
    delay_s: float


class ListenerManager:
    """Manages the load balancer's listening sockets. `run` reconciles them with `wanted()` after each `changed`."""

    def __init__(
        self,
        *,
        clock: Clock,
        sockets: SocketProvider,
        data_address: str,
        balancer: ListenerRegistry,
        vips: VipPortManager,
        wanted: Callable[[], ListenerSpecs],
        on_problem: Callable[[Port, str], None],
        on_cleared: Callable[[Port], None],
        on_followed: Callable[[], None],
    ) -> None:
        """Create the listener manager.

        Args:
            on_followed: called when a reconcile pass has caught up with all calls to `changed`.
        """
        self._on_reconciled = on_followed
        self.is_behind = False
        self._clock = clock
        self._sockets = sockets
        self._data_address = data_address
        self._balancer = balancer
        self._on_problem = on_problem
        self._on_cleared = on_cleared
        self._vips = vips
        self._desired = wanted
        self._active: dict[ListenKey, ListenerSpec] = {}
        self._bound_ports: dict[ListenKey, Mapping[ListenKey, Port]] = {}
        self._retries: dict[ListenKey, _BindRetry] = {}
        self._to_free: list[Port] = []
        self._is_settled = True
        self._changed = asyncio.Event()

    def changed(self) -> None:
        """Schedule a reconcile pass. Several calls may be coalesced into one pass."""
        self.is_behind = True
        self._changed.set()

    async def run(self) -> None:
        """Reconcile the listeners until cancelled."""
        while True:
            await self.reconcile()
            await self._wait_for_change_or_retry()

    async def stop(self) -> None:
        """Stop all listeners.

        The socket provider keeps duplicates of the sockets, so new clients wait in the backlog for the next process.
        """
        for key in tuple(self._active):
            await self._stop(key)

    async def reconcile(self) -> None:
        """Run one reconcile pass."""
        self._changed.clear()
        await self._vips.prepare()
        desired = self._desired()
        steps = plan(self._active, desired)
        for key in steps.stop:
            ports = await self._stop(key)
            self._to_free += ports if key in steps.free else ()
        needed = set(map(to_port, desired))
        self._to_free = [port for port in dict.fromkeys(self._to_free) if port not in needed]
        self._to_free = [port for port in self._to_free if not await self._try_unbind(port)]
        for key in [key for key in self._retries if key not in desired]:
            del self._retries[key]
            self._on_cleared(to_port(key))
        for key in steps.start:
            retry = self._retries.get(key)
            if retry is None or retry.at_s <= self._clock.monotonic():
                await self._start(key, desired[key])
        if not self._changed.is_set():  # otherwise another pass is needed first
            self._is_settled = self._vips.sync_redirects()
            if self.is_behind:
                self.is_behind = False
                self._on_reconciled()

    async def _start(self, key: ListenKey, spec: ListenerSpec) -> None:
        try:
            if spec.vip:
                port, sock = await self._vips.bind(key)
                bound = ListenerSockets({key: sock}, {key: port})
            else:
                bound = await bind(self._sockets, key, self._data_address)
        except SwarmError as error:
            self._fail(key, spec, error)
            return
        for bound_key, sock in bound.sockets.items():
            await self._balancer.listen(bound_key, sock, spec.service_id, spec.port)
        self._active[key] = spec
        self._bound_ports[key] = bound.ports
        self._to_free = [port for port in self._to_free if port not in bound.ports.values()]
        if self._retries.pop(key, None) is not None:
            self._on_cleared(to_port(key))
            log.info("port_bind_recovered", address=key.address, port=key.port, service=spec.service_id)
        if bound.note:
            log.warning("port_partially_published", service=spec.service_id, what=bound.note)
            self._on_problem(to_port(key), bound.note)

    async def _stop(self, key: ListenKey) -> Iterable[Port]:
        """Stop a listener, and return the ports it had bound."""
        del self._active[key]
        bound_ports = self._bound_ports.pop(key)
        for bound_key in bound_ports:
            await self._balancer.unlisten(bound_key)
        self._vips.release(bound_ports)
        if key not in bound_ports:
            self._on_cleared(to_port(key))
        return bound_ports.values()

    def _fail(self, key: ListenKey, spec: ListenerSpec, error: SwarmError) -> None:
        before = self._retries.get(key)
        absent = error.code is Code.UNAVAILABLE and key.address == spec.port.address
        delay_s = MIN_RETRY_DELAY_S if before is None else min(MAX_RETRY_DELAY_S, before.delay_s * 2)
        if absent:
            delay_s = MISSING_ADDRESS_RETRY_S
        self._retries[key] = _BindRetry(self._clock.monotonic() + delay_s, delay_s)
        if absent and before is None:
            log.info("port_address_unavailable", service=spec.service_id, what=error.message)
        elif before is None and not _is_implicit_ipv6(key, spec):
            log.warning("port_bind_failed", service=spec.service_id, error=error.message)
            self._on_problem(to_port(key), error.message)

    async def _try_unbind(self, port: Port) -> bool:
        try:
            await self._sockets.unbind(port)
        except SwarmError as error:
            log.warning("port_release_failed", address=port.address, port=port.port, error=error.message)
            return False
        return True

    async def _wait_for_change_or_retry(self) -> None:
        if self._is_settled and not self._retries and not self._to_free:
            await self._changed.wait()
            return
        now_s = self._clock.monotonic()
        latest_s = now_s + (MAX_RETRY_DELAY_S if self._is_settled else MIN_RETRY_DELAY_S)
        due_s = min([latest_s, *(retry.at_s for retry in self._retries.values())])
        await wait_with_timeout(self._clock, max(0.0, due_s - now_s), self._changed.wait())


def _is_implicit_ipv6(key: ListenKey, spec: ListenerSpec) -> bool:
    """Return whether this is the implicit IPv6 twin of an IPv4 listener, which may fail on hosts without IPv6."""
    return key.address == EVERY_IPV6_ADDRESS and not spec.port.address
