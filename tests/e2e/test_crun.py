"""Containers behave the same under crun as under runc, where the two runtimes differ by default."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Final

import pytest

from swarmpy.daemon.node_file import NodeConfigFile
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType, TaskState
from swarmpy.worker.containerd.oci_runtimes import OciRuntimes
from tests.support.container_rig import ContainerRig, RigWorker
from tests.support.container_tasks import task
from tests.support.images import busybox_image, directory

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "crun")]
NUMBERS: Final = itertools.count()

# crun refuses a machine whose controllers are spread over both versions of control groups: it is shown the first alone.
CRUN: Final = """#!/bin/sh
[ -d /sys/fs/cgroup/unified ] || exec crun "$@"
exec unshare --mount sh -c 'mount -t tmpfs none /sys/fs/cgroup/unified && exec crun "$@"' sh "$@"
"""


@pytest.fixture(scope="module")
def rig() -> Iterator[ContainerRig]:
    with ContainerRig() as rig:
        asyncio.run(rig.load(web_1=busybox_image(files=[directory("data"), directory("dev/shm")])))
        yield rig


@pytest.fixture(params=["runc", "crun"])
async def worker(rig: ContainerRig, tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[RigWorker]:
    program = tmp_path / "crun"
    program.write_text(CRUN)
    program.chmod(0o755)
    async with rig.worker() as worker:
        file = NodeConfigFile(runtime=request.param, runtimes={"crun": str(program)})
        worker.containers.preparer.runtimes = OciRuntimes(file)
        yield worker
    await rig.clean()


async def said(worker: RigWorker, command: str, *mounts: Mount) -> str:
    # An id of its own: the shim of a former task of that id may still be there, in a directory that is gone.
    task_id = f"task{next(NUMBERS)}"
    return await worker.run_to_completion(task(task_id, ("sh", "-c", command), mounts=mounts))


@pytest.mark.parametrize("flags", ["ro", "rw,nosuid,nodev,noexec"])
async def test_a_volume_keeps_the_flags_of_its_mount(worker: RigWorker, flags: str) -> None:
    options = {"type": "tmpfs", "device": "tmpfs", "o": flags}
    volume = Mount(type=MountType.VOLUME, target="/disk", driver_options=options)
    has = await said(worker, "awk '$5 == \"/disk\" { print $6 }' /proc/self/mountinfo", volume)
    assert set(has.strip().split(",")) - {"relatime"} == set(flags.split(","))


async def test_tmpfs_has_the_mode_of_its_mount_point(worker: RigWorker) -> None:
    mounts = (Mount(type=MountType.TMPFS, target=target) for target in ("/data", "/new/deep", "/dev/shm"))
    assert await said(worker, "stat -c %a /data /new /new/deep /dev/shm", *mounts) == "755\n755\n1777\n1777\n"


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("nosuch", "'nosuch' is not in the container's PATH"),
        ("/no/such", "the image has no '/no/such'"),
        ("/etc/passwd", "in the image is not executable"),
        ("/data", "in the image is not executable"),
    ],
)
async def test_exec_failure_is_reported(worker: RigWorker, command: str, error: str) -> None:
    worker.put(task("bad", (command,)))
    assert error in (await worker.wait_for_state("bad", TaskState.FAILED)).error
