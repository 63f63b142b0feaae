"""Forwarding of endpoint updates from the manager to the data plane, and tracking of the applied revision.

Updates are forwarded as raw bytes. A restarted data plane loads its last endpoints from disk. If it missed updates, a
new session fetches them: the manager sends everything after the revision in the session's hello.

On nodes with task networks, the kernel tables receive the same updates, and a revision counts as applied only when it
is active in both. A newly started worker then has no endpoints, so it reports revision 0 and receives them all.

The set of nodes that this node cannot reach is also sent to the data plane and the kernel tables. That set has no
revision, and needs no manager. It can change only a table that has endpoints, so a new worker without a manager falls
back to the data plane's saved ones when it must withdraw one of its own tasks.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Final, Protocol

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import UnservedPort
from swarmpy.model.networking.endpoints import EndpointsUpdate, Transport, decoder
from swarmpy.model.reports.stats_report import Traffic
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.util.backoff import full_jitter_s
from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.protocol import Applied, ClientWaiting, Counters, Hello, PortCleared, PortProblem
from swarmpy.worker.network.task_liveness import PortAddress

MAX_QUEUED: Final = 256
MAX_QUEUED_BYTES: Final = 64 * 1024 * 1024
MAX_UNSERVED_PORTS: Final = 100
_RETRY_BASE_S: Final = 0.05
_RETRY_CAP_S: Final = 2.0
_log = structlog.get_logger()

Event = Hello | Applied | PortProblem | PortCleared | ClientWaiting


class DataPlaneConnection(Protocol):
    """A connection to the data plane, implemented by `swarmpy.worker.dataplane.client.DataPlaneClient`."""

    hello: Hello | None

    async def send_endpoints(self, payload: bytes) -> None: ...
    async def send_unreachable_nodes(self, node_ids: frozenset[str], blocked_overlays: frozenset[str]) -> None: ...
    async def counters(self) -> Counters: ...
    async def take_traffic(self) -> tuple[Traffic, ...]: ...
    async def take_version_counts(self) -> tuple[VersionCounts, ...]: ...
    def events(self) -> AsyncIterator[Event]: ...
    async def close(self) -> None: ...


class KernelEndpointState(Protocol):
    """State outside the data plane that follows endpoint updates: the kernel's networks and ports, or HAProxy.

    `busy` holds the withdrawn tasks to which it still forwards connections.
    """

    applied: int
    busy: frozenset[str]

    def reset(self, on_applied: Callable[[], None]) -> None:
        """Reset to revision 0. `on_applied` is called whenever `applied` changes asynchronously."""

    def apply_update(self, update: EndpointsUpdate) -> None:
        """Start applying an update. `applied` advances once it is active, possibly immediately."""

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Start avoiding the tasks on exactly these nodes."""


class PublishedPortForwarding(Protocol):
    """The nftables forwarding of published ports, which covers only ports that the data plane has bound."""

    def exclude(self, ports: frozenset[PortAddress], /) -> None: ...
    def set_bound_revision(self, revision: int, /) -> None: ...


class DataPlaneStateListener(Protocol):
    """Receives notifications about the data plane (the node's load balancer and DNS process).

    The data plane's endpoints are stale if it has missed updates. Only a new session resends them.
    """

    def on_endpoints_applied(self, revision: int, busy: tuple[str, ...]) -> None: ...
    def on_endpoints_stale(self, reason: str) -> None: ...
    def on_unserved_ports_change(self) -> None: ...
    def on_client_waiting(self, service_id: str) -> None: ...


class _EndpointsRevisionField(msgspec.Struct, gc=False):
    """The only field of an `EndpointsUpdate` that is decoded when forwarding it."""

    revision: int


_REVISION_DECODER: Final = msgspec.msgpack.Decoder(_EndpointsRevisionField)


