"""A node's failing background work reaches the leader as an issue."""

from __future__ import annotations

import pytest

from scripts.cluster import until
from swarmpy.worker.membership.process_checks import MAX_CRASHES
from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


async def test_a_worker_that_keeps_crashing_is_reported() -> None:
    async with Swarm(1) as swarm:
        node = swarm.manager

        async def is_running() -> bool:
            return bool(node.status()["processes"]["worker"]["state"] == "running")

        async def has_counted(count: int) -> bool:
            return bool(node.status()["processes"]["worker"]["crashes"] == count) and await is_running()

        async def causes() -> list[str]:
            return [issue.cause for issue in await swarm.client.cluster.issues() if "background_work" in issue.key]

        for count in range(1, MAX_CRASHES + 1):
            node.kill("worker")
            await until(lambda count=count: has_counted(count), what="the worker is restarted")
        (cause,) = await until(causes, what="the crashes are reported")
        assert cause.startswith("process worker: it has crashed 5 times in a row; last time: killed by")
