"""The fan-out of a ping: nodes measure the paths between them, a bounded number at a time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from contextlib import aclosing
from itertools import islice
from pathlib import Path
from typing import Final

from swarmpy.errors import SwarmError, invalid
from swarmpy.manager.node_calls.client import open_node_client
from swarmpy.manager.ping.results import can_measure, failed_node, judge, tested_address, untested_node
from swarmpy.manager.policy.pair_advice import NodePair
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.ping import MAX_PING_NODES, PathMeasurement, PingResult, PingStatus

NODES_AT_ONCE: Final = 32
"""How many nodes may measure their network paths at once, summed over all pings. Each such node needs a tunnel."""
MEASURE_TIMEOUT_S: Final = 60.0

MeasurePaths = Callable[[str, str, Sequence[tuple[str, bool]]], Awaitable[Sequence[PathMeasurement]]]
"""Has a node measure its paths to other nodes. Takes its ID, its source address and (address, test MTU) per target."""


async def measure_through_tunnel(
    state_dir: Path, node_id: str, source: str, targets: Sequence[tuple[str, bool]]
) -> Sequence[PathMeasurement]:
    """Implements `MeasurePaths` for the manager with this state directory."""
    async with open_node_client(state_dir, node_id) as node:
        return await node.measure_paths(source, targets, timeout_s=MEASURE_TIMEOUT_S)


class NodePinger:
    """Tests the network between pairs of nodes, in both directions.

    With `on_mesh`, its methods use the nodes' WireGuard mesh addresses instead of their data addresses.
    """

    def __init__(self, measure: MeasurePaths) -> None:
        self._measure = measure
        self._slots = asyncio.Semaphore(NODES_AT_ONCE)

    async def ping(
        self, nodes: Collection[Node], spec: ClusterSpec, *, on_mesh: bool, only_with: Node | None = None
    ) -> AsyncGenerator[list[PingResult], None]:
        """Test the paths between nodes, and yield each source node's results as soon as that node finishes.

        If `only_with` is given, only the paths to and from that node are tested.

        Raises:
            SwarmError: INVALID_ARGUMENT if there are too many nodes.
        """
        if len(nodes) > MAX_PING_NODES:
            raise invalid(f"a ping can test at most {MAX_PING_NODES} nodes, not {len(nodes)}: name the nodes to test")
        tests = (
            self._ping_from(node, nodes if only_with in (None, node) else [only_with], spec, on_mesh=on_mesh)
            for node in nodes
        )
        running: set[asyncio.Task[list[PingResult]]] = set()  # a TaskGroup cannot span a yield
        try:
            while running := running | {*map(asyncio.create_task, islice(tests, NODES_AT_ONCE - len(running)))}:
                done, _ = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    running.remove(task)
                    yield task.result()
        finally:
            for task in running:
                task.cancel()
            await asyncio.gather(*running, return_exceptions=True)

    async def find_failures(self, nodes: Collection[Node], spec: ClusterSpec, *, on_mesh: bool) -> list[PingResult]:
        """Test all pairs, and return the failures, ordered by the nodes' names. Lossy paths are left out."""
        async with aclosing(self.ping(nodes, spec, on_mesh=on_mesh)) as batches:
            failed = [result async for batch in batches for result in batch if result.is_failure]
        broken = (result for result in failed if result.status != PingStatus.LOSSY)
        return sorted(broken, key=lambda result: (result.source, result.target))

    async def _ping_from(
        self, source: Node, others: Collection[Node], spec: ClusterSpec, *, on_mesh: bool
    ) -> list[PingResult]:
        if (untested := untested_node(source, on_mesh=on_mesh)) is not None:
            return [untested]
        addressed = ((node, tested_address(node, on_mesh=on_mesh)) for node in others if node.id != source.id)
        targets = [(node, address) for node, address in addressed if address]
        if not targets:
            return []
        try:
            async with self._slots:
                requested = [(address, can_measure(node)) for node, address in targets]
                paths = await self._measure(source.id, tested_address(source, on_mesh=on_mesh), requested)
        except SwarmError as error:
            return [failed_node(source, error.message, "see `swarmpy node ls` for its state")]
        return [
            judge(NodePair(source, node, spec.mesh if on_mesh or node.is_on_mesh else None), address, path, spec)
            for (node, address), path in zip(targets, paths, strict=True)
        ]
