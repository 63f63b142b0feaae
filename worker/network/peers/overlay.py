"""Tests of the path that overlay networks take to another node.

That path has a UDP port of its own, and maybe IPsec, so a firewall can block it and let the failure detector's probes
pass. A test sends SYNs from the namespace of a task here to a closed port of a task there. The programs notice nothing,
and the other node's worker takes no part. Nodes that share no overlay are not tested.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.networking.ping import OverlayKind
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.machine.tcp_probes import CLOSED_TASK_PORT, SERIES_PROBES, probe_until_answered, start_probe
from swarmpy.worker.network.peers.detector import IDLE_PER_ROUND
from swarmpy.worker.network.peers.monitor import PeerMonitor
from swarmpy.worker.network.view import NetworkView
from swarmpy.worker.network.wiring import TaskNetworkConfig

TEST_INTERVAL_S: Final = 5.0
RETEST_BLOCKED_S: Final = 1.0
PATHS_AT_ONCE: Final = 32
"""How many paths are tested in each interval. This bounds the CPU time and the open sockets."""
_log: Final = structlog.get_logger()


class OverlayPath(NamedTuple):
    """The network path to a node. All overlay networks of one kind (plain or encrypted) share it."""

    node_id: str
    node_addr: str
    kind: OverlayKind


class ProbeTarget(NamedTuple):
    """A task's address on a network, and the (ID, address) pairs of the local tasks that can probe it there."""

    address: str
    sources: Sequence[tuple[str, str]]


def find_targets(view: NetworkView, wirings: Iterable[TaskNetworkConfig]) -> dict[OverlayPath, list[ProbeTarget]]:
    """Return the running tasks on other nodes that share an overlay with this node's tasks, by the path to them."""
    sources: dict[tuple[str, OverlayKind], list[tuple[str, str]]] = {}
    for wiring in wirings:
        for link in wiring.links:
            if not link.row.local and not link.row.is_lan:
                kind = OverlayKind.ENCRYPTED if link.row.encrypted else OverlayKind.PLAIN
                sources.setdefault((link.row.id, kind), []).append((wiring.task_id, link.address))
    targets: dict[OverlayPath, list[ProbeTarget]] = {}
    for (network_id, kind), local_tasks in sources.items():
        for task, address in view.remote_backends(network_id):
            path = OverlayPath(task.node_id, task.node_addr, kind)
            targets.setdefault(path, []).append(ProbeTarget(address, local_tasks))
    return targets


