"""The leader's API latency and the nodes' heartbeats during bulk work, compared with the idle swarm.

The cluster must have a heartbeat period of one second (`fast_heartbeats`). A session then times out when a heartbeat is
two seconds late. At the default period, that delay equals one missed heartbeat.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from scripts.bench.report import Value, median
from scripts.cluster import Cluster
from swarmpy.client import Client

INTERVAL_S: Final = 0.05
IDLE_CALLS: Final = 40


@dataclass
class LeaderProbe:
    """The durations of `node ls` calls before and during the work. One probe can collect several rounds.

    The probe slows the work down a little, so long work should have a longer `interval_s`.
    """

    interval_s: float = INTERVAL_S
    idle_ms: list[float] = field(default_factory=list)
    busy_ms: list[float] = field(default_factory=list)
    missed_heartbeats: int = 0

    @asynccontextmanager
    async def watching(self, cluster: Cluster) -> AsyncIterator[None]:
        """Sample the idle swarm for two seconds, and then during the block, which must not block the event loop."""
        client = (await cluster.leader()).client
        self.idle_ms += [await _time_call_ms(client, INTERVAL_S) for _ in range(IDLE_CALLS)]
        sessions = _count_sessions(cluster)

        async def sample() -> None:
            while True:
                self.busy_ms.append(await _time_call_ms(client, self.interval_s))

        async with asyncio.TaskGroup() as group:
            sampling = group.create_task(sample())
            yield
            sampling.cancel()
        self.missed_heartbeats += _count_sessions(cluster) - sessions

    def results(self) -> dict[str, Value]:
        """Return the fields for a result line. `api_ratio` compares the medians."""
        idle_ms, busy_ms = median(self.idle_ms), median(self.busy_ms)
        return {
            "missed_heartbeats": self.missed_heartbeats,
            "api_idle_ms": round(idle_ms, 2),
            "api_busy_ms": round(busy_ms, 2),
            "api_ratio": round(busy_ms / idle_ms, 2),
            "api_busy_p99_ms": round(sorted(self.busy_ms)[len(self.busy_ms) * 99 // 100], 2),
            "api_busy_max_ms": round(max(self.busy_ms), 2),
        }


async def _time_call_ms(client: Client, delay_s: float) -> float:
    await asyncio.sleep(delay_s)
    started_s = time.perf_counter()
    await client.nodes.list()
    return (time.perf_counter() - started_s) * 1000


def _count_sessions(cluster: Cluster) -> int:
    return sum(node.log().count("session_opened") for node in cluster.nodes)
