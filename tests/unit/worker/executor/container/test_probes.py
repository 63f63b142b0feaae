"""Health check commands in containers, including cleanup of earlier probes."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, NoReturn, cast

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.containerd.types import Process, ProcessExit, ProcessStatus
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.probes import MAX_CONCURRENT_STARTS, ExecProber, hold_probe_fifos
from swarmpy.worker.executor.container.protocols import TasksClient
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import ProbeResult
from tests.support.containers import UNAVAILABLE

LEADER: Final = 7


class BusyTasks:
    """A shim that forgets a command only when it has been asked `refusals` times more."""

    def __init__(self, refusals: int) -> None:
        self.refusals = refusals
        self.known = refusals > 0
        self.began: list[str] = []
        self.status = ProcessStatus.STOPPED
        self.killed_trees: list[int] = []

    async def exec(self, _task: str, exec_id: str, _process: Mapping[str, object], **_paths: str) -> None:
        if self.known:
            raise SwarmError(Code.ALREADY_EXISTS, f"id {exec_id}: already exists")
        self.known = True

    async def kill_tree(self, pid: int, _main_pid: int) -> None:
        assert self.status is ProcessStatus.RUNNING
        self.killed_trees.append(pid)

    @asynccontextmanager
    async def unpaused(self, _task: str):
        self.status = ProcessStatus.RUNNING
        yield

    async def greet(self) -> None:
        """It is there."""

    async def start(self, _task: str, exec_id: str) -> int:
        self.began.append(exec_id)
        return 1

    async def get(self, task: str, exec_id: str = "") -> Process:
        return Process(task, exec_id, LEADER, self.status, "", "", "", False, None)

    async def wait(self, _task: str, _exec_id: str) -> ProcessExit:
        return ProcessExit(0, 1.0)

    async def kill(self, _task: str, _signal: int, *, exec_id: str) -> bool:  # it has ended
        return False

    async def delete_process(self, _task: str, _exec_id: str) -> ProcessExit:
        if self.refusals:
            self.refusals -= 1
            raise SwarmError(Code.FAILED_PRECONDITION, "cannot delete a running process")
        self.known = False
        return ProcessExit(0, 1.0)


def spec(place: Path) -> ContainerFiles:
    """Return the files of a container that has been prepared there."""
    (place / "container").mkdir(parents=True)
    (place / "container" / "spec.json").write_text(json.dumps({"process": {"args": ["x"], "env": [], "cwd": "/"}}))
    return ContainerFiles(place)


def new_prober(tasks: BusyTasks, bundles: Path) -> ExecProber:
    async def find_runtime(_task: str) -> NoReturn:
        pytest.fail("these checks go through the shim")

    return ExecProber(cast(TasksClient, tasks), tasks.kill_tree, tasks.greet, bundles, find_runtime)


async def probed(place: Path, tasks: BusyTasks) -> ProbeResult:
    files = spec(place)
    check = HealthCheckConfig(HealthCheckKind.COMMAND, argv=("true",), timeout_s=5.0)
    return await new_prober(tasks, place).run("one", files, check)


class NeverStarted(BusyTasks):
    """The last check was cancelled when its command had been made."""

    async def kill(self, _task: str, _signal: int, *, exec_id: str) -> bool:
        raise SwarmError(Code.FAILED_PRECONDITION, f"cannot signal {exec_id}: process not created")


async def test_never_started_exec_is_deleted(tmp_path: Path) -> None:
    tasks = NeverStarted(0)
    tasks.known = True
    assert (await probed(tmp_path, tasks)).passed


@pytest.mark.parametrize("refusals", [0, 1, 3])
async def test_check_waits_until_the_previous_exec_is_deleted(tmp_path: Path, refusals: int) -> None:
    tasks = BusyTasks(refusals)
    assert (await probed(tmp_path, tasks)).passed
    assert len(tasks.began) == 1


@pytest.mark.parametrize("status", [ProcessStatus.RUNNING, ProcessStatus.PAUSED])
async def test_process_tree_of_a_check_is_killed(tmp_path: Path, status: ProcessStatus) -> None:
    tasks = BusyTasks(0)
    tasks.known, tasks.status = True, status
    await probed(tmp_path, tasks)
    assert tasks.killed_trees == [LEADER]


class Starting(BusyTasks):
    """The shim is still starting the command."""

    async def kill(self, _task: str, _signal: int, *, exec_id: str) -> bool:
        pytest.fail("the signal would arrive after the start, and reach only the first process")


async def test_a_check_that_is_still_starting_is_left_to_the_next_clean_up(tmp_path: Path) -> None:
    tasks = Starting(0)
    tasks.known, tasks.status = True, ProcessStatus.CREATED
    await probed(tmp_path, tasks)
    assert tasks.killed_trees == []


def test_fifos_of_an_earlier_check_are_held_open_for_the_shim(tmp_path: Path) -> None:
    stdout, _ = ContainerFiles(tmp_path / "one").create_fifos("probe-1")
    assert not _has_reader(stdout)
    with hold_probe_fifos(tmp_path):
        assert _has_reader(stdout)


class KilledOverIt(BusyTasks):
    """containerd is killed over so many checks, and back after a while; `heard`: whether anybody
    reads their pipes.
    """

    def __init__(self, place: Path, times: int = 1) -> None:
        super().__init__(0)
        self.place, self.times = place, times
        self.heard: list[bool] = []

    async def start(self, _task: str, exec_id: str) -> int:
        self.began.append(exec_id)
        if len(self.began) <= self.times:
            raise UNAVAILABLE
        return 1

    async def greet(self) -> None:
        self.heard.append(_has_reader(self.place / "exec" / self.began[-1] / "stdout"))
        if len(self.heard) % 3:
            raise UNAVAILABLE


def _has_reader(fifo: Path) -> bool:
    try:
        os.close(os.open(fifo, os.O_WRONLY | os.O_NONBLOCK))
    except OSError:
        return False  # who does not say O_NONBLOCK waits
    return True


async def test_check_is_retried_if_containerd_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its shim goes on with it, and would answer nothing more about the container if nobody read the check's pipes."""
    monkeypatch.setattr("swarmpy.worker.executor.container.probes._RECONNECT_POLL_S", 0.0)
    tasks = KilledOverIt(tmp_path)
    assert (await probed(tmp_path, tasks)).passed
    assert tasks.heard == [True] * 3


