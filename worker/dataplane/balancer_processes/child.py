"""The data plane's handle on one load balancer child process."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from swarmpy.model.networking.endpoints import Backend, ServiceEndpoint
from swarmpy.model.reports.version_counts import VersionCounts, merge_counts
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.dataplane.balancer_processes import messages
from swarmpy.worker.dataplane.balancer_processes.channel import Channel
from swarmpy.worker.dataplane.balancer_processes.counters import TrafficBuffer
from swarmpy.worker.dataplane.protocol import FrameDecoder
from swarmpy.worker.dataplane.proxy.api import ConnectionRoute, TrafficCounterRow
from swarmpy.worker.dataplane.proxy.reactor import Socket

MAX_MISSED_HEARTBEATS: Final = 6
_SEND_BUFFER_BYTES: Final = 16 * 1024
"""The send buffer holds about 40 client connections. It is small so that few queue for a slow or hung child."""


class LoadBalancerSubprocess:
    """The data plane's handle on a load balancer child process, to which it talks over `sock`.

    The handle owns `sock`. `services` is a live view of the service definitions, by ID.

    Attributes:
        rows: the counters that the child last reported.
        traffic: the traffic counts that the child has reported and the worker has not fetched yet.
    """

    def __init__(
        self,
        sock: socket.socket,
        clock: Clock,
        services: Mapping[str, ServiceEndpoint],
        on_busy_changed: Callable[[], None],
    ) -> None:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
        self._channel = Channel(sock, FrameDecoder(msgspec.msgpack.Decoder(messages.FromChild)), self._on_message)
        self._clock = clock
        self._services = services
        self._on_busy_changed = on_busy_changed
        self._known: dict[str, tuple[Backend, ...]] = {}
        self._sent = 0
        # For each withdrawn task, the sequence number of the `Backends` message that withdrew it.
        self._unconfirmed: dict[str, int] = {}
        self._busy: frozenset[str] = frozenset()
        self._phase_done = {phase: asyncio.Event() for phase in messages.ShutdownPhase}
        self._is_ready = self._is_stopping = False
        self._missed = 0
        self.rows: tuple[TrafficCounterRow, ...] = ()
        self.traffic = TrafficBuffer()
        self._versions: tuple[VersionCounts, ...] = ()

    def take_version_counts(self) -> tuple[VersionCounts, ...]:
        """Return the request counts per service version that the child has reported since the previous call."""
        rows, self._versions = self._versions, ()
        return rows

    async def watch(self) -> str:
        """Wait until the child exits or misses too many heartbeats, and return the reason."""
        try:
            # Count missed heartbeats instead of measuring time, because this process may be the one that stalled.
            while self._missed <= MAX_MISSED_HEARTBEATS:
                await wait_with_timeout(self._clock, messages.HEARTBEAT_INTERVAL_S, asyncio.wait([self._channel.ended]))
                if self._channel.ended.done():
                    return self._channel.ended.result()
                self._missed += 1
            return f"no heartbeat for {MAX_MISSED_HEARTBEATS * messages.HEARTBEAT_INTERVAL_S:g} s"
        finally:
            self._channel.close("the child process was abandoned")
            for done in self._phase_done.values():
                done.set()

    def offer(self, sock: Socket, arrival: ConnectionRoute, ready: tuple[Backend, ...]) -> bool:
        """Try to pass a client socket to the child, and return whether it was sent.

        `ready` are the service's backends, which are sent first if the child does not know the service yet.
        """
        if not self._is_ready or self._is_stopping:
            return False
        if arrival.service_id not in self._known:
            self._send_backends(arrival.service_id, ready)
        return self._channel.offer(messages.Client(arrival=arrival, family=sock.family), sock.fileno())

    def update(self, service_id: str, ready: tuple[Backend, ...] | None) -> None:
        """Send a service's new backends (None if it was removed) to the child, if the child knows the service."""
        before = self._known.pop(service_id, None)
        if before is not None:
            self._send_backends(service_id, ready)
            withdrawn = {backend.task_id for backend in before} - {backend.task_id for backend in ready or ()}
            self._unconfirmed.update(dict.fromkeys(withdrawn, self._sent))

    def resend_requests(self, task_ids: frozenset[str]) -> None:
        self._channel.send(messages.ResendRequests(task_ids=task_ids))

    def busy(self) -> frozenset[str]:
        """Return the removed backends (task IDs) that still have connections in the child process.

        A removed backend also counts as busy until the child has confirmed the removal.
        """
        return self._busy.union(self._unconfirmed)

    async def stop(self, phase: messages.ShutdownPhase, max_s: float) -> None:
        """Stop handing connections to the child, and wait up to `max_s` for it to complete a shutdown phase."""
        self._is_stopping = True
        if self._is_ready:
            self._channel.send(messages.Stop(phase=phase))
            await wait_with_timeout(self._clock, max_s, self._phase_done[phase].wait())

    def _send_backends(self, service_id: str, ready: tuple[Backend, ...] | None) -> None:
        if ready is not None:
            self._known[service_id] = ready
        self._sent += 1
        self._channel.send(
            messages.Backends(service_id=service_id, ready=ready, endpoint=self._services.get(service_id))
        )

    def _on_message(self, message: messages.FromChild) -> None:
        self._missed = 0
        match message:
            case messages.Busy():
                self._busy = message.task_ids
                self._unconfirmed = {task: after for task, after in self._unconfirmed.items() if after > message.after}
                self._on_busy_changed()
            case messages.Counts():
                self.rows = message.rows
                self.traffic.add(message.traffic)
                # A child that starts during shutdown never becomes ready, so `stop` does not wait for it.
                self._is_ready |= not self._is_stopping
            case messages.Versions():
                self._versions = merge_counts(message.rows + self._versions)
            case messages.Stopped():
                self._phase_done[message.phase].set()
