"""Populating new volumes from the image, on file servers that may deny root."""

from __future__ import annotations

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType
from swarmpy.worker.assignments import Assignment
from tests.support.container_tasks import task
from tests.support.executor_harness import ExecutorHarness

SHARE = {"type": "nfs", "device": ":/db", "o": "addr=192.0.2.1"}


def database(task_id: str, **options: str) -> Assignment:
    mount = Mount(type=MountType.VOLUME, source="db", target="/data", driver_options=SHARE, options=options)
    return task(task_id, mounts=(mount,))


async def test_share_that_denies_root_is_used_unchanged(harness: ExecutorHarness) -> None:
    """A database keeps its directory to itself, and most servers take root for nobody."""
    harness.machine.is_closed = True
    await harness.executor.prepare(database("first"), ())
    harness.rootfs.filled.add("/data")
    await harness.executor.prepare(database("second", nocopy="true"), ())
    assert harness.machine.mounted == ["db"]


async def test_failure_to_populate_a_share_is_reported(harness: ExecutorHarness) -> None:
    harness.machine.is_closed = True
    harness.rootfs.filled.add("/data")
    with pytest.raises(SwarmError, match=r"cannot read volume db .*; mount it with volume-nocopy") as caught:
        await harness.executor.prepare(database("one"), ())
    assert caught.value.code is Code.FAILED_PRECONDITION
