"""Child processes are stopped and reaped, however their block ends."""

import asyncio
import math
import signal
from subprocess import PIPE

import pytest

from swarmpy.util.aio.processes import run_process, spawn


async def test_a_run_returns_the_status_and_both_outputs():
    done = await run_process("sh", "-c", "cat; echo problem >&2; exit 3", stdin=b"input", timeout_s=None)
    assert (done.returncode, done.stdout, done.stderr) == (3, b"input", b"problem\n")


async def test_a_run_ends_at_its_timeout():
    with pytest.raises(TimeoutError):
        await run_process("sleep", "9999", timeout_s=0)


async def test_cancellation_kills_a_process_whose_output_is_not_read():
    with pytest.raises(asyncio.CancelledError):
        async with await spawn("cat", "/dev/zero", stdout=PIPE) as process:
            await process.stdout.read(1)
            raise asyncio.CancelledError
    assert process.returncode == -signal.SIGKILL


async def test_a_child_that_outlives_the_process_is_killed_with_its_group():
    script = "(sleep 9999 & echo started) & exit"
    async with await spawn("sh", "-c", script, stdout=PIPE, start_new_session=True) as process:
        await process.stdout.readline()
    assert process.stdout.at_eof()


@pytest.mark.parametrize(
    ("command", "options", "status"),
    [
        (["cat"], {"grace_s": math.inf}, 0),
        (["sleep", "9999"], {"grace_s": math.inf, "stop_signal": signal.SIGTERM}, -signal.SIGTERM),
        (["sleep", "9999"], {"grace_s": 0.001}, -signal.SIGKILL),
    ],
)
async def test_a_process_is_killed_only_after_its_grace_period(command, options, status):
    async with await spawn(*command, stdin=PIPE, **options) as process:
        assert process.returncode is None
    assert process.returncode == status
