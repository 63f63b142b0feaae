"""Nodes on hosts with a full disk, a read-only filesystem or no cgroups."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import msgspec
import pytest
import pytest_asyncio

from scripts.cluster import Cluster, LoopbackBlock, Node, until
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log.wal import DEFAULT_SEGMENT_BYTES
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.service_spec import Resources
from swarmpy.model.states import TaskState
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.swarm import Swarm, process_spec

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("root"),
]

SEGMENT_MB = DEFAULT_SEGMENT_BYTES >> 20
"""The log's files are made this large at once, so that a write within one cannot fail for want of space."""

BALLAST = "ballast"
WITHOUT_CGROUPS = ("unshare", "--mount", "sh", "-c", 'umount -R -l /sys/fs/cgroup && exec "$@"', "-")


@contextlib.contextmanager
def small_disk(size_mb: int, *options: str) -> Iterator[Path]:
    """Mount a file system of its own in memory, for the length of the block."""
    directory = Path(tempfile.mkdtemp(prefix="swarmpy-"))
    subprocess.run(
        ["mount", "-t", "tmpfs", "-o", ",".join([f"size={size_mb}m", *options]), "none", directory], check=True
    )
    try:
        yield directory
    finally:
        subprocess.run(["umount", "-l", directory], check=True)
        directory.rmdir()


def resize(disk: Path, size_mb: int) -> None:
    subprocess.run(["mount", "-o", f"remount,size={size_mb}m", disk], check=True)


@pytest.fixture
def block() -> Iterator[LoopbackBlock]:
    block = LoopbackBlock()
    yield block
    block.close()


def refused_start(node: Node) -> str:
    """Start a node that cannot start, and return what it says."""
    node.start()
    assert node.daemon is not None
    assert node.daemon.wait(20) == 1
    return node.log()


async def test_read_only_state_directory_fails_startup(block: LoopbackBlock, tmp_path: Path) -> None:
    with small_disk(1, "ro") as disk:
        said = refused_start(Node("node1", block.locate(1), disk / "state", log_path=tmp_path / "log"))
        assert said == f"swarmpyd: cannot use the state directory {disk}/state: read-only file system\n"


async def test_full_state_directory_fails_startup(block: LoopbackBlock, tmp_path: Path) -> None:
    with small_disk(1) as disk:
        fill(disk)
        said = refused_start(Node("node1", block.locate(1), disk / "state", log_path=tmp_path / "log"))
        assert said == f"swarmpyd: cannot use the state directory {disk}/state: no space left on device\n"


async def test_unenforceable_limit_leaves_task_pending() -> None:
    async with Swarm(1, wrap=WITHOUT_CGROUPS) as swarm:
        info = await swarm.client.node.info()
        assert "so the memory reserve is off too: add `cgroup_enable=memory`" in info.missing["limit-memory"]
        await swarm.create(process_spec("limited", "sleep", "1000", limits=Resources(memory_bytes=1 << 26)))
        await swarm.create(process_spec("free", "sleep", "1000"))
        await swarm.running("free", 1)

        async def reason() -> str:
            return "; ".join(task.pending_reason for task in await swarm.tasks("limited"))

        said = await swarm.until(reason, what="the service says why it waits")
        assert said == "no suitable node (no capability limit-memory on 1 node)"
        assert {task.state for task in await swarm.tasks("limited")} == {TaskState.PENDING}


async def test_node_shutdown_removes_task_cgroups() -> None:
    """The cluster's end looks for what is left."""
    async with Swarm(1) as swarm:
        await swarm.create(process_spec("limited", "sleep", "1000", replicas=3, limits=Resources(memory_bytes=1 << 28)))
        await swarm.running("limited", 3)
        assert swarm.manager.cgroups()


