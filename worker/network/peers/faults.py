"""The faults that a node reports to the leader: silent peers, blocked overlays, packet loss, and MTU black holes."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.model.networking.ping import MAX_PEER_FAULTS, PathMtu, PeerFault
from swarmpy.util.clock import Clock, until_tick_s, wait_with_timeout
from swarmpy.worker.network.peers.detector import IDLE_PER_ROUND
from swarmpy.worker.network.peers.echo import EchoResponder
from swarmpy.worker.network.peers.monitor import PeerMonitor
from swarmpy.worker.network.peers.overlay import OverlayPath

TEST_INTERVAL_S: Final = 1.0
"""The interval between two MTU tests, whatever the number of peers."""
IDLE_INTERVAL_S: Final = 5.0
"""The loop's interval while no MTU test is due soon. Each iteration retries binding the test port, if that has failed.
"""
RETEST_AFTER_S: Final = 60.0
"""The time between the tests of a peer. Idle peers take turns, `IDLE_PER_ROUND` of them in this time."""
RETEST_FAULT_AFTER_S: Final = 10.0
WARM_UP_S: Final = 10.0
"""How long a new worker waits before it reports network faults, in addition to the time for its first MTU tests."""
_log: Final = structlog.get_logger()


class PeerFaultFinder:
    """Finds network faults between this node and its peers.

    It tests the path MTU to one peer at a time, and responds to the MTU tests of other nodes.
    """

    def __init__(
        self,
        monitor: PeerMonitor,
        measure_mtu: Callable[[str, str], Awaitable[PathMtu | None]],
        blocked_overlays: Mapping[OverlayPath, float],
        clock: Clock,
    ) -> None:
        """
        Args:
            measure_mtu: `echo.measure_mtu`, for a source and a destination address.
            blocked_overlays: `OverlayMonitor.blocked_since_s`, which the monitor keeps up to date.
        """
        self._monitor = monitor
        self._measure_mtu = measure_mtu
        self._blocked_overlays = blocked_overlays
        self._clock = clock
        self._started_s = clock.monotonic()
        self._tested_s: dict[tuple[str, str], float] = {}  # by node ID and address
        self._black_holes: dict[tuple[str, str], tuple[float, PeerFault]] = {}  # with the time of the first failure

    def faults(self) -> tuple[PeerFault, ...] | None:
        """Return the longest-lasting faults on the paths to other nodes, except to nodes that are marked down.

        Return None shortly after the worker starts, while the first tests may still be running.
        """
        monitor = self._monitor
        first_tests_s = min(len(monitor.addresses) * TEST_INTERVAL_S, RETEST_AFTER_S)
        if self._clock.monotonic() - self._started_s < WARM_UP_S + first_tests_s:
            return None
        found = {fault.node_id: fault for _, fault in self._black_holes.values()}
        found |= self._overlay_faults()
        found |= {node_id: PeerFault(node_id, silent_s) for node_id, silent_s in monitor.silent_for_s().items()}
        faults = (*found.values(), *monitor.lossy_peers())
        live = (fault for fault in faults if (row := monitor.nodes.get(fault.node_id)) and not row.is_down)
        return tuple(sorted(live, key=lambda fault: (bool(fault.loss), -fault.duration_s))[:MAX_PEER_FAULTS])

    def _overlay_faults(self) -> dict[str, PeerFault]:
        faults: dict[str, PeerFault] = {}
        for path, since_s in sorted(self._blocked_overlays.items(), key=lambda item: item[1]):
            oldest = faults.get(path.node_id) or PeerFault(path.node_id, self._clock.monotonic() - since_s)
            faults[path.node_id] = replace(oldest, blocked_overlays=(*oldest.blocked_overlays, path.kind))
        return faults

    async def run(self, responder: EchoResponder) -> None:
        """Test the MTU of the paths to other nodes, until cancelled.

        While a service publishes the UDP port that the tests use, stop listening on that port and pause the tests.
        """
        with contextlib.closing(responder):
            while True:
                self._monitor.updated.clear()
                peer = None
                if self._monitor.echo_port_publishers:
                    responder.listen_on(())
                    self._black_holes.clear()
                else:
                    responder.listen_on(self._monitor.own_addresses)
                    if (peer := self._next_peer()) is not None:
                        await self._test(peer)
                soon_s = self._clock.monotonic() + IDLE_INTERVAL_S
                if peer is not None or any(self._due_s(other) < soon_s for other in self._tested_s):
                    await self._clock.sleep(until_tick_s(self._clock, TEST_INTERVAL_S))
                else:
                    delay_s = until_tick_s(self._clock, IDLE_INTERVAL_S)
                    await wait_with_timeout(self._clock, delay_s, self._monitor.updated.wait())

    def _next_peer(self) -> tuple[str, str] | None:
        now_s, silent = self._clock.monotonic(), self._monitor.silent_for_s()
        self._tested_s = {peer: self._tested_s.get(peer, -math.inf) for peer in self._monitor.addresses.items()}
        self._black_holes = {peer: hole for peer, hole in self._black_holes.items() if peer in self._tested_s}
        due = [peer for peer in self._tested_s if self._due_s(peer) <= now_s and peer[0] not in silent]
        return min(due, key=lambda peer: (peer not in self._black_holes, self._due_s(peer)), default=None)

    def _due_s(self, peer: tuple[str, str]) -> float:
        if peer in self._black_holes:
            return self._tested_s[peer] + RETEST_FAULT_AFTER_S
        turns = math.ceil(len(self._monitor.idle) / IDLE_PER_ROUND) if peer[1] in self._monitor.idle else 1
        return self._tested_s[peer] + turns * RETEST_AFTER_S

    async def _test(self, peer: tuple[str, str]) -> None:
        node_id, address = peer
        try:
            mtu = await self._measure_mtu(self._monitor.source, address)
        except OSError as error:
            _log.warning("peer_mtu_test_failed", node_id=node_id, error=str(error))
            mtu = None
        now_s = self._clock.monotonic()
        if mtu is not None and mtu.is_black_hole:
            if peer not in self._black_holes:
                _log.warning("peer_mtu_black_hole", node_id=node_id, largest=mtu.largest, expected=mtu.expected)
            since_s, _ = self._black_holes.get(peer, (now_s, None))
            self._black_holes[peer] = since_s, PeerFault(node_id, now_s - since_s, mtu)
        elif mtu is not None:
            self._black_holes.pop(peer, None)
        self._tested_s[peer] = now_s
