"""Real clusters on the local machine. Each node is a swarmpyd with its own address and state directory.

    async with Cluster(managers=1, workers=2) as cluster:
        await cluster.client.services.create(...)
        cluster.workers[0].kill("worker")

Used by the benchmarks, the demo and the end-to-end tests. This package creates and cleans up the nodes' processes,
addresses and directories. As root it can also put nodes in network namespaces, to simulate partitions.
"""

from __future__ import annotations

from scripts.cluster.cluster import Cluster
from scripts.cluster.network import Localhost, LoopbackBlock, Namespaces, Network, can_make_namespaces
from scripts.cluster.node import ROOT, STOP_TASKS, Node, NodeLocation
from scripts.cluster.polling import blocking_until, until

__all__ = [
    "ROOT",
    "STOP_TASKS",
    "Cluster",
    "Localhost",
    "LoopbackBlock",
    "Namespaces",
    "Network",
    "Node",
    "NodeLocation",
    "blocking_until",
    "can_make_namespaces",
    "until",
]
