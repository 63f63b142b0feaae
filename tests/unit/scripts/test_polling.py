"""The polling helpers of the tests and scripts."""

from __future__ import annotations

import pytest

from scripts.cluster import blocking_until, until


async def test_the_first_truthy_result_is_returned():
    results = iter([None, "plain", 0, "coroutine", [], "blocking"])

    async def poll():
        return next(results)

    assert await until(lambda: next(results)) == "plain"
    assert await until(poll) == "coroutine"
    assert blocking_until(lambda: next(results)) == "blocking"


async def test_a_timeout_names_what_was_awaited():
    with pytest.raises(TimeoutError, match="after 0 s waiting until web runs"):
        await until(lambda: False, what="web runs", deadline_s=0)
    with pytest.raises(TimeoutError, match="after 0 s waiting until web runs"):
        blocking_until(lambda: False, what="web runs", deadline_s=0)
