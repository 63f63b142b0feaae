"""Configs as files of real containers, which a node keeps in memory, and no longer than they are needed."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from scripts.cluster import until
from swarmpy.model.spec.service_spec import FileReference
from swarmpy.model.states import TaskState
from tests.support.container_rig import ContainerRig
from tests.support.container_tasks import task

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]
SITE = FileReference(source="site", payload="c1.1")
SCRIPT = FileReference(source="run", target="/usr/local/bin/run.sh", payload="c2.1", uid="33", gid="34", mode=0o550)
STAT = "stat -c '%u %g %a' /site /usr/local/bin/run.sh"
INSPECT = f"exec 2>&1; cat /site; {STAT}; echo x > /site; /usr/local/bin/run.sh; sleep 1000"


@pytest.fixture(scope="module")
def rig() -> Iterator[ContainerRig]:
    with ContainerRig() as rig:
        asyncio.run(rig.load())
        yield rig


def kind_of(mount_point: Path) -> str:
    """Return the kind of file system that is mounted there."""
    mounted = (line.split(" ") for line in Path("/proc/mounts").read_text().splitlines())
    return next(kind for _, point, kind, *_ in mounted if point == str(mount_point))


async def test_containers_see_configs(rig: ContainerRig) -> None:
    payloads = rig.state / "payloads"
    one, two = (task(name, ("sh", "-c", INSPECT), configs=(SITE, SCRIPT)) for name in ("one", "two"))
    async with rig.worker() as worker:
        worker.payloads = {"c1.1": b"listen 80\n", "c2.1": b"#!/bin/sh\necho it runs\n"}
        for assignment in (one, two):
            worker.put(assignment)
            await worker.wait_for_state(assignment.id, TaskState.RUNNING)
        assert sorted(worker.fetched) == ["c1.1", "c2.1"]
        assert payloads.is_mount()
        assert kind_of(payloads) == "tmpfs"
        await until(lambda: "it runs" in worker.log("one"), what="the container has said everything")
        said = worker.log("one").splitlines()
        assert said[:3] == ["listen 80", "0 0 444", "33 34 550"]
        assert "Read-only file system" in said[3]
    async with rig.worker() as worker:  # without a manager that would answer
        await worker.wait_for_state("one", TaskState.RUNNING)
        assert (
            await worker.run_to_completion(task("three", ("sh", "-c", "cat /site"), configs=(SITE,))) == "listen 80\n"
        )
        worker.remove("one", "two", "three")
        await worker.wait_until_removed("one", "two", "three")
        assert not payloads.exists()
    await rig.clean()