class EndpointUpdateForwarder:
    """Maintains the connection to the data plane and tracks the endpoints revision that it has applied."""

    def __init__(
        self,
        connect: Callable[[], Awaitable[DataPlaneConnection]],
        clock: Clock,
        rng: random.Random,
        tables: Sequence[KernelEndpointState] = (),
        publishing: PublishedPortForwarding | None = None,
        on_shared_ports: Callable[[frozenset[PortAddress]], None] | None = None,
        balancing_tables: Sequence[KernelEndpointState] = (),
        read_saved: Callable[[], Awaitable[EndpointsUpdate]] | None = None,
    ) -> None:
        """
        Args:
            connect: opens a connection, or raises `SwarmError` UNAVAILABLE.
            tables: the kernel tables that also receive endpoint updates.
            publishing: None if nftables does not forward published ports.
            on_shared_ports: called with the published ports that other programs hold, whenever they change.
            balancing_tables: those of `tables` that send traffic to tasks. The saved endpoints suffice only for these.
            read_saved: returns the endpoints that the data plane has saved.
        """
        self._connect = connect
        self._clock = clock
        self._rng = rng
        self._queue: asyncio.Queue[bytes] = asyncio.Queue()  # bounded by `forward`
        self._queued_bytes = 0
        self._plane: DataPlaneConnection | None = None
        self._expected_revision = 0
        self.hello: Hello | None = None
        self._plane_applied: tuple[int, tuple[str, ...]] = (0, ())
        self._tables = tables
        self._without_endpoints, self._read_saved = list(balancing_tables), read_saved
        self.applied: tuple[int, tuple[str, ...]] = (0, ())
        self.problems: dict[tuple[str, str, int], str] = {}
        self._unconfirmed_problems: set[tuple[str, str, int]] = set()  # not reported again since the reconnect
        self._publishing, self._on_shared_ports = publishing, on_shared_ports
        self._listeners: list[DataPlaneStateListener] = []
        self._unreachable_nodes: frozenset[str] = frozenset()
        self._blocked_overlays: frozenset[str] = frozenset()
        self._down_tasks: frozenset[str] = frozenset()
        self._unhealthy_tasks: frozenset[str] = frozenset()
        self._unreachable_changed = asyncio.Event()
        for table in tables:
            table.reset(self._report_if_changed)

    def known_revision(self) -> int:
        """Return the latest revision that this node has received. The data plane keeps it across a worker's restart."""
        return max(self._expected_revision, self._plane_applied[0])

    def subscribe(self, listener: DataPlaneStateListener) -> None:
        self._listeners.append(listener)

    def add_table(self, table: KernelEndpointState) -> None:
        """Send endpoint updates to one more receiver that balances traffic, such as an HAProxy controller.

        The receiver starts at revision 0, so a new session fetches all endpoints.
        """
        self._tables = (*self._tables, table)
        table.reset(self._report_if_changed)
        table.set_unreachable_nodes(self._unreachable_nodes | self._unhealthy_tasks)
        self._without_endpoints.append(table)
        self._unreachable_changed.set()
        self.applied = self._combined_applied()
        self._notify_stale("a new table needs all endpoints")

    def forward(self, update: bytes) -> None:
        """Forward an encoded `EndpointsUpdate` from the manager.

        If the data plane is down, only the kernel tables get the update. The manager resends it in a later session.

        Raises:
            SwarmError: CORRUPT if the update cannot be decoded.
        """
        try:
            if not self._tables:
                self._expected_revision = _REVISION_DECODER.decode(update).revision
            else:
                decoded = decoder().decode(update)
                self._expected_revision = decoded.revision
                if decoded.complete:
                    self._without_endpoints.clear()
                for table in self._tables:
                    table.apply_update(decoded)
                self._report_if_changed()
        except msgspec.DecodeError as error:
            raise SwarmError(Code.CORRUPT, f"cannot decode the endpoints sent by the manager: {error}") from error
        if self._plane is None:
            return
        waiting = self._queue.qsize()
        if waiting >= MAX_QUEUED or (waiting and self._queued_bytes + len(update) > MAX_QUEUED_BYTES):
            self._notify_stale(f"the data plane is {waiting} updates behind")
        else:
            self._queued_bytes += len(update)
            self._queue.put_nowait(update)

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Set the nodes that this node cannot reach.

        Their tasks get no new traffic on any path, as long as the service has reachable tasks that can take it.
        """
        self._unreachable_nodes = node_ids
        self._unreachable_changed.set()
        for table in self._tables:
            table.set_unreachable_nodes(node_ids | self._unhealthy_tasks)

    def set_blocked_overlays(self, node_ids: frozenset[str]) -> None:
        """Tell the data plane's DNS server which nodes cannot be reached over overlay networks."""
        self._blocked_overlays = node_ids
        self._unreachable_changed.set()

    def set_down_tasks(self, task_ids: frozenset[str], unhealthy: frozenset[str] = frozenset()) -> None:
        """Have the data plane avoid these tasks of this node, in the same way as those on unreachable nodes.

        The kernel's tables and HAProxy avoid only the subset `unhealthy`, which still accepts connections.
        A task of a service with a primary is avoided even if no other can replace it.
        """
        self._down_tasks = task_ids
        self._unreachable_changed.set()
        if unhealthy != self._unhealthy_tasks:
            self._unhealthy_tasks = unhealthy
            self.set_unreachable_nodes(self._unreachable_nodes)

    def on_session_start(self) -> None:
        """Drop queued updates. The manager resumes from the `applied` revision in the new session's hello."""
        self._expected_revision = self.applied[0]
        while not self._queue.empty():
            self._queue.get_nowait()
        self._queued_bytes = 0

    async def counters(self) -> Counters | None:
        """Return the data plane's counters, or None if it is disconnected or does not respond."""
        if self._plane is None:
            return None
        try:
            return await self._plane.counters()
        except SwarmError as error:
            _log.warning("dataplane_counters_unavailable", error=error.message)
            return None

    async def take_traffic(self) -> tuple[Traffic, ...] | None:
        """Return the load balancer's counts since the previous call, or None if the data plane cannot provide them."""
        if self._plane is None:
            return None
        try:
            return await self._plane.take_traffic()
        except SwarmError as error:
            _log.warning("dataplane_traffic_unavailable", error=error.message)
            return None

    async def take_version_counts(self) -> tuple[VersionCounts, ...]:
        """Return the load balancer's request counts per service version since the previous call, if available."""
        if self._plane is None:
            return ()
        try:
            return await self._plane.take_version_counts()
        except SwarmError as error:
            _log.warning("dataplane_traffic_unavailable", error=error.message)
            return ()

    async def run(self) -> None:
        """Stay connected to the data plane, reconnecting with backoff, until cancelled."""
        failures = 0
        while True:
            try:
                plane = await self._connect()
            except SwarmError as error:
                failures += 1
                if failures == 1:
                    _log.warning("dataplane_connect_failed", error=error.message)
                delay_s = full_jitter_s(failures, self._rng, base_s=_RETRY_BASE_S, cap_s=_RETRY_CAP_S)
                await self._clock.sleep(max(0.001, delay_s))
                continue
            failures = 0
            try:
                await self._serve(plane)
            finally:
                self._plane = None
                await plane.close()

    async def _serve(self, plane: DataPlaneConnection) -> None:
        assert plane.hello is not None, "a connected data plane has sent its hello"
        self._plane = plane
        self._on_connected(plane.hello)
        async with asyncio.TaskGroup() as group:
            senders = [group.create_task(self._send(plane)), group.create_task(self._send_unreachable_nodes(plane))]
            async for event in plane.events():
                self._on_event(event)
            for sender in senders:
                sender.cancel()

    def _on_connected(self, hello: Hello) -> None:
        self._on_event(hello)
        self._report_applied(hello.revision, ())
        if hello.revision != self._expected_revision:
            self._notify_stale(f"the data plane has endpoints of revision {hello.revision}")

    def _on_event(self, event: Event) -> None:
        match event:
            case Hello():
                self.hello = event
                self._unconfirmed_problems = set(self.problems)
            case Applied():
                self._clear(self._unconfirmed_problems)
                if not event.opening and self._publishing is not None:
                    self._publishing.set_bound_revision(event.revision)
                self._report_applied(event.revision, event.busy)
            case PortProblem():
                key = (event.transport, event.address, event.port)
                self._unconfirmed_problems.discard(key)
                self.problems[key] = event.message
                self._report_problems()
            case PortCleared():
                self._clear({(event.transport, event.address, event.port)})
            case ClientWaiting():
                self.report_waiting_client(event.service_id)

    def report_waiting_client(self, service_id: str) -> None:
        """Report that a client of a port or route waits for a service that scales to zero."""
        for listener in self._listeners:
            listener.on_client_waiting(service_id)

    def _clear(self, keys: set[tuple[str, str, int]]) -> None:
        if keys:
            self.problems = {key: message for key, message in self.problems.items() if key not in keys}
            self._unconfirmed_problems = self._unconfirmed_problems - keys
            self._report_problems()

    def unserved_ports(self) -> tuple[UnservedPort, ...]:
        """Return the published ports that this node cannot serve, sorted, for reporting to the managers."""
        return tuple(
            UnservedPort(port=port, transport=Transport[kind.upper()], address=address, reason=reason)
            for (kind, address, port), reason in sorted(self.problems.items())[:MAX_UNSERVED_PORTS]
        )

    def _report_problems(self) -> None:
        for listener in self._listeners:
            listener.on_unserved_ports_change()
        ports = frozenset(PortAddress(address, port, Transport[kind.upper()]) for kind, address, port in self.problems)
        if self._publishing is not None:
            self._publishing.exclude(ports)
        if self._on_shared_ports is not None:
            self._on_shared_ports(ports)

    def _notify_stale(self, reason: str) -> None:
        for listener in self._listeners:
            listener.on_endpoints_stale(reason)

    def _set_applied(self, applied: tuple[int, tuple[str, ...]]) -> None:
        self.applied = applied
        for listener in self._listeners:
            listener.on_endpoints_applied(*applied)

    def _report_applied(self, revision: int, busy: tuple[str, ...]) -> None:
        self._plane_applied = (revision, busy)
        self._set_applied(self._combined_applied())

    def _report_if_changed(self) -> None:
        """Report the revision applied by both the data plane and the kernel tables, if it changed."""
        applied = self._combined_applied()
        if applied != self.applied:
            self._set_applied(applied)

    def _combined_applied(self) -> tuple[int, tuple[str, ...]]:
        revision, busy = self._plane_applied
        applied = min([revision, *(table.applied for table in self._tables)])
        kernel_busy = frozenset().union(*(table.busy for table in self._tables))
        return applied, tuple(sorted(kernel_busy.union(busy))) if kernel_busy else busy

    async def _send(self, plane: DataPlaneConnection) -> None:
        while True:
            update = await self._queue.get()
            self._queued_bytes -= len(update)
            try:
                await plane.send_endpoints(update)
            except SwarmError:
                # The connection to the data plane has failed. Missed updates are detected when it is reopened.
                return

    async def _send_unreachable_nodes(self, plane: DataPlaneConnection) -> None:
        while True:
            self._unreachable_changed.clear()
            try:
                await plane.send_unreachable_nodes(self._unreachable_nodes | self._down_tasks, self._blocked_overlays)
            except SwarmError:
                # The connection to the data plane has failed. The unreachable nodes are sent again when it is reopened.
                return
            await self._fall_back_to_saved_endpoints()
            await self._unreachable_changed.wait()

    async def _fall_back_to_saved_endpoints(self) -> None:
        """Give the saved endpoints to the tables that have none, if these may send traffic to a task that is avoided.

        Otherwise such tables stay as the previous worker has left them. A file that is behind the data plane, as on a
        full disk, is not used, since it could undo later changes.
        """
        if self._read_saved is None or not (self._without_endpoints and self._unhealthy_tasks):
            return
        saved = await self._read_saved()
        serving = {backend.task_id for backend in saved.all_backends if not backend.standby}
        if saved.revision == self._plane_applied[0] and not serving.isdisjoint(self._unhealthy_tasks):
            _log.info("saved_endpoints_used", revision=saved.revision)
            while self._without_endpoints:
                # With revision 0, the next session still fetches all endpoints.
                self._without_endpoints.pop().apply_update(msgspec.structs.replace(saved, revision=0))
