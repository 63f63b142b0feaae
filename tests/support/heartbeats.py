"""Heartbeat periods for test clusters.

On a busy machine, a killed worker can take many seconds to restart. Clusters therefore use a long period by default,
and tests that fail a node on purpose shorten it temporarily.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import msgspec

from scripts.cluster import Cluster
from swarmpy.model.cluster.cluster import ClusterSpec

SLOW_HEARTBEAT_SPEC: Final = ClusterSpec(heartbeat_period_s=20.0)
FAST_HEARTBEAT_S: Final = 1.0


@asynccontextmanager
async def fast_heartbeats(cluster: Cluster) -> AsyncIterator[None]:
    """Shorten the heartbeat period, so that unresponsive nodes are marked DOWN within seconds."""
    await _set_heartbeat_period(cluster, FAST_HEARTBEAT_S)
    yield
    await _set_heartbeat_period(cluster, SLOW_HEARTBEAT_SPEC.heartbeat_period_s)


async def _set_heartbeat_period(cluster: Cluster, period_s: float) -> None:
    row = (await cluster.client.cluster.get()).cluster
    await cluster.client.cluster.update(row, msgspec.structs.replace(row.spec, heartbeat_period_s=period_s))
