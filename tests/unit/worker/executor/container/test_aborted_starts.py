"""Aborted container starts: waiting for containerd's rollback, and cleaning up after a timeout."""

from __future__ import annotations

import pytest

from swarmpy.errors import Code, SwarmError
from tests.support.container_tasks import task
from tests.support.executor_harness import ExecutorHarness


async def test_aborted_start_is_cleaned_up_after_a_timeout(harness: ExecutorHarness) -> None:
    bundle = harness.state / "containerd" / "io.containerd.runtime.v2.task" / "node1" / "one"
    record = harness.state / "runc" / "node1" / "one"
    for left in (bundle / "rootfs", record):
        left.mkdir(parents=True)
    one = task("one")
    ports = await harness.executor.prepare(one, ())
    for second in range(20):
        in_the_way = SwarmError(Code.INTERNAL, f"failed to start shim: mkdir {bundle}: file exists")
        harness.containerd.errors["create"] = [in_the_way] if bundle.exists() else []
        try:
            await harness.executor.start(one, ports)
            break
        except SwarmError as error:
            assert error.retryable
            assert second < 16
        await harness.clock.advance(1.0)
    assert not bundle.exists()
    assert not record.exists()
    assert "one" in harness.containerd.processes


ODD = SwarmError(Code.INTERNAL, 'exec: "serve": executable file not found in $PATH')
"""What runc says as well when containerd has just unmounted the root that it looks into."""


async def test_start_failure_during_a_possible_rollback_is_retried(harness: ExecutorHarness) -> None:
    one = task("one")
    ports = await harness.executor.prepare(one, ())
    with pytest.raises(SwarmError) as final:
        harness.containerd.errors["create"] = [ODD]
        await harness.executor.start(one, ports)
    assert not final.value.retryable
    harness.executor.reattach(one, ports)
    for call in ("create", "start"):
        harness.containerd.errors[call] = [ODD]
        with pytest.raises(SwarmError, match="earlier start") as passing:
            await harness.executor.start(one, ports)
        assert passing.value.retryable
    await harness.clock.advance(16.0)
    harness.containerd.errors["create"] = [ODD]
    with pytest.raises(SwarmError, match=r"^command not found") as final:
        await harness.executor.start(one, ports)
    assert not final.value.retryable


async def test_task_rolled_back_during_reattachment_is_recreated(harness: ExecutorHarness) -> None:
    one = task("one")
    ports = await harness.executor.prepare(one, ())
    harness.containerd.errors = {
        "create": [SwarmError(Code.ALREADY_EXISTS, "task one: already exists")],
        "get": [SwarmError(Code.NOT_FOUND, "task one: not found")],
    }
    with pytest.raises(SwarmError) as refused:
        await harness.executor.start(one, ports)
    assert refused.value.retryable
    assert (await harness.executor.start(one, ports)).pid


async def test_abandoned_start_leaves_no_shim(harness: ExecutorHarness) -> None:
    bundle = harness.state / "containerd" / "io.containerd.runtime.v2.task" / "node1" / "one"
    bundle.mkdir(parents=True)
    one = task("one")
    ports = await harness.executor.prepare(one, ())
    harness.containerd.errors["create"] = [SwarmError(Code.DEADLINE_EXCEEDED, "containerd did not answer in time")]
    with pytest.raises(SwarmError):
        await harness.executor.start(one, ports)
    for _ in range(20):
        try:
            await harness.executor.release(one, ports)
            break
        except SwarmError as error:
            assert error.retryable
        await harness.clock.advance(1.0)
    assert not bundle.exists()


async def test_a_shim_without_a_container_is_cleared_instead_of_failing_the_task(harness: ExecutorHarness) -> None:
    """containerd 1.6 keeps such a shim if it is restarted while it creates the task."""
    bundle = harness.state / "containerd" / "io.containerd.runtime.v2.task" / "node1" / "web"
    bundle.mkdir(parents=True)
    assignment = task("web")
    ports = await harness.executor.prepare(assignment, ())
    for _ in range(2):
        harness.containerd.errors = {
            "create": [SwarmError(Code.ALREADY_EXISTS, "task web: already exists")],
            "get": [SwarmError(Code.NOT_FOUND, "container not created: not found")],
        }
        with pytest.raises(SwarmError) as refused:
            await harness.executor.start(assignment, ports)
        assert refused.value.retryable
        await harness.clock.advance(16.0)
    assert not bundle.exists()
    assert (await harness.executor.start(assignment, ports)).pid
