"""Health checks that the worker runs with crun itself. A script plays crun, and runs each command on the host."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from pathlib import Path
from typing import Final, cast

import pytest

from scripts.cluster import until
from scripts.cluster.processes import is_running
from swarmpy.linux import proc
from swarmpy.util.aio.processes import spawn
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.probes import ExecProber, probe_exec_id
from swarmpy.worker.executor.container.protocols import TasksClient
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import TIMED_OUT, ProbeResult
from tests.unit.worker.executor.container.test_probes import BusyTasks

CRUN: Final = f"""#!{sys.executable} -IS
import json, os, sys
_, _, _, process_file, _, pid_file, _ = sys.argv
args = json.load(open(process_file))["args"]
read_end, write_end = os.pipe()
if not (pid := os.fork()):
    os.read(read_end, 1)
    os.execvp(args[0], args)
with open(pid_file, "w") as file:
    file.write(str(pid))
os.write(write_end, b"go")
code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
sys.exit(code if code >= 0 else 128 - code)
"""
NO_PROCESS: Final = 1 << 30
HANGS_ONCE: Final = "[ -e ran ] || { touch ran; echo waiting; exec sleep 600; }"


class Shim(BusyTasks):
    async def start(self, task: str, exec_id: str) -> int:
        await super().start(task, exec_id)
        return NO_PROCESS


class Container:
    """A container under crun, whose commands run in `directory`."""

    def __init__(self, directory: Path, namespaces: tuple[str, ...] = ("pid",)) -> None:
        self.directory, self.crun, self.tasks = directory, directory / "crun", Shim(0)
        self.files, self.bundle = ContainerFiles(directory), directory / "bundles" / "one"
        self.files.create_directory()
        self.bundle.mkdir(parents=True)
        linux = {"namespaces": [{"type": name} for name in namespaces]}
        self.files.save_spec({"process": {"user": {"uid": 0, "gid": 0}, "oomScoreAdj": 1000}, "linux": linux})
        self.files.set_crun_marker(exists=True)
        self.crun.write_text(CRUN)
        self.crun.chmod(0o755)
        self.restart_worker()

    def restart_worker(self) -> None:
        async def find_runtime(_task: str) -> tuple[str]:
            return (str(self.crun),)

        tasks = cast(TasksClient, self.tasks)
        self.prober = ExecProber(tasks, self.tasks.kill_tree, self.tasks.greet, self.bundle.parent, find_runtime)

    def argv(self, script: str) -> tuple[str, ...]:
        return "sh", "-c", f"cd {self.directory}; {script}"

    async def check(self, script: str, timeout_s: float = 60.0) -> ProbeResult:
        check = HealthCheckConfig(HealthCheckKind.COMMAND, argv=self.argv(script), timeout_s=timeout_s)
        return await self.prober.run("one", self.files, check)

    async def start_hanging_check(self) -> asyncio.Task[ProbeResult]:
        check = asyncio.create_task(self.check(HANGS_ONCE))
        await until((self.directory / "ran").exists, what="the command runs")
        return check

    async def wait_until_reaped(self) -> None:
        def has_crun() -> bool:
            stats = ((pid, proc.read_stat(pid)) for pid in proc.all_pids())
            children = (pid for pid, stat in stats if stat is not None and stat.parent == os.getpid())
            return any(proc.read(pid, "comm") == b"crun\n" for pid in children)

        await until(lambda: not has_crun(), what="crun is reaped")


def count_descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.fixture
def container(tmp_path: Path) -> Container:
    return Container(tmp_path)


async def test_the_result_has_the_exit_code_and_the_start_of_the_output(container: Container) -> None:
    descriptors = count_descriptors()
    assert await container.check("cat; echo out; echo error >&2") == ProbeResult(True, "out\nerror", code=0)
    assert await container.check("exit 1") == ProbeResult(False, "the check exited with code 1", code=1)
    assert (await container.check("head -c 1000000 /dev/zero")).output == "\0" * 4096
    assert (container.tasks.began, count_descriptors()) == ([], descriptors)


async def test_the_command_gets_the_containers_oom_score(container: Container) -> None:
    assert (await container.check("until grep 1000 /proc/self/oom_score_adj; do :; done")).passed


async def test_a_background_process_that_holds_the_output_does_not_delay_the_result(container: Container) -> None:
    result = await container.check("sleep 600 & echo $!")
    os.kill(int(result.output), signal.SIGKILL)
    assert result.passed


async def test_a_command_is_killed_at_its_timeout(container: Container, monkeypatch: pytest.MonkeyPatch) -> None:
    deadline = asyncio.timeout(None)
    monkeypatch.setattr(asyncio, "timeout", lambda _: monkeypatch.undo() or deadline)
    check = await container.start_hanging_check()
    deadline.reschedule(0)
    assert (await check).code == TIMED_OUT
    await container.wait_until_reaped()


async def test_the_next_worker_kills_a_command_that_still_runs(container: Container) -> None:
    (check := await container.start_hanging_check()).cancel()
    await asyncio.wait([check])
    container.restart_worker()
    assert (await container.check(HANGS_ONCE)).passed
    await container.wait_until_reaped()


async def test_a_command_can_still_print_after_its_worker_has_exited(container: Container) -> None:
    check = asyncio.create_task(container.check("touch ran; until [ -e go ]; do sleep 0.01; done; echo; touch done"))
    await until((container.directory / "ran").exists, what="the command runs")
    check.cancel()
    await asyncio.wait([check])
    (container.directory / "go").touch()
    await container.wait_until_reaped()
    assert (container.directory / "done").exists()


async def test_a_process_that_has_reused_the_pid_is_left_alone(container: Container) -> None:
    async with await spawn("sleep", "600", start_new_session=True) as other:
        (container.bundle / f"{probe_exec_id(container.argv('true'))}.crun.pid").write_text(str(other.pid))
        assert (await container.check("true")).passed
        assert is_running(other.pid)


async def test_two_checks_with_one_command_do_not_kill_each_other(container: Container) -> None:
    script = "touch ran; until [ -e go ]; do sleep 0.01; done"
    first = asyncio.create_task(container.check(script))
    await until((container.directory / "ran").exists, what="the command runs")
    second = asyncio.create_task(container.check(script))
    (container.directory / "go").touch()
    assert [result.passed for result in await asyncio.gather(first, second)] == [True, True]


async def test_a_command_is_killed_if_crun_is(container: Container) -> None:
    result = await container.check("echo $$ >pid; kill -KILL $PPID; exec sleep 600")
    assert (result.code, result.is_nodes_fault) == (None, True)
    await until(lambda: not is_running(int((container.directory / "pid").read_text())), what="the command has exited")


@pytest.mark.parametrize(
    ("script", "is_nodes_fault", "missing_program"),
    [
        ("echo 'executable file `sh` not found in $PATH: No such file or directory' >&2; exit 1", False, "sh"),
        ("echo 'libyajl.so.2: cannot open shared object file' >&2; exit 127", True, ""),
    ],
)
async def test_an_exit_code_of_crun_itself_is_not_the_commands(
    container: Container, script: str, is_nodes_fault: bool, missing_program: str
) -> None:
    assert (await container.check("true")).passed
    container.crun.write_text(f"#!/bin/sh\n{script}\n")
    result = await container.check("true")
    assert (result.code, result.is_nodes_fault, result.missing_program) == (None, is_nodes_fault, missing_program)


async def test_a_crun_that_never_starts_the_command_is_killed_at_the_timeout(container: Container) -> None:
    container.crun.write_text(f"#!{sys.executable} -IS\nimport time; time.sleep(600)\n")
    assert (await container.check("true", timeout_s=0.2)).code == TIMED_OUT
    await container.wait_until_reaped()


async def test_a_missing_crun_is_the_nodes_fault(container: Container) -> None:
    container.crun.unlink()
    result = await container.check("true")
    assert (result.code, result.is_nodes_fault) == (None, True)


async def test_the_shim_runs_checks_in_the_nodes_pid_namespace(tmp_path: Path) -> None:
    container = Container(tmp_path, namespaces=("mount",))
    assert (await container.check("false")).passed


async def test_the_shim_runs_checks_for_a_containerd_that_is_not_the_nodes_own(container: Container) -> None:
    container.bundle.rmdir()
    assert (await container.check("false")).passed
