"""The main loop of a child process: a load balancer without listeners, controlled through the socket on stdin."""

from __future__ import annotations

import asyncio
import signal
import socket

import msgspec
import structlog
import uvloop

from swarmpy.model.reports.version_counts import REPORT_INTERVAL_S
from swarmpy.util import log as logs
from swarmpy.util.aio.workarounds import backport_timeout_fix
from swarmpy.util.bootstrap import startup
from swarmpy.util.clock import Clock, SystemClock
from swarmpy.worker.dataplane.balancer_processes import messages
from swarmpy.worker.dataplane.balancer_processes.channel import Channel
from swarmpy.worker.dataplane.protocol import FrameDecoder
from swarmpy.worker.dataplane.proxy.api import BalancerLimits
from swarmpy.worker.dataplane.proxy.balancer import LoadBalancer
from swarmpy.worker.dataplane.proxy.reactor import Socket

log = structlog.get_logger()


def main(log_level: str, source: str) -> None:
    """Proxy connections until the parent (the data plane) exits or closes the socket that is this process's stdin."""
    for number in (signal.SIGTERM, signal.SIGINT):  # a signal to the whole node is for the data plane to handle
        signal.signal(number, signal.SIG_IGN)
    logs.configure("balancer", level=log_level)
    backport_timeout_fix()
    startup.enable_gc()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(serve(socket.socket(fileno=0), clock=SystemClock(), source=source, limits=BalancerLimits()))


async def serve(sock: socket.socket, *, clock: Clock, source: str, limits: BalancerLimits) -> None:
    """Proxy the connections received over `sock` until it closes, then abort the remaining ones."""
    await _LoadBalancerSubprocessServer(sock, clock, source, limits).run()


class _LoadBalancerSubprocessServer:
    def __init__(self, sock: socket.socket, clock: Clock, source: str, limits: BalancerLimits) -> None:
        self._clock = clock
        self._balancer = LoadBalancer(
            loop=asyncio.get_running_loop(),
            clock=clock,
            source=source,
            limits=limits,
            on_busy_changed=self._report_busy,
        )
        self._channel = Channel(sock, FrameDecoder(msgspec.msgpack.Decoder(messages.ToChild)), self._on_message)
        self._stop_requested = {phase: asyncio.Event() for phase in messages.ShutdownPhase}
        self._applied = 0
        self._lost = 0

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                loops = (self._report_counters(), self._report_versions(), self._run_shutdown_phases())
                parts = [group.create_task(loop) for loop in loops]
                await self._channel.ended
                for part in parts:
                    part.cancel()
        finally:
            self._channel.close("this process is exiting")
            self._balancer.abort()

    def _on_message(self, message: messages.ToChild) -> None:
        match message:
            case messages.Client():
                self._receive_client(message)
            case messages.Backends(service_id=service_id, ready=ready, endpoint=endpoint):
                if ready is None:
                    self._balancer.remove_service(service_id)
                else:
                    self._balancer.apply({service_id: endpoint} if endpoint else {}, {service_id: ready})
                self._applied += 1
                self._report_busy()
            case messages.ResendRequests(task_ids=task_ids):
                self._balancer.resend_requests(task_ids)
            case messages.Stop(phase=phase):
                self._stop_requested[phase].set()

    def _receive_client(self, client: messages.Client) -> None:
        descriptor = self._channel.take_descriptor()
        if descriptor is None:
            self._lost += 1
            return
        try:
            self._balancer.serve_accepted(Socket(client.family, socket.SOCK_STREAM, 0, descriptor), client.arrival)
        except Exception:  # a failure in one connection must not affect the others
            log.exception("connection_handler_failed")

    def _report_busy(self) -> None:
        self._channel.send(messages.Busy(after=self._applied, task_ids=self._balancer.busy()))

    async def _report_counters(self) -> None:
        while True:
            rows, traffic = tuple(self._balancer.counters()), tuple(self._balancer.take_traffic())
            self._channel.send(messages.Counts(rows=rows, traffic=traffic))
            if self._lost:
                log.warning(
                    "connections_dropped_at_open_file_limit",
                    count=self._lost,
                    hint="raise the open file limit (LimitNOFILE)",
                )
                self._lost = 0
            await self._clock.sleep(messages.HEARTBEAT_INTERVAL_S)

    async def _report_versions(self) -> None:
        while True:
            await self._clock.sleep(REPORT_INTERVAL_S)
            if rows := self._balancer.take_version_counts():
                self._channel.send(messages.Versions(rows=rows))

    async def _run_shutdown_phases(self) -> None:
        steps = (self._balancer.announce_shutdown, self._balancer.finish_requests, self._balancer.close)
        for phase, step in zip(messages.ShutdownPhase, steps, strict=True):
            await self._stop_requested[phase].wait()
            await step()
            self._channel.send(messages.Stopped(phase=phase))
