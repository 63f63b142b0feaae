"""Tests of supervised child processes that ignore SIGTERM or fail to start."""

from __future__ import annotations

import os
import select
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest

from swarmpy.daemon.child import (
    BACKOFF_MAX_S,
    FAILED,
    FAILED_RETRY_DELAY_S,
    RUNNING,
    STABLE_S,
    STOP_GRACE_S,
    STOPPED,
    ChildProcess,
)
from swarmpy.linux import proc, syscalls
from swarmpy.linux.epoll_loop import Loop
from swarmpy.linux.spawn import ForkedChild, ProgramSpec, Spawner

DEADLINE_S = 60.0


class Started:
    """A process that runs from the first: a test's own, which may have threads, must not fork one that waits."""

    def __init__(self, program: ProgramSpec) -> None:
        self.pid = os.posix_spawn(program.argv[0], program.argv, dict(program.env), setpgroup=0)
        self.pidfd = syscalls.pidfd_open(self.pid)
        stat = proc.read_stat(self.pid)
        assert stat is not None
        self.start_time = stat.start_time

    def release(self) -> None: ...

    def outcome(self) -> bool:
        return True

    def close(self) -> None: ...


class Starter:
    """Starts programs, and counts them."""

    def __init__(self) -> None:
        self.started: list[Started] = []

    def fork(self, program: ProgramSpec) -> ForkedChild:
        held = Started(program)
        self.started.append(held)
        return cast("ForkedChild", held)


class Bench:
    """One child on a loop whose time stands still until it is moved."""

    def __init__(self, directory: Path, script: str) -> None:
        self.now_s = 1000.0
        self.loop = Loop(lambda: self.now_s)
        self.starter = Starter()
        self.directory = directory
        self.child = ChildProcess(
            "web",
            ["/bin/sh", "-c", script],
            {"PATH": os.defpath},
            loop=self.loop,
            spawner=cast("Spawner", self.starter),
            run_path=lambda name: str(directory / name),
            wall=lambda: 0.0,
            on_gone=lambda: None,
        )

    def pass_s(self, seconds: float) -> None:
        """Let time go by, and whatever is due happen."""
        self.now_s += seconds
        self.loop.call_soon(lambda: None)  # so that nothing is waited for
        self.loop.run_once()

    def see_its_end(self) -> None:
        """Have its exit noticed, which must be on its way."""
        pidfd = self.starter.started[-1].pidfd
        assert select.select([pidfd], [], [], DEADLINE_S)[0], "the process lives on"
        self.loop.run_once()


@pytest.fixture
def benches() -> Iterator[list[Bench]]:
    made: list[Bench] = []
    yield made
    for bench in made:
        bench.child.disable_restart()
        if bench.child.alive:
            os.kill(bench.child.pid, signal.SIGKILL)
            bench.see_its_end()
        bench.loop.close()


def test_child_is_killed_after_the_grace_period_despite_repeated_stops(tmp_path: Path, benches: list[Bench]) -> None:
    bench = Bench(tmp_path, "exec sleep 1000")
    benches.append(bench)
    bench.child.ensure_running()
    pid = bench.child.pid
    os.kill(pid, signal.SIGSTOP)  # it takes no signal but the one that nobody can ignore
    os.waitid(os.P_PID, pid, os.WSTOPPED)
    for _ in range(2):
        bench.child.stop()
        bench.pass_s(STOP_GRACE_S / 2)
    bench.see_its_end()
    assert (bench.child.state, bench.child.last_status) == (STOPPED, signal.SIGKILL)


def test_pid_file_is_kept_after_stop_to_reserve_disk_space(tmp_path: Path, benches: list[Bench]) -> None:
    bench = Bench(tmp_path, "exec sleep 1000")
    benches.append(bench)
    bench.child.ensure_running()
    record = tmp_path / "web.pid"
    inode = record.stat().st_ino
    bench.child.stop()
    bench.see_its_end()
    assert (bench.child.state, record.stat().st_ino) == (STOPPED, inode)
    assert not bench.child.reattach(any_command=True)


def test_child_that_fails_to_start_is_retried_later(tmp_path: Path, benches: list[Bench]) -> None:
    bench = Bench(
        tmp_path, f"test -e {tmp_path}/mended && exec sleep 1000; echo no address >{tmp_path}/web.error; exit 78"
    )
    benches.append(bench)
    bench.child.ensure_running()
    bench.see_its_end()
    assert (bench.child.state, bench.child.report()["error"]) == (FAILED, "no address")
    bench.pass_s(FAILED_RETRY_DELAY_S - 1)
    assert len(bench.starter.started) == 1
    (tmp_path / "mended").touch()
    bench.pass_s(1)
    assert (bench.child.state, bench.child.report()["error"], len(bench.starter.started)) == (RUNNING, "", 2)


def test_failed_child_is_not_retried_after_stop(tmp_path: Path, benches: list[Bench]) -> None:
    bench = Bench(tmp_path, "exit 78")
    benches.append(bench)
    bench.child.ensure_running()
    bench.see_its_end()
    bench.child.stop()
    bench.pass_s(2 * FAILED_RETRY_DELAY_S)
    assert (bench.child.state, len(bench.starter.started)) == (STOPPED, 1)


def test_crashes_are_counted_until_the_process_stays_up(tmp_path: Path, benches: list[Bench]) -> None:
    bench = Bench(tmp_path, "exec sleep 1000")
    benches.append(bench)
    bench.child.ensure_running()

    def crash_after(seconds: float) -> object:
        bench.pass_s(seconds)
        os.kill(bench.child.pid, signal.SIGKILL)
        bench.see_its_end()
        bench.pass_s(BACKOFF_MAX_S)
        return bench.child.report()["crashes"]

    assert [crash_after(seconds) for seconds in (1, STABLE_S - 1, 1, STABLE_S, 1)] == [1, 2, 3, 1, 2]
    bench.pass_s(STABLE_S)
    assert bench.child.report()["crashes"] == 0
