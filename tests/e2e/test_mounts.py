"""Mounts on a real kernel, through Docker's CLI: nested mounts, propagation, `cp`, and anonymous volumes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import tarfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio

from scripts.cluster import until
from scripts.cluster.command_line import Output
from swarmpy.worker.volume import mount_syscalls
from tests.support.docker_cli import Docker
from tests.support.images import Entry, busybox_entries, tar_bytes
from tests.support.single_node import single_node

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module"), pytest.mark.needs("containers", "docker")]
RUN = "run --rm --network none"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def docker() -> AsyncIterator[Docker]:
    async with single_node(options=("--allow-privileged",)) as node:
        rootfs = tar_bytes([*busybox_entries(), Entry("data/seed")])
        assert (await Docker(node)("import -c 'ENV PATH=/bin' - box", rootfs)).status == 0
        yield Docker(node)


@pytest.fixture
def outer(tmp_path: Path) -> Iterator[Path]:
    """A shared mount with another file system at `inner`."""
    path = tmp_path / "outer"
    for point in (path, path / "inner"):
        point.mkdir()
        subprocess.run(["mount", "--make-shared", "-t", "tmpfs", "tmpfs", str(point)], check=True)
    yield path
    subprocess.run(["umount", "-Rl", str(path)], check=True)


async def test_read_only_is_recursive_unless_the_client_opts_out(docker: Docker, outer: Path) -> None:
    old = Docker(docker.node, environ={"DOCKER_API_VERSION": "1.43"})
    assert "Read-only file system" in (await docker(f"{RUN} -v {outer}:/d:ro box touch /d/inner/new")).err
    await docker(f"{RUN} --mount type=bind,src={outer},dst=/d,ro,bind-recursive=writable box touch /d/inner/asked")
    await old(f"{RUN} -v {outer}:/d:ro box touch /d/inner/old")
    assert sorted(path.name for path in (outer / "inner").iterdir()) == ["asked", "old"]


async def test_cp_into_a_stopped_container_respects_read_only_mounts(docker: Docker, outer: Path) -> None:
    mounts = f"-v {outer}:/ro:ro --mount type=bind,src={outer},dst=/flat,bind-recursive=disabled"
    await docker(f"create --name stopped --read-only {mounts} box true")
    statuses = [
        (await docker(f"cp {__file__} stopped:{path}/f")).status for path in ("/data", "/ro/inner", "/flat/inner")
    ]
    assert statuses == [1, 1, 0]
    assert list((outer / "inner").iterdir()) == []


async def test_mounts_propagate_to_the_node(docker: Docker, outer: Path) -> None:
    (outer / "made").mkdir()
    command = f"{RUN} --privileged -v {outer}:/d:rshared box mount -t tmpfs x /d/made"
    assert (await docker(command)).status == 0
    assert (outer / "made").is_mount()
    mount_syscalls.mount("none", str(outer), "", mount_syscalls.MS_PRIVATE, "")
    assert "is not on a shared mount" in (await docker(command)).err


async def test_bind_mount_of_dev_replaces_the_containers_dev(docker: Docker) -> None:
    assert (await docker(f"{RUN} -t -v /dev:/dev:ro box ls /dev/null")).out.strip().count("/dev/null") == 1


async def test_an_empty_subpath_gets_the_images_files(docker: Docker) -> None:
    await docker(f"{RUN} -v parts:/v box mkdir /v/part")
    assert (await docker(f"{RUN} --mount src=parts,dst=/data,volume-subpath=part box ls /data")).out == "seed\n"


async def test_files_of_a_running_container(docker: Docker, tmp_path: Path) -> None:
    assert (await docker("run -d --name web --network none -u 7:8 --stop-timeout 0 -v /data box sleep 1000")).err == ""
    assert (await docker(f"cp -a {__file__} web:/mine")).err == ""
    assert await docker("exec web stat -c %u:%g /mine") == Output(0, "7:8\n", "")
    assert (await docker("cp - web:/")).status == 0, "no bytes are an empty archive"
    (tmp_path / "here").mkdir()
    await Docker(docker.node, here=tmp_path / "here")("cp web:. out")
    assert [path.name for path in (tmp_path / "here").iterdir()] == ["out"]
    assert (tmp_path / "here/out/data/seed").exists() and not (tmp_path / "here/out/dev/null").exists()
    await docker(f"export -o {tmp_path}/c.tar web")
    with tarfile.open(tmp_path / "c.tar") as exported:
        assert {"mine", "dev/null"} & set(exported.getnames()) == {"mine"}


async def volume_of(docker: Docker, container: str) -> Path:
    """Return the directory of a container's only volume."""
    return Path((await docker(f"inspect -f '{{{{(index .Mounts 0).Source}}}}' {container}")).out.strip())


async def test_rm_keeps_an_anonymous_volume_of_an_earlier_release(docker: Docker) -> None:
    await docker("run --name old --network none -v /data box true")
    data = await volume_of(docker, "old")
    record = data.with_name("volume.json")
    record.write_text(
        json.dumps({key: value for key, value in json.loads(record.read_text()).items() if key != "shared"})
    )
    await docker("rm old")
    assert json.loads(record.read_text())["shared"] and (data / "seed").exists()


async def test_anonymous_volume_is_removed_with_its_task_unless_in_use(docker: Docker) -> None:
    await docker.node.cli("swarm", "init")
    flags = "--no-resolve-image --replicas 2 --stop-grace-period 0s --update-monitor 1ms --mount dst=/data"
    flags += " --volume-affinity none"  # otherwise the volumes would be kept
    await docker.node.cli("service", "create", "--name", "db", *flags.split(), "box", "sleep", "1000")
    tasks = (await docker("ps -q -f name=db.")).out.split()
    used, unused = [await volume_of(docker, task) for task in tasks]
    await docker(f"create --name backup --volumes-from {tasks[0]} box true")
    await docker("service rm db")
    os.kill(docker.node.pid("worker"), signal.SIGKILL)

    async def is_gone() -> bool:
        return not unused.exists() and not any(
            (docker.node.state_dir / "worker" / "tasks").glob(f"{used.parent.name[:25]}*")
        )

    await until(is_gone, what="the tasks are removed")
    assert (used / "seed").exists()
    await docker("rm -v backup")
    assert not used.exists()