@pytest_asyncio.fixture(loop_scope="module")
async def on_small_disk() -> AsyncIterator[tuple[Swarm, Path]]:
    """A cluster whose manager has space for one segment of its log and not for two."""
    with small_disk(SEGMENT_MB * 3 // 2) as disk:
        async with Swarm(1, state_dirs={"node1": disk / "state"}) as swarm:
            yield swarm, disk


async def test_manager_with_full_disk_rejects_writes_and_serves_reads(on_small_disk: tuple[Swarm, Path]) -> None:
    swarm, disk = on_small_disk
    replicas = 16  # each slot waits longer with each end of its task
    await swarm.create(process_spec("web", "sleep", "1000", replicas=replicas))
    await swarm.create(process_spec("small", "sleep", "1000", replicas=0))
    before = {task.id: task.pid for task in await swarm.running("web", replicas)}

    error = await written_until_refused(swarm)
    assert error.code is Code.RESOURCE_EXHAUSTED
    assert error.message.startswith(f"disk full on {disk}/state/manager/raft/wal: ")
    assert error.message.endswith(
        " more bytes are needed for the log; writes are refused and reads are served until space is freed, "
        "and no restart is needed then"
    )
    assert {listed.service.name for listed in await swarm.client.services.list()} == {"small", "web"}
    assert {task.id: task.pid for task in await swarm.running("web", replicas)} == before
    assert (await written_until_refused(swarm)).code is Code.RESOURCE_EXHAUSTED
    for size_bytes in (50_000, 8_000, 1):
        assert (await written_until_refused(swarm, "small", size_bytes)).code is Code.RESOURCE_EXHAUSTED
    before = dict([before.popitem()])
    left_alone = set(before)

    async def leads_on() -> bool:
        """End tasks until that cannot be written down any more: it takes less room than what was refused."""
        for task in await swarm.live("web"):
            if task.pid and task.id not in left_alone:
                left_alone.add(task.id)  # its pid may soon be another process's
                with contextlib.suppress(ProcessLookupError):
                    os.kill(task.pid, signal.SIGKILL)
        return "leader_log_full" in swarm.manager.log()

    await until(leads_on, what="the manager leads on without writing")
    assert {listed.service.name for listed in await swarm.client.services.list()} == {"small", "web"}

    resize(disk, SEGMENT_MB * 4)

    async def created() -> bool:
        try:
            await swarm.create(process_spec("more", "sleep", "1000"))
        except SwarmError:
            return False
        return True

    await until(created, what="writes are taken again")
    await swarm.running("more", 1)
    assert before.items() < {task.id: task.pid for task in await swarm.running("web", replicas)}.items()


async def test_leader_with_full_disk_gives_way_in_a_quiet_swarm() -> None:
    with small_disk(SEGMENT_MB * 3 // 2) as disk, small_disk(32 * SEGMENT_MB) as spacious:
        state_dirs = {"node1": disk / "state", "node2": spacious / "2", "node3": spacious / "3"}
        async with Cluster(managers=3, spec=SLOW_HEARTBEAT_SPEC, state_dirs=state_dirs) as cluster:
            full, other = cluster.nodes[:2]

            async def stores_config() -> bool:
                try:
                    await other.client.configs.create(ConfigSpec(name=os.urandom(8).hex(), data=os.urandom(400_000)))
                except SwarmError:
                    return False
                return True

            for _ in range(3 * SEGMENT_MB):
                await until(stores_config, what="the swarm accepts a change", deadline_s=90)
            assert "run the command on another manager" in (await full.cli("service", "ls", check=False)).err
            resize(disk, 8 * SEGMENT_MB)


async def test_node_with_full_disk_rejects_new_tasks_and_keeps_running_ones(on_small_disk: tuple[Swarm, Path]) -> None:
    swarm, disk = on_small_disk
    await swarm.create(process_spec("web", "sleep", "1000", replicas=2))
    before = {task.id: task.pid for task in await swarm.running("web", 2)}
    fill(disk)
    await swarm.create(process_spec("late", "sleep", "1000"))

    async def rejected() -> str:
        return next((task.error for task in await swarm.tasks("late") if task.state is TaskState.REJECTED), "")

    assert await swarm.until(rejected, what="the task is rejected") == (
        f"cannot write the task journal {disk}/state/worker/tasks: No space left on device; "
        "free space or repair the disk"
    )
    assert {task.id: task.pid for task in await swarm.running("web", 2)} == before
    (disk / BALLAST).unlink()
    await swarm.running("late", 1, deadline_s=60.0)
    assert {task.id: task.pid for task in await swarm.running("web", 2)} == before


async def written_until_refused(swarm: Swarm, name: str = "web", size_bytes: int = 250_000) -> SwarmError:
    """Write updates of this size until the log has no space for more."""
    for number in range(4 * SEGMENT_MB):
        service = (await swarm.client.services.get(name)).service
        spec = msgspec.structs.replace(service.spec, labels={"ballast": f"{number}" + "x" * size_bytes})
        try:
            await swarm.client.services.update(service, spec, timeout_s=1.0)
        except SwarmError as error:
            if error.code is not Code.DEADLINE_EXCEEDED:  # a busy machine's slow write is no refusal
                return error
    raise AssertionError("no write was refused")


def fill(disk: Path) -> None:
    """Write until there is no space."""
    with (disk / BALLAST).open("wb", buffering=0) as file:
        with contextlib.suppress(OSError):
            while True:
                file.write(bytes(1 << 16))
        with contextlib.suppress(OSError):
            while True:
                file.write(b"x")