class OverlayProber:
    """Tests overlay paths. Needs root.

    Args:
        view: returns the current view of the cluster's endpoints.
        wirings: returns the network configuration of this node's tasks.
        namespace: returns the path of a task's network namespace.
    """

    def __init__(
        self,
        view: Callable[[], NetworkView],
        wirings: Callable[[], Collection[TaskNetworkConfig]],
        namespace: Callable[[str], Path],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._view, self._wirings, self._namespace = view, wirings, namespace
        self._clock, self._rng = clock, rng
        self._targets: dict[OverlayPath, list[ProbeTarget]] = {}
        self._targets_key: object = None

    def paths(self) -> Mapping[OverlayPath, Sequence[ProbeTarget]]:
        """Return the paths that can be tested now."""
        view, wirings = self._view(), tuple(self._wirings())
        if (key := (view, view.revision, wirings)) != self._targets_key:
            self._targets, self._targets_key = find_targets(view, wirings), key
        return self._targets

    async def test(self, path: OverlayPath, probes: int = SERIES_PROBES) -> bool | None:
        """Return whether a path works, or None if it cannot be tested, for example because its tasks have ended.

        The probes go round-robin through the tasks at both ends, because any of them may have just ended.
        """
        first = self._rng.getrandbits(16)

        async def start(number: int) -> socket.socket | None:
            if not (targets := self.paths().get(path)):
                return None
            return await asyncio.to_thread(self._start_probe, targets[(first + number) % len(targets)], first + number)

        try:
            works = await probe_until_answered(start, probes, self._clock)
        except OSError as error:
            _log.warning("overlay_probe_failed", node_id=path.node_id, error=str(error))
            return None
        return works if path in self.paths() else None

    async def blocked_kinds(self, node_addr: str) -> tuple[OverlayKind, ...]:
        """Test the paths to the node with this data address, and return the kinds of overlay that do not reach it."""
        paths = sorted(path for path in self.paths() if path.node_addr == node_addr)
        return tuple([path.kind for path in paths if await self.test(path) is False])

    def _start_probe(self, target: ProbeTarget, turn: int) -> socket.socket | None:
        for offset in range(len(target.sources)):
            task_id, source = target.sources[(turn + offset) % len(target.sources)]
            # A task has no namespace or address while it starts or ends. Under gVisor, its namespace has no address.
            with contextlib.suppress(SwarmError, OSError):
                return open_in(self._namespace(task_id), partial(start_probe, source, target.address, CLOSED_TASK_PORT))
        return None


class PathTester(Protocol):
    """Implemented by `OverlayProber`."""

    def paths(self) -> Collection[OverlayPath]: ...
    async def test(self, path: OverlayPath, probes: int) -> bool | None: ...


class OverlayMonitor:
    """Keeps testing the overlay paths to the peers that the failure detector considers reachable.

    Args:
        tester: None on a node that has no networks.
        on_change: called with the IDs of all nodes to which a path is blocked, whenever they change.
    """

    def __init__(
        self, tester: PathTester | None, peers: PeerMonitor, clock: Clock, on_change: Callable[[frozenset[str]], None]
    ) -> None:
        self._tester, self._peers, self._clock, self._on_change = tester, peers, clock, on_change
        self._tested_s: dict[OverlayPath, float] = {}
        self._blocked_nodes: frozenset[str] = frozenset()
        self.blocked_since_s: dict[OverlayPath, float] = {}

    async def run(self) -> None:
        """Test until cancelled."""
        while (tester := self._tester) is not None:
            delay_s = RETEST_BLOCKED_S if self.blocked_since_s else until_tick_s(self._clock, TEST_INTERVAL_S)
            await self._clock.sleep(delay_s)
            self._tested_s = {path: self._tested_s.get(path, 0.0) for path in tester.paths()}
            for path in self.blocked_since_s.keys() - self._tested_s.keys():
                self._record(path, works=True)
            async with asyncio.TaskGroup() as group:
                for path in self._due_paths():
                    group.create_task(self._test(tester, path))

    def _due_paths(self) -> list[OverlayPath]:
        """Return the paths that were tested longest ago. The working paths to idle peers take turns."""
        paths = sorted(self._tested_s, key=self._tested_s.__getitem__)
        idle = [path for path in paths if path.node_addr in self._peers.idle and path not in self.blocked_since_s]
        waiting = set(idle[IDLE_PER_ROUND:])
        return [path for path in paths if path not in waiting][:PATHS_AT_ONCE]

    async def _test(self, tester: PathTester, path: OverlayPath) -> None:
        self._tested_s[path] = self._clock.monotonic()
        if path.node_id in self._peers.unreachable:
            return
        works = await tester.test(path, 1 if path in self.blocked_since_s else SERIES_PROBES)
        if works is not None and path.node_id not in self._peers.unreachable:
            self._record(path, works=works)

    def _record(self, path: OverlayPath, *, works: bool) -> None:
        if works and self.blocked_since_s.pop(path, None) is not None:
            _log.info("overlay_unblocked", node_id=path.node_id, kind=path.kind.value)
        elif not works and path not in self.blocked_since_s:
            self.blocked_since_s[path] = self._clock.monotonic()
            _log.warning("overlay_blocked", node_id=path.node_id, address=path.node_addr, kind=path.kind.value)
        if (nodes := frozenset(blocked.node_id for blocked in self.blocked_since_s)) != self._blocked_nodes:
            self._blocked_nodes = nodes
            self._on_change(nodes)
