"""The node's part of `swarmpy node ping`: measures the round trip, loss and MTU to other nodes, and tests overlays."""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
import statistics
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from swarmpy.api.v1 import ping_pb2 as pb
from swarmpy.api.v1 import ping_pb2_grpc
from swarmpy.errors import invalid, precondition
from swarmpy.model.networking.ping import MAX_PING_NODES, PathMeasurement
from swarmpy.util.addresses import PROBE_PORTS, is_ip_address
from swarmpy.util.aio.cancellation import run_all, wait_readable
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.machine.tcp_probes import open_probe_socket, send_probe, was_answered
from swarmpy.worker.network.peers.echo import measure_mtu
from swarmpy.worker.network.peers.monitor import can_probe
from swarmpy.worker.network.peers.overlay import OverlayProber

PROBES: Final = 20
PROBE_INTERVAL_S: Final = 0.02
PROBE_TIMEOUT_S: Final = 0.95
"""A probe times out before the kernel retransmits its SYN, because a retransmission would hide the packet loss."""
TARGETS_AT_ONCE: Final = 100
"""How many targets are probed at once. Each takes up to `PROBES` open sockets."""


class NodePingServicer(ping_pb2_grpc.NodePingServicer):
    """The gRPC service that measures the network paths to other nodes, one request at a time.

    `overlays` is None on a node that has no networks.
    """

    def __init__(self, overlays: OverlayProber | None, clock: Clock) -> None:
        self._overlays = overlays
        self._clock = clock
        self._turn = asyncio.Lock()

    async def MeasurePaths(self, request: pb.MeasurePathsRequest, context: Any) -> pb.MeasurePathsResponse:  # noqa: N802  # the proto's name
        if not is_ip_address(request.source) or len(request.targets) > MAX_PING_NODES:
            raise invalid(f"a ping needs a source IP address and at most {MAX_PING_NODES} targets")
        paths: list[PathMeasurement] = []
        async with self._turn:
            try:
                for start in range(0, len(request.targets), TARGETS_AT_ONCE):
                    paths += await self._measure(request.source, request.targets[start : start + TARGETS_AT_ONCE])
            except OSError as error:
                raise precondition(f"cannot send probes from {request.source}: {error.strerror}") from error
        return pb.MeasurePathsResponse(paths=msgspec.msgpack.encode(paths))

    async def _measure(self, source: str, targets: Sequence[pb.MeasurePathsRequest.Target]) -> list[PathMeasurement]:
        addresses = [target.address for target in targets if can_probe(source, target.address)]
        with contextlib.closing(_RoundTrips(source, self._clock)) as round_trips:
            times = await round_trips.measure(list(dict.fromkeys(addresses)))

        async def measure(target: pb.MeasurePathsRequest.Target) -> PathMeasurement:
            if not (times_s := times.get(target.address)):
                return PathMeasurement(PROBES, 0)
            mtu = await measure_mtu(source, target.address, self._clock) if target.test_mtu else None
            blocked = () if self._overlays is None else await self._overlays.blocked_kinds(target.address)
            return PathMeasurement(PROBES, len(times_s), statistics.median(times_s), mtu, blocked)

        return await run_all(map(measure, targets))


class _RoundTrips:
    """Times TCP probes, each on a socket of its own."""

    def __init__(self, source: str, clock: Clock) -> None:
        self._source = source
        self._clock = clock
        self._poller = select.epoll()
        self._outstanding: dict[int, tuple[socket.socket, str, float]] = {}  # with the address and the time of sending
        self._times_s: dict[str, list[float]] = {}

    async def measure(self, addresses: Sequence[str]) -> dict[str, list[float]]:
        """Return the round-trip times of the probes that were answered, by address."""
        for _ in range(PROBES):
            for address in addresses:
                self._send(address)
                self._collect()  # collect now, or the rest of this loop would inflate the round-trip times
            await wait_with_timeout(self._clock, PROBE_INTERVAL_S, self._keep_collecting(until_done=False))
        await wait_with_timeout(self._clock, PROBE_TIMEOUT_S, self._keep_collecting(until_done=True))
        return self._times_s

    def close(self) -> None:
        for sock, _, _ in self._outstanding.values():
            sock.close()
        self._poller.close()

    def _send(self, address: str) -> None:
        sock = open_probe_socket(self._source)
        self._outstanding[sock.fileno()] = sock, address, self._clock.monotonic()
        send_probe(sock, address, PROBE_PORTS[0])  # without a route, this counts as an unanswered probe
        self._poller.register(sock, select.EPOLLOUT)

    async def _keep_collecting(self, *, until_done: bool) -> None:
        while self._outstanding or not until_done:
            await wait_readable(self._poller.fileno())
            self._collect()

    def _collect(self) -> None:
        ready, now_s = self._poller.poll(0), self._clock.monotonic()
        for descriptor, _ in ready:
            sock, address, sent_s = self._outstanding.pop(descriptor)
            # Unregister explicitly: closing is not enough while a child that is being started has a copy of the fd.
            self._poller.unregister(sock)
            with sock:
                if was_answered(sock) and now_s - sent_s < PROBE_TIMEOUT_S:
                    self._times_s.setdefault(address, []).append(now_s - sent_s)
