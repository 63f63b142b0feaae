"""Ending real process trees. A subreaper stands in for a container's PID 1, and reports the orphans that it reaps."""

from __future__ import annotations

import asyncio
import signal
import sys
from contextlib import asynccontextmanager

import pytest

from scripts.cluster import until
from swarmpy.linux import proc
from swarmpy.worker.executor.process_tree import signal_tree

pytestmark = [pytest.mark.e2e, pytest.mark.needs("root")]

INIT = """
import ctypes, os, signal, subprocess, sys
signal.signal(signal.SIGHUP, signal.SIG_DFL)  # as in a task, even if the tests run under nohup
ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
command = subprocess.Popen(sys.argv[1:], start_new_session=True, stdout=sys.stderr)
print(command.pid, flush=True)
try:
    while True:
        pid, status = os.wait()
        if pid != command.pid:
            print(status, flush=True)
except ChildProcessError:
    pass
"""
PYTHON = f"exec {sys.executable} -S -c"
SLOW_TO_EXIT = """
import os, threading, time
memory = b"x" * 200_000_000  # freed by the last thread, after the first has become a zombie
for _ in range(20): threading.Thread(target=time.sleep, args=[772]).start()
os.system("sleep 771")"""
LIKE_SU = """
import os, signal
if not (child := os.fork()): os.execvp("sleep", ["sleep", "771"])
while os.WIFSTOPPED(os.waitpid(child, os.WUNTRACED)[1]): os.kill(os.getpid(), signal.SIGSTOP)"""
SHAPES = [
    "sleep 771 | cat | cat; touch next",
    "while true; do sleep 771; touch next; done",
    "x=$(bash -c '(sleep 771; touch next) | cat'); touch next",
    "sleep 772 & sleep 771 & wait; touch next",
    "sleep 771; echo > next",
    "until sleep 771; do sleep 1; done; touch next",
    "exec bash -c 'while :; do sleep 771; done'",
    "exec setpriv --reuid 65534 --regid 65534 --clear-groups bash -c 'sleep 771; touch next; sleep 772'",
    "timeout 100 setsid -w sh -c 'sleep 771; touch next'",
    "bash -c 'set -m; sleep 771 | cat; touch next'",
    "bash -c 'set -m; trap : EXIT; sleep 771; touch next'",  # like an interactive shell, it exits in its handler
    "bash -c 'trap \"sleep 0\" EXIT; sleep 771; touch next'",
    f"{PYTHON} '{LIKE_SU}'",
    f"({PYTHON} '{SLOW_TO_EXIT}'); touch next",
    f"{PYTHON} 'import os, threading; threading.Thread(target=os.system, args=[\"sleep 771\"]).start()'",
]


def descendants(pid):
    return [found for child in proc.child_pids(pid) for found in (child, *descendants(child))]


@asynccontextmanager
async def command(script, directory):
    """Yield the stand-in for PID 1 and the script's PID, once the script runs `sleep 771`."""
    directory.chmod(0o777)  # for a script that changes its user
    init = await asyncio.create_subprocess_exec(
        sys.executable, "-S", "-c", INIT, "sh", "-c", script, cwd=directory, stdout=asyncio.subprocess.PIPE
    )

    async def is_sleeping():
        return any(proc.read(pid, "cmdline") == b"sleep\x00771\x00" for pid in descendants(init.pid))

    try:
        leader = int(await init.stdout.readline())
        await until(is_sleeping, what="the script has started")
        yield init, leader
    finally:
        for pid in descendants(init.pid):
            proc.kill(pid)
        await init.wait()


async def orphan_statuses(init):
    """Wait until no process is left, and return the wait statuses that PID 1 has seen."""
    async with asyncio.timeout(10):
        return {int(line) for line in (await init.stdout.read()).split()}


@pytest.mark.parametrize("signum", [signal.SIGKILL, signal.SIGHUP])
@pytest.mark.parametrize("script", SHAPES)
async def test_pid_1_sees_no_signalled_process_and_the_script_does_not_continue(script, signum, tmp_path):
    async with command(script, tmp_path) as (init, leader):
        assert await signal_tree(leader, signum, 10)
        assert await orphan_statuses(init) == set()
    assert not (tmp_path / "next").exists()


@pytest.mark.parametrize("script", ["(sleep 772 | cat &); sleep 771", "sleep 772 & exec sleep 771"])
async def test_background_processes_and_children_that_are_never_reaped_end_too(script, tmp_path):
    async with command(script, tmp_path) as (init, leader):
        assert await signal_tree(leader, signal.SIGKILL, 10)
        assert signal.SIGKILL in await orphan_statuses(init)


async def test_background_processes_end_if_the_runtime_has_created_the_group(tmp_path):
    """crun 1.8 starts a session, forks the command and exits."""
    async with command("sh -c '(sleep 772 &); echo $$ > pid; exec sleep 771' &", tmp_path) as (init, runtime):
        await until(lambda: proc.read_stat(runtime) is None, what="the runtime has exited")
        assert await signal_tree(int((tmp_path / "pid").read_text()), signal.SIGKILL, 10)
        assert await orphan_statuses(init) == {signal.SIGKILL}


async def test_the_group_of_a_running_parent_is_left_alone(tmp_path):
    async with command("sh -c 'echo $$ > pid; exec sleep 771'; touch next", tmp_path) as (init, _):
        assert await signal_tree(int((tmp_path / "pid").read_text()), signal.SIGKILL, 10)
        assert await orphan_statuses(init) == set()
    assert (tmp_path / "next").exists()


@pytest.mark.parametrize("shell", ["sh", "bash"])
async def test_handler_runs_and_sees_that_the_child_failed(shell, tmp_path):
    script = f"exec {shell} -c 'trap \"touch cleaned\" HUP; sleep 771; echo $? > status'"
    async with command(script, tmp_path) as (init, leader):
        assert await signal_tree(leader, signal.SIGHUP, 10)
        assert await orphan_statuses(init) == set()
    assert (tmp_path / "cleaned").exists()
    assert (tmp_path / "status").read_text() == "129\n"


async def test_parent_outlives_a_child_that_survives_the_signal(tmp_path):
    async with command("sh -c 'trap : HUP; while :; do sleep 771; done'; touch next", tmp_path) as (init, leader):
        assert not await signal_tree(leader, signal.SIGHUP, 0.3)
        assert await signal_tree(leader, signal.SIGKILL, 10)
        assert await orphan_statuses(init) == set()
    assert not (tmp_path / "next").exists()


async def test_nohup_survives_a_hangup(tmp_path):
    async with command("nohup sleep 771 & wait", tmp_path) as (init, leader):
        (survivor,) = proc.child_pids(leader)
        assert await signal_tree(leader, signal.SIGHUP, 10)

        async def is_inherited():
            return proc.child_pids(init.pid) == [survivor]

        await until(is_inherited, what="only the nohup command is left")
        assert not proc.read_stat(survivor).stopped