async def test_check_fails_if_the_shim_never_responds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmpy.worker.executor.container.probes._RECONNECT_POLL_S", 0.0)
    assert not (await probed(tmp_path, KilledOverIt(tmp_path, times=100))).passed


class DeadDatabase(BusyTasks):
    """The checks of all but one container never end; `hang` is set once as many do as may begin at once."""

    def __init__(self) -> None:
        super().__init__(0)
        self.hang = asyncio.Event()

    async def exec(self, _task: str, exec_id: str, _process: Mapping[str, object], **_paths: str) -> None:
        """All can be made at any time."""

    async def wait(self, task: str, _exec_id: str) -> ProcessExit:
        if task != "one":
            if len(self.began) == MAX_CONCURRENT_STARTS:
                self.hang.set()
            await asyncio.Future()
        return ProcessExit(0, 1.0)


async def test_hung_checks_do_not_block_other_containers(tmp_path: Path) -> None:
    tasks = DeadDatabase()
    probes = new_prober(tasks, tmp_path)
    check = HealthCheckConfig(HealthCheckKind.COMMAND, argv=("x",), timeout_s=60.0)
    hanging = [
        asyncio.create_task(probes.run(f"{i}", spec(tmp_path / f"{i}"), check)) for i in range(MAX_CONCURRENT_STARTS)
    ]
    await tasks.hang.wait()
    assert (await probes.run("one", spec(tmp_path / "one"), check)).passed
    assert not any(task.done() for task in hanging)
    for task in hanging:
        task.cancel()
    await asyncio.wait(hanging)


class PrintsThenHangs(BusyTasks):
    async def exec(self, _task: str, exec_id: str, _process: Mapping[str, object], **paths: str) -> None:
        descriptor = os.open(paths["stdout"], os.O_WRONLY)
        os.write(descriptor, b"logs\n")
        os.close(descriptor)

    async def wait(self, _task: str, _exec_id: str) -> ProcessExit:
        return await asyncio.Future()


async def test_a_timeout_is_reported_with_the_output_so_far(tmp_path: Path) -> None:
    tasks = PrintsThenHangs(0)
    check = HealthCheckConfig(HealthCheckKind.COMMAND, argv=("x",), timeout_s=0.01)
    result = await new_prober(tasks, tmp_path).run("one", spec(tmp_path), check)
    assert (result.exit_code, result.output) == (-1, "the check took longer than 0.01 s: logs")


