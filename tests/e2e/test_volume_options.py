"""Volumes with driver options on a real kernel: mounted while in use, and unmounted after the last user."""

from __future__ import annotations

import asyncio
import os
import subprocess
import tarfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from scripts.cluster import until
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import MountType, TaskState
from swarmpy.worker.volume.mount_syscalls import mounts_below
from tests.support.container_rig import ContainerRig, RigWorker
from tests.support.container_tasks import task
from tests.support.images import Entry, busybox_image, directory

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]
RUNNING, REJECTED = TaskState.RUNNING, TaskState.REJECTED
TMPFS = {"type": "tmpfs", "device": "tmpfs", "o": "size=1m,uid=1000"}


@pytest.fixture(scope="module")
def rig() -> Iterator[ContainerRig]:
    with ContainerRig() as rig:
        seeded = [directory("data"), Entry("data/seed", b"seed\n")]
        own = [Entry("data", kind=tarfile.DIRTYPE, mode=0o750, uid=1000, gid=1000)]
        asyncio.run(rig.load(web_1=busybox_image(files=seeded), own_1=busybox_image(files=own, User="1000")))
        yield rig


@pytest.fixture(autouse=True)
async def nothing_is_left(rig: ContainerRig) -> AsyncIterator[None]:
    yield
    async with rig.worker() as worker:
        task_ids = list(worker.runner.statuses)
        worker.remove(*task_ids)
        await worker.wait_until_removed(*task_ids)
        worker.remove_volumes()
    await rig.clean()


def mounted(rig: ContainerRig) -> list[str]:
    """Return the names of the volumes that are mounted."""
    place = (rig.state / "run" / "volumes" / "mounted").resolve()
    return [Path(point).name for point in mounts_below(place, Path("/proc/self/mountinfo").read_text())]


def using(name: str, options: dict[str, str], **fields: str) -> tuple[Mount, ...]:
    return (Mount(type=MountType.VOLUME, source=name, target="/data", driver_options=options, options=fields),)


async def run(*command: str) -> None:
    await asyncio.to_thread(subprocess.run, command, check=True)


async def write(worker: RigWorker, task_id: str, mounts: tuple[Mount, ...], command: str, image: str = "web:1") -> str:
    return await worker.run_to_completion(task(task_id, ("sh", "-c", command), mounts=mounts, image=image))


async def test_tmpfs_volume_is_shared_until_its_last_user_exits(rig: ContainerRig) -> None:
    async with rig.worker() as worker:
        worker.put(keeper := task("keeper", ("sleep", "1000"), mounts=using("ram", TMPFS)))
        await worker.wait_for_state("keeper", RUNNING)
        said = await write(worker, "one", using("ram", TMPFS), "ls /data; df -k /data | tail -1; touch /data/more")
        assert said.splitlines()[0] == "seed"  # an empty one begins with what the image has there
        assert " 1024 " in said
    async with rig.worker() as worker:  # the former one was killed, and the container runs
        await worker.wait_for_state("keeper", RUNNING)
        assert await write(worker, "two", using("ram", {}), "ls /data") == "more\nseed\n"
        assert mounted(rig) == ["ram"]
        worker.stop(keeper)
        await until(lambda: not mounted(rig), what="nobody uses it")
        assert await write(worker, "three", using("ram", {}), "ls /data") == "seed\n"
        await until(lambda: not mounted(rig), what="nobody uses it again")


async def test_bind_volume_preserves_submounts(rig: ContainerRig, tmp_path: Path) -> None:
    await run("mount", "-t", "tmpfs", "tmpfs", str(tmp_path))
    try:
        await run("mount", "--make-shared", str(tmp_path))
        (tmp_path / "inner").mkdir()
        options = {"type": "none", "device": str(tmp_path), "o": "bind"}
        async with rig.worker() as worker:
            worker.put(keeper := task("keeper", ("sleep", "1000"), mounts=using("disk", options, nocopy="true")))
            await worker.wait_for_state("keeper", RUNNING)
            await run("mount", "-t", "tmpfs", "tmpfs", str(tmp_path / "inner"))
            assert await write(worker, "one", using("disk", {}), "echo kept > /data/file; ls /data") == "file\ninner\n"
            worker.stop(keeper)
            await until(lambda: not mounted(rig), what="nobody uses it")
            worker.containers.volumes.remove("disk")
        assert (tmp_path / "file").read_text() == "kept\n"
        assert (tmp_path / "inner").is_mount()
    finally:
        await run("umount", "-R", str(tmp_path))


