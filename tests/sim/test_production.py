"""Seeded random sequences of commands and faults, checked against the rules in `production/rules.py`.

Replay a failed seed with SWARMPY_SEED=<seed>. `make sim` runs many more.
"""

from __future__ import annotations

import asyncio
import os
import random

import pytest

from tests.sim.production.cluster import simulated_cluster
from tests.sim.production.model import Model
from tests.sim.production.operations import DATA_OPERATIONS, OPERATIONS, Operations
from tests.sim.production.project_files import FileOperations
from tests.sim.production.rules import TaskObserver, check_rules
from tests.sim.production.sharing import SHARING_OPERATIONS, SharingOperations
from tests.sim.production.virtual_time import VirtualTimeLoop

STEPS = 60
if "SWARMPY_SEED" in os.environ:
    SEEDS = [int(os.environ["SWARMPY_SEED"])]
else:
    SEEDS = range(1000 if os.environ.get("HYPOTHESIS_PROFILE") == "soak" else 20)


async def simulate(seed: int, weights=OPERATIONS, kind=Operations) -> str:
    """Return the first broken rule with the steps that led to it; empty if all rules held."""
    rng, model = random.Random(seed), Model()
    observer = TaskObserver(model)
    async with simulated_cluster(observer) as cluster:
        observer.cluster = cluster
        operations = kind(cluster, model, rng)
        try:
            await operations.create_stack()
            for operation in rng.choices(list(weights), list(weights.values()), k=STEPS):
                operations.log.append(f"-- {cluster.clock.now():.1f} {operation.__name__}")
                await operation(operations)
                await cluster.wait(rng.choice([0, 0, 1, 3]))
                await check_rules(cluster, model)
                if isinstance(operations, SharingOperations):
                    operations.check_one_node()
                if isinstance(operations, FileOperations):
                    operations.check_files()
        except AssertionError as error:
            return "\n".join((str(error), *operations.log))
    return ""


@pytest.mark.parametrize("seed", SEEDS)
def test_random_operations_keep_the_rules(seed: int) -> None:
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        failure = runner.run(simulate(seed))
    assert not failure, failure


@pytest.mark.parametrize("seed", SEEDS[: max(len(SEEDS) // 4, 1)])
def test_random_moves_of_volumes_keep_the_rules(seed: int) -> None:
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        failure = runner.run(simulate(seed, DATA_OPERATIONS))
    assert not failure, failure


@pytest.mark.parametrize("seed", SEEDS[: max(len(SEEDS) // 4, 1)])
def test_uploaded_files_keep_the_rules(seed: int) -> None:
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        failure = runner.run(simulate(seed, OPERATIONS, FileOperations))
    assert not failure, failure


@pytest.mark.parametrize("seed", SEEDS[: max(len(SEEDS) // 4, 1)])
def test_services_that_share_volumes_keep_the_rules(seed: int) -> None:
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        failure = runner.run(simulate(seed, SHARING_OPERATIONS, SharingOperations))
    assert not failure, failure
