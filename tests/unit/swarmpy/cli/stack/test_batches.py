"""Concurrent calls about secrets and configs."""

import asyncio

import pytest

from swarmpy.compose.configs_secrets import SECRET, StackConfigOrSecret
from swarmpy.deploy.batches import MAX_BYTES, MAX_CALLS, call_for_each
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.spec.secret import SecretSpec


def secrets(names, size_bytes=1):
    return [StackConfigOrSecret(SECRET, str(name), "", None, SecretSpec(data=bytes(size_bytes))) for name in names]


@pytest.mark.parametrize(
    ("data", "concurrent"),
    [
        (secrets(range(50)), 50),
        (secrets(range(500)), MAX_CALLS),
        (secrets("abc", MAX_BYTES // 2), 2),
        (secrets("aa"), 1),
    ],
)
async def test_calls_overlap_within_limits_and_results_keep_their_order(data, concurrent):
    running = []

    async def call(one):
        running.append(one)
        count = len(running)
        await asyncio.sleep(0)
        running.remove(one)
        return count

    declared, counts = zip(*[pair async for pair in call_for_each(data, call)], strict=True)
    assert (list(declared), max(counts)) == (data, concurrent)


async def test_failure_follows_the_other_results_of_its_batch_and_ends_the_calls():
    called = []

    async def call(one):
        called.append(one)
        if one.name == "0":
            raise precondition("refused")

    results = call_for_each(secrets(range(MAX_CALLS + 1)), call)
    assert [(await anext(results))[0] for _ in range(MAX_CALLS - 1)] == called[1:]
    with pytest.raises(SwarmError, match="refused"):
        await anext(results)
    assert len(called) == MAX_CALLS