async def test_empty_root_owned_directory_is_chowned_to_the_image_user(rig: ContainerRig, tmp_path: Path) -> None:
    """Somebody else's stays theirs: it was prepared for the service."""
    for name, owner in (("roots", 0), ("others", 1001)):
        (tmp_path / name).mkdir(mode=0o755)
        os.chown(tmp_path / name, owner, owner)
    async with rig.worker() as worker:
        for name, said in (("roots", "1000 750\n"), ("others", "1001 755\n")):
            options = {"type": "none", "device": str(tmp_path / name), "o": "bind"}
            assert await write(worker, name, using(name, options), "stat -c '%u %a' /data", "own:1") == said


async def test_read_only_bind_volume_rejects_writes(rig: ContainerRig, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    options = {"type": "none", "device": str(tmp_path), "o": "bind,ro"}
    async with rig.worker() as worker:
        assert "Read-only" in await write(worker, "one", using("disk", options), "touch /data/x 2>&1; true")


async def test_mount_failure_is_reported(rig: ContainerRig) -> None:
    async with rig.worker() as worker:
        for name, options, error in (
            (
                "odd",
                {"type": "nosuchfs", "device": "x"},
                "this node's kernel does not support the file system nosuchfs",
            ),
            ("dir", {"type": "none", "device": "/no/such", "o": "bind"}, "this node has no /no/such"),
        ):
            worker.put(task(name, ("true",), mounts=using(name, options)))
            said = (await worker.wait_for_state(name, REJECTED)).error
            assert f"volume {name} cannot be mounted: {error}" in said


async def test_tmpfs_mode_applies_over_an_image_directory(rig: ContainerRig) -> None:
    look = "stat -c '%a %u' /data; cp /bin/busybox /data/echo && /data/echo runs"
    async with rig.worker() as worker:
        for name, options, said in (
            ("plain", {}, "755 0\n"),
            ("open", {"mode": "1777", "uid": "7", "exec": "true", "size": "10%"}, "1777 7\nruns\n"),
        ):
            mounts = (Mount(type=MountType.TMPFS, target="/data", options=options),)
            output = await worker.run_to_completion(task(name, ("sh", "-c", f"{look}; true"), mounts=mounts))
            assert output.replace("sh: /data/echo: Permission denied\n", "") == said


async def test_task_sees_only_the_volume_subpath(rig: ContainerRig) -> None:
    def part(path: str, target: str = "/data") -> tuple[Mount, ...]:
        return (Mount(type=MountType.VOLUME, source="whole", target=target, options={"subpath": path}),)

    async with rig.worker() as worker:
        make = "mkdir -p /data/logs/app; echo a > /data/logs/app/1; echo b > /data/conf; ln -s /etc /data/out"
        await write(worker, "first", using("whole", {}), make)
        assert await write(worker, "logs", part("logs/app"), "ls /data; touch /data/2") == "1\n"
        assert await write(worker, "file", part("conf", "/conf"), "cat /conf") == "b\n"
        for name in ("out", "no"):
            worker.put(task(name, ("true",), mounts=part(name)))
            assert f"cannot mount subpath {name} of the volume" in (await worker.wait_for_state(name, REJECTED)).error
        assert await write(worker, "last", using("whole", {}), "ls /data/logs/app") == "1\n2\n"
        parts = rig.state / "run" / "volumes" / "parts"
        await until(lambda: not any(parts.iterdir()), what="no part is mounted any more")