class Recording(BusyTasks):
    """Remembers the environment of each command."""

    def __init__(self) -> None:
        super().__init__(0)
        self.environments: list[object] = []

    async def exec(self, _task: str, exec_id: str, process: Mapping[str, object], **paths: str) -> None:
        self.environments.append(process["env"])

    async def get(self, task: str, exec_id: str = "") -> Process:
        pytest.fail("a command that has exited needs only to be deleted")


async def test_later_runs_of_a_check_leave_the_disk_alone_and_have_only_their_own_output(tmp_path: Path) -> None:
    tasks, files = Recording(), spec(tmp_path / "one")
    check = HealthCheckConfig(HealthCheckKind.COMMAND, argv=("x",), timeout_s=5.0)
    probes = new_prober(tasks, tmp_path)
    assert (await probes.run("one", files, check)).passed
    stdout, _ = files.fifo_paths(tasks.began[0])
    files.save_spec({"process": {"env": ["A=1"]}})
    with stdout.open("r+b", buffering=0) as held:
        held.write(b"late output")
        assert await probes.run("one", files, check) == ProbeResult(True, code=0)
        assert os.fstat(held.fileno()).st_nlink == 1
    probes.forget("one")
    await probes.run("one", files, check)
    assert tasks.environments == [[], [], ["A=1"]]


async def test_a_check_that_is_cancelled_while_it_starts_leaves_no_fifo_without_a_reader(tmp_path: Path) -> None:
    """The shim would wait for a reader, and so never stop the container."""
    is_starting = asyncio.Event()

    class SlowStart(BusyTasks):
        async def start(self, _task: str, exec_id: str) -> int:
            is_starting.set()
            return await asyncio.Future()

    check = asyncio.create_task(probed(tmp_path, SlowStart(0)))
    await is_starting.wait()
    check.cancel()
    await asyncio.wait([check])
    assert ContainerFiles(tmp_path).exec_ids() == []


class FrozenContainerd(BusyTasks):
    """containerd responds to nothing until the third ping."""

    pings = 0

    async def start(self, task: str, exec_id: str) -> int:
        return await (super().start(task, exec_id) if self.pings >= 3 else asyncio.Future())

    async def greet(self) -> None:
        self.pings += 1
        if self.pings < 3:
            await asyncio.Future()


async def test_a_timeout_does_not_count_while_containerd_hangs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmpy.worker.executor.container.probes._PING_TIMEOUT_S", 0.01)
    tasks = FrozenContainerd(0)
    check = HealthCheckConfig(HealthCheckKind.COMMAND, argv=("x",), timeout_s=0.01)
    result = await new_prober(tasks, tmp_path).run("one", spec(tmp_path), check)
    assert result.passed


@pytest.mark.parametrize(
    ("cause", "is_nodes_fault"),
    [
        ('exec failed: unable to start container process: exec: "curl": executable file not found in $PATH', False),
        ("executable file `curl` not found in $PATH", False),
        ("exec failed: unable to start container process: error executing setns process: exit status 1", False),
        ("fork: Resource temporarily unavailable", False),
        ("fork/exec /usr/sbin/runc: resource temporarily unavailable", True),
        ("unable to start container process: error adding pid 21603 to cgroups: invalid argument", True),
        ("unable to start container process: error loading seccomp filter into kernel: errno 524", True),
        ("open /tmp/runc-process1: read-only file system", True),
    ],
)
async def test_only_errors_inside_the_container_are_its_fault(tmp_path: Path, cause: str, is_nodes_fault: bool) -> None:
    class Refusing(BusyTasks):
        async def start(self, _task: str, exec_id: str) -> int:
            raise SwarmError(Code.INTERNAL, f"OCI runtime exec failed: {cause}: unknown")

    result = await probed(tmp_path, Refusing(0))
    assert (result.passed, result.is_nodes_fault) == (False, is_nodes_fault)


async def test_timeout_with_an_unresponsive_shim_is_the_nodes_fault(tmp_path: Path) -> None:
    class HungShim(BusyTasks):
        async def start(self, _task: str, exec_id: str) -> int:
            raise TimeoutError

        async def get(self, task: str, exec_id: str = "") -> Process:
            raise TimeoutError

    assert (await probed(tmp_path, HungShim(0))).is_nodes_fault
