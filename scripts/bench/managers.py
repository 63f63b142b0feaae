"""Helpers for consensus benchmarks: a continuous writer, and waits for manager roles."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Final

import msgspec

from scripts.cluster import Cluster, until
from scripts.cluster.node import Node
from swarmpy.client import Client
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import Node as NodeRow
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.states import NodeRole

DATA: Final = b"x" * 100
TIMEOUT_S: Final = 60.0
_names: Final = (f"bench-{number}" for number in itertools.count(1))

ConfigCreator = Callable[[str], Awaitable[None]]


def new_name() -> str:
    """Return an unused config name."""
    return next(_names)


def config_creator(client: Client) -> ConfigCreator:
    """Return a function that creates a small config through `client`."""

    async def create(name: str) -> None:
        await client.configs.create(ConfigSpec(name=name, data=DATA), timeout_s=TIMEOUT_S)

    return create


class ConfigWriter:
    """Creates configs sequentially. `writes` records the start time and duration of each, in seconds."""

    def __init__(self, create: ConfigCreator) -> None:
        self._create = create
        self._written = asyncio.Event()
        self.writes: list[tuple[float, float]] = []

    async def run(self) -> None:
        while True:
            started_s = time.perf_counter()
            await self._create(new_name())
            self.writes.append((started_s, time.perf_counter() - started_s))
            self._written.set()

    async def write_more(self, count: int) -> None:
        """Wait for `count` more writes."""
        goal = len(self.writes) + count
        while len(self.writes) < goal:
            await self._wait_for_write()

    async def downtime_since(self, since_s: float) -> float:
        """Return the seconds from `since_s` until the first write started after it completes."""
        while not self.writes or self.writes[-1][0] < since_s:
            await self._wait_for_write()
        return next(began + took - since_s for began, took in self.writes if began >= since_s)

    async def _wait_for_write(self) -> None:
        self._written.clear()
        await self._written.wait()

    def longest_since(self, since_s: float) -> float:
        """Return the maximum latency, in seconds, of the writes that completed after `since_s`."""
        return max(took for began, took in self.writes if began + took >= since_s)


@contextlib.asynccontextmanager
async def background_writer(create: ConfigCreator) -> AsyncIterator[ConfigWriter]:
    """Run a writer for the duration of the context."""
    writer = ConfigWriter(create)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(writer.run())
        await writer.write_more(20)
        yield writer
        task.cancel()


def percentile(values: Sequence[float], percent: float) -> float:
    """Return the nearest-rank percentile."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(len(ordered) * percent / 100) - 1)]


async def wait_for_managers(cluster: Cluster, client: Client) -> None:
    """Wait until every manager is a reachable voter and serves requests."""

    async def all_voting() -> bool:
        with contextlib.suppress(SwarmError):
            voters = [n.manager for n in await client.nodes.list() if n.manager is not None and not n.manager.learner]
            return len(voters) == len(cluster.managers) and all(voter.reachable for voter in voters)
        return False

    await until(all_voting, what="every manager is a reachable voter", deadline_s=TIMEOUT_S)
    for node in cluster.managers:
        await until(lambda n=node: _is_serving(n), what=(f"{node.name} serves requests"), deadline_s=TIMEOUT_S)  # type: ignore[misc]  # a lambda's default has no type


async def _is_serving(node: Node) -> bool:
    with contextlib.suppress(SwarmError):
        await node.client.nodes.list(timeout_s=2.0)
        return True
    return False


async def get_node_row(client: Client, node: Node) -> NodeRow:
    return next(row for row in await client.nodes.list() if row.description.hostname == node.name)


async def set_role(client: Client, node: Node, role: NodeRole) -> None:
    """Promote or demote a node, and wait until the change takes effect."""
    while True:
        row = await get_node_row(client, node)
        try:
            await client.nodes.update(row, msgspec.structs.replace(row.spec, role=role))
            break
        except SwarmError as error:
            if error.code is not Code.OUT_OF_SEQUENCE:
                raise

    async def has_role() -> bool:
        manager = (await get_node_row(client, node)).manager
        votes = manager is not None and not manager.learner
        return votes if role is NodeRole.MANAGER else manager is None

    await until(has_role, what=f"{node.name} is a {role.name.lower()}", deadline_s=TIMEOUT_S)
