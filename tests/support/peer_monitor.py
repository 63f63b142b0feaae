"""A peer monitor on a fake clock, with fake probes."""

from __future__ import annotations

import asyncio
import errno
import random
from collections import Counter
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from pathlib import Path

from swarmpy.model.networking.endpoints import EndpointsUpdate, NodeAddress
from swarmpy.util.aio.repeat import Step
from swarmpy.worker.network.peers.contacts import ContactedPeers
from swarmpy.worker.network.peers.monitor import PeerMonitor
from tests.support.clock import FakeClock

OWN, B, C = (NodeAddress(name, f"10.0.0.{number}") for number, name in enumerate("abc", 1))
MANY = tuple(NodeAddress(f"n{number}", f"10.0.1.{number}") for number in range(1, 39))


class Rig:
    """A monitor, and its prober, whose peers answer unless their address is `lost`."""

    def __init__(self, directory: Path) -> None:
        self.clock = FakeClock()
        self.changes: list[set[str]] = []
        self.monitor = PeerMonitor(
            "a",
            OWN.address,
            lambda _: self,
            lambda peers: peers & self.idle,
            ContactedPeers(directory / "contacted"),
            self.clock,
            lambda ids: self.changes.append({*ids}),
            self._repeat,
        )
        self.targets: dict[str, str] = {}
        self.lost: set[str] = set()
        self.idle: set[str] = set()
        self.loss: dict[str, float] = {}  # the share of lost probes, by node ID
        self.sent: Counter[str] = Counter()
        self._rng = random.Random(0)
        self.is_exhausted = False
        self._answers: dict[str, int] = {}

    async def grow_idle(self) -> None:
        """Add the `MANY` peers, which makes 40, and send no traffic to any."""
        self.idle = {node.address for node in (B, C, *MANY)}
        self.monitor.apply_update(EndpointsUpdate(2, nodes=MANY))
        await self.clock.advance(1)

    async def _repeat(self, step: Step) -> None:
        while (delay_s := step()) is not None:
            await self.clock.sleep(delay_s)

    def add(self, node_id: str, address: str) -> None:
        self.targets[node_id] = address

    def remove(self, node_id: str) -> None:
        del self.targets[node_id]
        self._answers.pop(node_id, None)

    def send(self, node_id: str, attempt: int) -> None:
        if self.is_exhausted:
            raise OSError(errno.EMFILE, "Too many open files")
        self.sent[node_id] += 1
        if self.targets[node_id] not in self.lost and self._rng.random() >= self.loss.get(node_id, 0):
            self._answers.setdefault(node_id, attempt)

    def collect(self) -> dict[str, int]:
        answers, self._answers = self._answers, {}
        return answers

    def close(self) -> None:
        self.targets.clear()


@asynccontextmanager
async def running(directory: Path, lost: Collection[str] = ()) -> AsyncIterator[Rig]:
    rig = Rig(directory)
    rig.lost.update(lost)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(rig.monitor.run())
        rig.monitor.apply_update(EndpointsUpdate(1, complete=True, nodes=(OWN, B, C)))
        await rig.clock.advance(1)
        yield rig
        task.cancel()
