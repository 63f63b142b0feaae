"""The control loop that records which managers cannot serve the user port, so that it becomes a cluster issue."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import msgspec
import structlog

from swarmpy.api.v1 import node_pb2
from swarmpy.errors import SwarmError
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import MANAGERS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import cluster_spec
from swarmpy.model.cluster.node import Node
from swarmpy.util.aio.stalls import must_finish
from swarmpy.util.clock import Clock, until_tick_s

log = structlog.get_logger()

INTERVAL_S: Final = 2.0
TIMEOUT_S: Final = 2.0


class UserPortMonitor:
    """Copies each manager's report on its user port to `Node.user_port_problem`.

    No manager is queried while the user port is turned off.

    Args:
        get_health: queries the manager at an address, within a timeout in seconds.
    """

    def __init__(
        self, store: Store, clock: Clock, get_health: Callable[[str, float], Awaitable[node_pb2.HealthResponse]]
    ) -> None:
        self._store, self._clock, self._get_health = store, clock, get_health

    async def run(self) -> None:
        while True:
            async with asyncio.TaskGroup() as group:
                for node in self._store.view().find(NODES, "group", MANAGERS):
                    group.create_task(self._check(node))
            await self._clock.sleep(until_tick_s(self._clock, INTERVAL_S))

    @must_finish
    async def _check(self, node: Node) -> None:
        problem = await self._query(node) if cluster_spec(self._store.view()).access.port else ""
        if problem != node.user_port_problem:
            await self._store.update(partial(_set_problem, node.id, problem))

    async def _query(self, node: Node) -> str:
        if node.manager is None:
            return ""
        try:
            return (await self._get_health(node.manager.addr, TIMEOUT_S)).user_port_problem
        except SwarmError as error:  # an unreachable manager is an issue of its own
            log.debug("user_port_not_checked", node=node.id, reason=error.message)
            return node.user_port_problem


def _set_problem(node_id: str, problem: str, tx: Transaction) -> None:
    if (node := tx.get(NODES, node_id)) is not None:
        tx.update(NODES, msgspec.structs.replace(node, user_port_problem=problem))
