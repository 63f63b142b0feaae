"""A container whose shim is stopped. The shim is a shell with a shim's command line."""

import asyncio
import contextlib
import os
import signal
import subprocess
import uuid

import pytest

from scripts.cluster import until
from swarmpy.linux import proc
from swarmpy.worker.executor.container.hung_shims import POLL_INTERVAL_S, HungShims
from tests.support.clock import FakeClock

TASK = "task1"


@pytest.fixture
def bundles(tmp_path):
    return tmp_path / uuid.uuid4().hex


@pytest.fixture
def container(bundles):
    """The stopped shim, and the PID of its child."""
    command = ["containerd-shim", "-c", "sleep 600 & echo $!; wait", bundles.name, TASK]
    with subprocess.Popen(command, executable="/bin/sh", stdout=subprocess.PIPE, start_new_session=True) as shim:
        pid = int(shim.stdout.readline())
        shim.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, shim.pid, os.WSTOPPED)
        yield shim, pid
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shim.pid, signal.SIGKILL)


async def test_a_hung_shim_is_killed_only_after_its_container_has_exited(bundles, container):
    (shim, pid), clock, exits = container, FakeClock(), []
    (bundles / TASK).mkdir(parents=True)
    (bundles / TASK / "init.pid").write_text(str(pid))
    shims = HungShims(bundles, clock)

    async def report(task_id, exited):
        exits.append((task_id, exited.status))

    async with asyncio.TaskGroup() as group:
        watching = group.create_task(shims.watch({TASK: 0}.items, report))
        await clock.advance(10 * POLL_INTERVAL_S)
        assert (exits, shim.poll()) == ([], None)
        assert shims.signal(TASK, pid, signal.SIGKILL)
        await until(lambda: proc.read_stat(pid).zombie, what="the container has exited")
        await clock.advance(POLL_INTERVAL_S)
        assert not exits
        await clock.advance(POLL_INTERVAL_S)
        await until(shim.poll, what="the shim is killed")
        watching.cancel()
    assert exits == [(TASK, 137)]


def test_a_process_of_another_parent_gets_no_signal(bundles, container):
    _, pid = container
    assert not HungShims(bundles, FakeClock()).signal("another", pid, signal.SIGKILL)
    assert not proc.read_stat(pid).zombie
