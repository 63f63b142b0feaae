"""A node that is short of memory, process IDs or inodes, with real containers and processes."""

import asyncio
import os
import subprocess
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from scripts.cluster import Cluster, until
from swarmpy.linux import oom_score
from tests.support.images import busybox_image, write_layout_tar

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]
BOX = ("--no-resolve-image", "box:1")


@asynccontextmanager
async def small_node(tmp_path, **options):
    """Yield a swarm of one node whose disk has 5,000 inodes."""
    write_layout_tar(tmp_path / "box.tar", {"box:1": busybox_image()})
    with tempfile.TemporaryDirectory(prefix="swarmpy-") as disk:
        await asyncio.to_thread(
            subprocess.run, ["mount", "-t", "tmpfs", "-o", "nr_inodes=5000", "none", disk], check=True
        )
        environ = {**os.environ, "SWARMPY_CONTAINERD": ""}
        cluster = Cluster(environ=environ, state_dirs={"node1": Path(disk, "node")}, **options)
        try:
            node = cluster.new_node(name="node1")
            node.start()
            await node.ready()
            await node.cli("swarm", "init")
            await node.cli("image", "import", str(tmp_path / "box.tar"))
            yield node
        finally:
            await cluster.close()
            await asyncio.to_thread(cluster.stop)
            await asyncio.to_thread(cluster.discard)
            await asyncio.to_thread(subprocess.run, ["umount", disk], check=True)


def with_kernel_file(path, replacement):
    """Return a wrapper under which a node sees a smaller machine, so that no test exhausts the real one."""
    return ("unshare", "--mount", "sh", "-c", f'mount --bind {replacement} {path} && exec "$@"', "-")


async def create(node, name, script, *options):
    await node.cli("service", "create", "-d", "--restart-condition=none", "--name", name, *options, "sh", "-c", script)


async def until_printed(node, text, *command):
    async def is_printed():
        return text in (await node.cli(*command, check=False)).out

    await until(is_printed, what=f"{command} prints {text!r}")


async def test_the_task_that_grows_is_evicted_although_another_has_the_largest_process(tmp_path):
    meminfo = tmp_path / "meminfo"
    meminfo.write_text("MemTotal: 1000000 kB\nMemAvailable: 900000 kB\n")
    async with small_node(tmp_path, wrap=with_kernel_file("/proc/meminfo", meminfo)) as node:
        await create(node, "site", "dd if=/dev/zero bs=20M | { head -c1; echo loaded; sleep 1000; }", *BOX)
        await until_printed(node, "loaded", "service", "logs", "site")
        node.kill("worker")  # as in an upgrade, the next one finds the task already in the reserve
        meminfo.write_text("MemTotal: 1000000 kB\nMemAvailable: 50000 kB\n")
        await node.ready()

        await create(node, "hog", "for n in $(seq 25); do dd if=/dev/zero bs=4M | sleep 1000 & done; wait", *BOX)

        await until_printed(node, "out of memory: evicted at", "service", "ps", "--no-trunc", "hog")
        await until_printed(node, "it has evicted hog.1", "alert", "issues")
        await until_printed(node, "the largest tasks: site.1", "alert", "issues")
        assert "Running" in (await node.cli("service", "ps", "site", "--format", "{{.CurrentState}}")).out


async def test_a_plain_process_that_takes_all_process_ids_is_evicted(tmp_path):
    limit = tmp_path / "threads-max"
    limit.write_text("8")
    async with small_node(tmp_path, wrap=with_kernel_file("/proc/sys/kernel/threads-max", limit)) as node:
        await create(node, "forks", "for n in $(seq 150); do sleep 1000 & done; wait", "--process")
        await until_printed(node, "ran out of process IDs", "service", "ps", "--no-trunc", "forks")


async def test_a_shortage_of_inodes_names_the_task_and_its_volume(tmp_path):
    async with small_node(tmp_path) as node:
        free = os.statvfs(node.state_dir).f_ffree
        script = f"cd /data; touch $(seq 500); mkdir /files; cd /files; touch $(seq {free - 900}); sleep 1000"
        await create(node, "files", script, "--mount", "source=data,target=/data", *BOX)
        await until_printed(node, "the most files: files.1 (", "alert", "issues")
        await until_printed(node, "volume data of files.1 (500)", "alert", "issues")


@pytest.mark.needs("oom-protection")
async def test_tasks_do_not_inherit_the_nodes_protection(tmp_path):
    async with small_node(tmp_path) as node:
        for name in ("manager", "worker", "dataplane", "taskhost", "containerd"):
            assert oom_score.read(node.pid(name)) <= oom_score.PROTECTED
        show = "echo score=$(cat /proc/self/oom_score_adj)"
        for name, options in (("container", BOX), ("process", ("--process",))):
            await create(node, name, f"{show}; sleep 1000", *options)
            await until_printed(node, "score=0", "service", "logs", name)
            await until_printed(node, "score=0", "service", "exec", name, "sh", "-c", show)
