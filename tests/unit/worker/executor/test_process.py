"""Process tasks on a slow machine and with hanging programs."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.worker.executor import process
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.executor.process import MAX_CONCURRENT_PROBES, ProcessExecutor, find_started_process
from swarmpy.worker.executor.protocol import StartedProcess
from swarmpy.worker.executor.task_host_connection import TaskHost
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.taskhost.client import ExecRequest, ExecResult, TaskInfo
from tests.support.clock import settle
from tests.unit.worker.executor.test_plan import NODE, assignment


class FakeHost:
    """Knows what has been started."""

    def __init__(self) -> None:
        self.rows: list[TaskInfo] = []

    async def tasks(self) -> list[TaskInfo]:
        return self.rows


async def test_start_in_progress_is_awaited_and_reattached() -> None:
    known = FakeHost()
    host = cast("TaskHost", known)
    with pytest.raises(SwarmError, match="is still starting") as caught:
        await find_started_process(host, "one")
    assert caught.value.retryable
    known.rows = [TaskInfo("one", 7, 99, 0.0, None)]
    assert await find_started_process(host, "one") == StartedProcess(7, 99)


class HostOfChecks:
    """Runs the commands of checks: `hang` never ends, any other is done at once."""

    async def exec(self, request: ExecRequest) -> ExecResult:
        if request.argv[0] == "hang":
            await asyncio.get_running_loop().create_future()
        return ExecResult(0, False, "")


class HostWithoutAnswer:
    """Cannot run a check now."""

    def __init__(self, code: Code) -> None:
        self.code = code

    async def exec(self, request: ExecRequest) -> ExecResult:
        raise SwarmError(self.code, f"{request.argv} cannot be run")


def executor_of(host: object, place: Path, **parts: Any) -> ProcessExecutor:
    unused = cast("Any", None)
    usual: dict[str, Any] = {
        "connection": SimpleNamespace(host=host),
        "directories": TaskDirectories(place),
        "logs": unused,
        "ports": unused,
        "cgroups": SimpleNamespace(procs_files=lambda *_: ()),
        "files": SimpleNamespace(variables=lambda assignment: {}, directory=lambda task_id: place / task_id),
    }
    return ProcessExecutor(**{**usual, **parts}, node=lambda: NODE, may_switch=True)


@pytest.mark.parametrize("code", [Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED])
async def test_unavailable_task_host_is_not_a_failed_check(tmp_path: Path, code: Code) -> None:
    executor = executor_of(HostWithoutAnswer(code), tmp_path)
    with pytest.raises(SwarmError) as caught:
        await executor.probe(assignment(), (), HealthCheckConfig(HealthCheckKind.COMMAND, argv=("x",)))
    assert caught.value.code is Code.UNAVAILABLE


async def test_hung_checks_do_not_block_other_tasks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "PERMIT_EXPIRY_S", 0.0)
    executor = executor_of(HostOfChecks(), tmp_path)

    def probe(program: str) -> asyncio.Task[Any]:
        return group.create_task(
            executor.probe(assignment(), (), HealthCheckConfig(HealthCheckKind.COMMAND, argv=(program,)))
        )

    async with asyncio.TaskGroup() as group:
        hanging = [probe("hang") for _ in range(MAX_CONCURRENT_PROBES)]
        good = [probe("good") for _ in range(MAX_CONCURRENT_PROBES)]
        await settle()
        assert all(task.done() and task.result().passed for task in good)
        for task in hanging:
            task.cancel()


class HostThatComesBack:
    """Is away when it is told first that a task can be forgotten."""

    def __init__(self) -> None:
        self.is_away = True

    async def signal(self, task_id: str, _signum: int) -> bool:
        raise SwarmError(Code.NOT_FOUND, f"there is no task {task_id} here")

    async def forget(self, task_id: str) -> None:
        if self.is_away:
            self.is_away = False
            raise SwarmError(Code.UNAVAILABLE, "the task host is not connected")


async def test_process_of_an_ended_task_is_killed_before_anything_is_released(tmp_path: Path) -> None:
    signals: list[int] = []

    async def signal(_task_id: str, signum: int) -> bool:
        signals.append(signum)
        return True

    executor = executor_of(SimpleNamespace(signal=signal), tmp_path)
    for cleanup in (executor.release(assignment(), ()), executor.remove("one")):
        with pytest.raises(SwarmError, match="still being killed") as caught:
            await cleanup
        assert caught.value.retryable
    assert signals == [9, 9]


async def test_ports_are_released_once_despite_retries(tmp_path: Path) -> None:
    """They may be another task's by the next try."""

    async def nothing(_task_id: str) -> None:
        return None

    given_back: list[object] = []
    executor = executor_of(
        HostThatComesBack(),
        tmp_path,
        logs=SimpleNamespace(is_unfinished=lambda _: False, finish=nothing),
        ports=SimpleNamespace(release=given_back.append),
        cgroups=SimpleNamespace(remove=nothing),
        files=SimpleNamespace(release=lambda _: None),
    )
    ports = (HostPort(target=80, port=80),)
    with pytest.raises(SwarmError, match="not connected"):
        await executor.release(assignment(), ports)
    await executor.release(assignment(), ports)
    assert given_back == [ports]


async def test_task_with_unknown_network_does_not_use_the_host_network(tmp_path: Path) -> None:
    """It would be on the node's own."""
    log = SimpleNamespace(fifo=lambda _stream: tmp_path / "fifo")
    logs = SimpleNamespace(open=lambda *_args, **_more: log, driver_for=lambda task: task.version.task.log_driver)
    executor = executor_of(HostOfChecks(), tmp_path, logs=logs)
    task, networks = assignment(), (NetworkAttachment(target="net"),)
    version = replace(task.version, task=replace(task.version.task, networks=networks))
    task = replace(task, version=version)
    (tmp_path / task.id / "container").mkdir(parents=True)
    for damage in (None, "{"):
        if damage is not None:
            (tmp_path / task.id / "container" / "attachment.json").write_text(damage)
        with pytest.raises(SwarmError, match="the network of task t1 is unknown"):
            await executor.start(task, ())
        with pytest.raises(SwarmError, match="the network of task t1 is unknown"):
            await executor.probe(task, (), HealthCheckConfig(HealthCheckKind.TCP))
