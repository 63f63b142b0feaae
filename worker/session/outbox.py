"""A session's outgoing messages, sent in priority order: statuses, endpoints, heartbeats, stats, then logs."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1.edge_pb2 import EdgeStatus
from swarmpy.model.cluster.node import NodeSecurity, UnservedPort
from swarmpy.model.storage.volume_copy import VolumeReport
from swarmpy.worker.concurrency.timers import Timer, Timers
from swarmpy.worker.logs.subscriptions import LogChunk
from swarmpy.worker.session import messages
from swarmpy.worker.task.reports import TaskStatusOutbox

MAX_QUEUED_CHUNKS: Final = 8


class Outbox:
    """The outgoing messages of one session.

    A new state report replaces an unsent report of the same kind. Logs use a short queue.
    """

    def __init__(self, reports: TaskStatusOutbox, timers: Timers, *, heartbeat_s: float) -> None:
        """
        Args:
            heartbeat_s: the heartbeat interval that the manager requested.
        """
        self._reports = reports
        self._timers = timers
        self.heartbeat_s = heartbeat_s
        self._wake = asyncio.Event()
        self._beat_due = False
        self.is_closing = False
        self._goodbye: pb.WorkerMessage | None = None
        self._applied: tuple[int, tuple[str, ...]] | None = None
        self._ports: tuple[UnservedPort, ...] | None = None
        self._volumes: VolumeReport | None = None
        self._security: NodeSecurity | None = None
        self._edge: EdgeStatus | None = None
        self._services_to_wake: set[str] = set()
        self._chunks: asyncio.Queue[LogChunk] = asyncio.Queue(MAX_QUEUED_CHUNKS)
        self._responses: deque[pb.WorkerMessage] = deque()
        self._stats: asyncio.Queue[pb.WorkerMessage] = asyncio.Queue(1)
        self._timer: Timer | None = None

    def open(self) -> None:
        """Start the heartbeat timer and subscribe to task status reports."""
        self._reports.restart()
        self._reports.set_sender(self._wake.set)
        self._wake.set()
        self._timer = self._timers.after(self.heartbeat_s, self._beat)

    def close(self) -> None:
        """Stop heartbeats and unsubscribe. Unacknowledged statuses remain in `TaskStatusOutbox`."""
        self._reports.set_sender(None)
        if self._timer is not None:
            self._timer.cancel()

    def applied(self, revision: int, busy: tuple[str, ...]) -> None:
        """Send the latest applied endpoints revision and the withdrawn tasks that still have connections."""
        self._applied = (revision, busy)
        self._wake.set()

    def unserved_ports(self, ports: tuple[UnservedPort, ...]) -> None:
        """Send the published ports that the node currently cannot serve."""
        self._ports = ports
        self._wake.set()

    def local_volumes(self, report: VolumeReport) -> None:
        """Send the node's local volumes."""
        self._volumes = report
        self._wake.set()

    def security(self, security: NodeSecurity) -> None:
        """Send the state of the node's certificate and unlock key."""
        self._security = security
        self._wake.set()

    def edge(self, status: EdgeStatus) -> None:
        """Send the status of the routes that the node serves."""
        self._edge = status
        self._wake.set()

    def wake_service(self, service_id: str) -> None:
        """Ask the leader for a task of a service that scales to zero, because a client is waiting."""
        self._services_to_wake.add(service_id)
        self._wake.set()

    def end(self) -> None:
        """Make `drain_to` return once all pending messages are sent, which closes the stream."""
        self.is_closing = True
        self._wake.set()

    def announce_leave(self, *, is_join_aborted: bool) -> None:
        """Notify the manager that this node has left the cluster, then close the stream."""
        self._goodbye = messages.goodbye(is_join_aborted=is_join_aborted)
        self.end()

    def put_dns_response(self, response: pb.WorkerMessage) -> None:
        """Queue a DNS response. The limit on concurrent queries bounds this queue."""
        self._responses.append(response)
        self._wake.set()

    def put_probe_reply(self, reply: pb.WorkerMessage) -> None:
        """Queue the reply to a probe. The leader sends one for each other machine that connects as this node."""
        self._responses.append(reply)
        self._wake.set()

    def put_tunnel_result(self, result: pb.TunnelResult) -> None:
        """Queue the result of a tunnel request. The managers' limits on tunnels bound this queue."""
        self._responses.append(pb.WorkerMessage(tunnel_result=result))
        self._wake.set()

    def put_log_reply(self, reply: pb.LogReply) -> None:
        """Queue the reply to a log request. The leader asks for one reply at a time, which bounds this queue."""
        self._responses.append(pb.WorkerMessage(log_reply=reply))
        self._wake.set()

    async def put_stats(self, report: bytes) -> None:
        """Send a stats report. Reports hold increments, so wait for an unsent report instead of replacing it."""
        await self._stats.put(pb.WorkerMessage(stats=pb.StatsSample(report=report)))
        self._wake.set()

    async def put_version_counts(self, report: bytes) -> None:
        """Send a report of request counts per service version. Waits while an earlier report is still unsent."""
        await self._stats.put(pb.WorkerMessage(version_sample=pb.VersionSample(report=report)))
        self._wake.set()

    async def put_chunk(self, chunk: LogChunk) -> None:
        """Send a chunk of logs; waits while the queue is full."""
        await self._chunks.put(chunk)
        self._wake.set()

    async def drain_to(self, write: Callable[[pb.WorkerMessage], Awaitable[None]]) -> None:
        """Write messages as they become available, until `end` is called."""
        while True:
            message = self._next()
            if message is not None:
                await write(message)
            elif self.is_closing:
                return
            else:
                await self._wake.wait()
                self._wake.clear()

    def _next(self) -> pb.WorkerMessage | None:
        if self._volumes is not None:  # first, so that the manager knows a volume before a task runs on it
            report, self._volumes = self._volumes, None
            return messages.local_volumes(report)
        batch = self._reports.next_batch()
        if batch is not None:
            return messages.status_batch(*batch)
        if self._applied is not None:
            applied, self._applied = self._applied, None
            return messages.endpoints_applied(*applied)
        if self._services_to_wake:
            service_ids, self._services_to_wake = self._services_to_wake, set()
            return pb.WorkerMessage(wake_services=pb.WakeServices(service_ids=service_ids))
        if self._ports is not None:
            ports, self._ports = self._ports, None
            return messages.unserved_ports(ports)
        if self._security is not None:
            security, self._security = self._security, None
            return messages.security(security)
        if self._edge is not None:
            edge, self._edge = self._edge, None
            return pb.WorkerMessage(edge_status=edge)
        if self._beat_due:
            self._beat_due = False
            return messages.heartbeat()
        if self._responses:
            return self._responses.popleft()
        if not self._stats.empty():
            return self._stats.get_nowait()
        if not self._chunks.empty():
            return messages.log_chunk(self._chunks.get_nowait())
        if self._goodbye is not None:
            goodbye, self._goodbye = self._goodbye, None
            return goodbye
        return None

    def _beat(self) -> None:
        self._beat_due = True
        self._wake.set()
        self._timer = self._timers.after(self.heartbeat_s, self._beat)
