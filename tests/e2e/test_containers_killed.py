"""Worker, shim and containerd killed at each step of the container lifecycle: nothing leaks or is lost."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from scripts.cluster import until
from swarmpy.linux import proc
from swarmpy.model.states import TaskState
from swarmpy.worker.containerd.instance import containerd_namespace
from tests.support.container_rig import TIMEOUT_S, ContainerRig
from tests.support.container_tasks import task
from tests.support.programs import ChildProcess

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]
RUNNING, FAILED, SHUTDOWN = TaskState.RUNNING, TaskState.FAILED, TaskState.SHUTDOWN
ENDS_BY_SIGNAL = ("sh", "-c", "trap 'exit 9' USR1; while :; do sleep 0.05; done")
FOREVER = ("sh", "-c", "trap 'exit 7' TERM; while :; do sleep 0.05; done")


async def end(pid: int) -> None:
    """Send the signal that ends a program, once it has said what it does at that."""

    def listens() -> bool:
        caught = re.search(r"^SigCgt:\t(\w+)$", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
        return caught is not None and bool(int(caught[1], 16) >> (signal.SIGUSR1 - 1) & 1)

    def has_ended() -> bool:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGUSR1)  # each time: on a busy machine the shell was seen to miss one
        return not is_alive(pid)

    await until(listens, what="it catches the signal")
    await until(has_ended, what="it has ended")


@pytest.fixture(scope="module")
def rig() -> Iterator[ContainerRig]:
    with ContainerRig() as rig:
        asyncio.run(rig.load())
        yield rig


@pytest.fixture(autouse=True)
async def nothing_is_left(rig: ContainerRig) -> AsyncIterator[None]:
    yield
    await rig.clean()


class WorkerProcess(ChildProcess):
    """A worker in a process of its own."""

    def __init__(self, rig: ContainerRig) -> None:
        super().__init__("container_child", str(rig.state), str(rig.containerd.socket), rig.key)
        self.states: dict[str, str] = {}

    async def read_until(self, task_id: str, *states: str) -> str:
        """Read on until a task is in one of the states."""
        async with asyncio.timeout(TIMEOUT_S):
            while self.states.get(task_id) not in states:
                line = await asyncio.to_thread(self.stdout.readline)
                assert line, f"the worker has ended; {self.states}"
                told, state, *error = line.split(maxsplit=2)
                self.states[told] = state
                assert state not in ("FAILED", "REJECTED"), error
        return self.states[task_id]


def shims(rig: ContainerRig) -> list[int]:
    needle = f"-namespace\0{containerd_namespace(rig.state)}\0".encode()
    found = []
    for pid in proc.all_pids():
        with contextlib.suppress(OSError):
            if needle in Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(pid)
    return found


def is_alive(pid: int) -> bool:
    stat = proc.read_stat(pid)
    return stat is not None and not stat.zombie


async def test_container_outlives_its_worker_and_is_reattached(rig: ContainerRig) -> None:
    with WorkerProcess(rig) as first:
        first.send_line("put one")
        await first.read_until("one", "RUNNING")
        first.kill()
    async with rig.worker() as worker:
        status = await worker.wait_for_state("one", RUNNING)
        assert is_alive(status.pid)
        worker.stop(task("one", FOREVER, ports=(80,)))
        assert (await worker.wait_for_state("one", SHUTDOWN)).exit_code == 0


async def test_exit_without_a_worker_is_reported_by_the_next_worker(rig: ContainerRig) -> None:
    async with rig.worker() as worker:
        worker.put(task("one", ENDS_BY_SIGNAL))
        pid = (await worker.wait_for_state("one", RUNNING)).pid
    await end(pid)
    async with rig.worker() as worker:
        status = await worker.wait_for_state("one", FAILED)
        assert (status.exit_code, status.error) == (9, "exited with code 9")


@pytest.mark.parametrize("delay_ms", range(0, 240, 30))
async def test_worker_killed_during_container_start(rig: ContainerRig, delay_ms: int) -> None:
    with WorkerProcess(rig) as first:
        first.send_line("put one")
        await first.read_until("one", "ACCEPTED", "PREPARING", "READY", "STARTING", "RUNNING")
        await asyncio.sleep(delay_ms / 1000)  # the moment of the kill, which is what differs
        first.kill()
    with WorkerProcess(rig) as second:
        second.send_line("put one")
        await second.read_until("one", "RUNNING")


@pytest.mark.parametrize("delay_ms", range(0, 120, 20))
async def test_worker_killed_during_container_removal(rig: ContainerRig, delay_ms: int) -> None:
    with WorkerProcess(rig) as first:
        first.send_line("put one")
        await first.read_until("one", "RUNNING")
        first.send_line("remove one")
        await asyncio.sleep(delay_ms / 1000)  # the moment of the kill, which is what differs
        first.kill()


async def test_a_killed_shim_is_an_exit_and_leaves_nothing(rig: ContainerRig) -> None:
    async with rig.worker() as worker:
        worker.put(task("one", FOREVER, ports=(80,)))
        pid = (await worker.wait_for_state("one", RUNNING)).pid
        [shim] = await until(lambda: shims(rig), what="its shim")
        os.kill(shim, signal.SIGKILL)
        status = await worker.wait_for_state("one", FAILED)
        assert status.error
        worker.remove("one")
        await worker.wait_until_removed("one")
        assert not is_alive(pid)


async def test_a_shim_killed_while_containerd_is_dead(rig: ContainerRig) -> None:
    async with rig.worker() as worker:
        worker.put(task("one", FOREVER))
        pid = (await worker.wait_for_state("one", RUNNING)).pid
        [shim] = await until(lambda: shims(rig), what="its shim")
        rig.containerd.kill()
        os.kill(shim, signal.SIGKILL)
        rig.containerd.start()
        await worker.wait_for_state("one", FAILED)
        worker.remove("one")
        await worker.wait_until_removed("one")
        assert not is_alive(pid)


async def test_containers_outlive_containerd_and_exits_are_reported(rig: ContainerRig) -> None:
    async with rig.worker() as worker:
        worker.put(task("stays", FOREVER))
        worker.put(task("ends", ENDS_BY_SIGNAL))
        stays = await worker.wait_for_state("stays", RUNNING)
        ends = await worker.wait_for_state("ends", RUNNING)
        rig.containerd.kill()
        await end(ends.pid)
        rig.containerd.start()
        assert (await worker.wait_for_state("ends", FAILED)).exit_code == 9
        assert worker.runner.statuses["stays"].state == RUNNING
        assert is_alive(stays.pid)


async def test_start_waits_while_containerd_is_down(rig: ContainerRig) -> None:
    async with rig.worker() as worker:
        rig.containerd.kill()
        worker.put(task("one", FOREVER))
        await until(lambda: worker.runner.statuses["one"].not_ready_reason, what="it waits")
        rig.containerd.start()
        await worker.wait_for_state("one", RUNNING)


async def test_containers_without_a_record_are_stopped_and_deleted(rig: ContainerRig) -> None:
    async with rig.worker() as worker:
        worker.put(task("stray", FOREVER, ports=(80,)))
        await worker.wait_for_state("stray", RUNNING)
    (rig.state / "worker" / "tasks" / "stray.msgpack").unlink()
    await rig.clean()
