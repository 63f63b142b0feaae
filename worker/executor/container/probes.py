"""Health check commands executed in a container, with limits on their duration and output."""

from __future__ import annotations

import asyncio
import hashlib
import os
import signal
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from swarmpy.errors import Code, SwarmError
from swarmpy.reasons import COMMAND_REASONS, Reason
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.clock import SystemClock
from swarmpy.util.retry import retry
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.concurrency.fairness import ExpiringSemaphore
from swarmpy.worker.containerd.types import ALIVE_STATUSES, ProcessStatus
from swarmpy.worker.executor.container.crun_exec import CrunExec
from swarmpy.worker.executor.container.crun_workarounds import apply_oom_score, exec_streams
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.full_disk import is_out_of_space
from swarmpy.worker.executor.container.protocols import TasksClient
from swarmpy.worker.executor.container.start_errors import is_containers_fault, translate_start_error
from swarmpy.worker.executor.process_tree import is_exec_process, signal_tree
from swarmpy.worker.health.checks import HealthCheckConfig
from swarmpy.worker.health.probe import TIMED_OUT, ProbeResult, not_run_result, timeout_result
from swarmpy.worker.logs.fifos import fifo_directory
from swarmpy.worker.oci.spec import build_exec_process

MAX_CONCURRENT_STARTS: Final = 16
PERMIT_EXPIRY_S: Final = 5.0
_CRUN_START_S: Final = 0.25
"""crun does not report when it has started a command, so a start counts as over after this time."""
_EXEC_ID_PREFIX: Final = "probe-"
_MAX_OUTPUT_BYTES: Final = 4096
_READ_BYTES: Final = 65536
_KILL_TIMEOUT_S: Final = 5.0
_RETRY_DELAY_S: Final = 0.01
_RECONNECT_POLL_S: Final = 0.1
_PING_TIMEOUT_S: Final = 2.0
_MAX_ATTEMPTS: Final = 3


class _RuntimeUnavailableError(SwarmError):
    """A check got no response because containerd or the container's shim was unavailable."""


@dataclass(slots=True)
class _Container:
    """What the checks of one container share. `crun` is the command line of its runtime, if the worker runs that."""

    spec: dict[str, Any]
    is_under_crun: bool
    crun: Sequence[str]
    commands: dict[tuple[str, ...], CrunExec] = field(default_factory=dict)
    locks: defaultdict[tuple[str, ...], asyncio.Lock] = field(default_factory=lambda: defaultdict(asyncio.Lock))


@contextmanager
def hold_probe_fifos(tasks: Path) -> Iterator[None]:
    """Hold open the output FIFOs of a previous worker's checks, which may have been in progress when it was killed.

    A shim that is starting such a check blocks until the FIFOs have a reader, and ignores all other requests meanwhile.

    Args:
        tasks: the parent of all task directories.
    """
    with ExitStack() as stack:
        pattern = f"exec/{_EXEC_ID_PREFIX}*/std*"
        for fifo in (fifo for task in tasks.glob("*") for fifo in fifo_directory(task).glob(pattern)):
            with suppress(OSError):  # the task is being removed
                stack.callback(os.close, os.open(fifo, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC))
        yield


def probe_exec_id(argv: tuple[str, ...]) -> str:
    """Return a check's exec ID. It is stable, so that a leftover from a previous worker is found and killed first."""
    return f"{_EXEC_ID_PREFIX}{hashlib.sha256(repr(argv).encode()).hexdigest()[:16]}"


async def kill_exec_tree(pid: int, main_pid: int) -> None:
    """Kill a command's processes, given its PID and that of the container's main process.

    Raises:
        TimeoutError: a process has not exited, such as on a stalled disk. Its ancestors stay stopped until it exits.
    """
    if is_exec_process(pid, main_pid) and not await signal_tree(pid, signal.SIGKILL, _KILL_TIMEOUT_S):
        raise TimeoutError


class ExecProber:
    """Runs health check commands in containers.

    The number of concurrent starts is limited, because starting a command is the expensive step. The number of running
    commands is not limited, so a hung check does not delay the checks of other containers.

    Checks are most of a busy node's work. The worker therefore runs crun itself (`crun_exec.py`), and asks the shim
    only for other containers. Only a check's first run reads the container's spec and creates files. As long as the
    command exits by itself, later runs need neither the disk nor a thread.
    """

    def __init__(
        self,
        tasks: TasksClient,
        kill_tree: Callable[[int, int], Awaitable[None]],
        ping: Callable[[], Awaitable[object]],
        bundles: Path,
        find_runtime: Callable[[str], Awaitable[Sequence[str]]],
    ) -> None:
        """
        Args:
            kill_tree: kills a command's processes, as `kill_exec_tree` does.
            ping: makes a request that containerd handles itself, without a shim.
            bundles: the parent of the containers' bundle directories.
            find_runtime: returns the program and the global options with which a container's shim runs its runtime.
        """
        self._tasks = tasks
        self._ping = ping
        self._bundles = bundles
        self._kill_tree = kill_tree
        self._find_runtime = find_runtime
        self._writer = BackgroundWriter()  # a check waits for a stalled disk, but the event loop does not
        self._start_semaphore = ExpiringSemaphore(MAX_CONCURRENT_STARTS, PERMIT_EXPIRY_S)
        self._crun_semaphore = ExpiringSemaphore(MAX_CONCURRENT_STARTS, _CRUN_START_S)
        self._containers: dict[str, _Container] = {}

    def forget(self, task_id: str) -> None:
        """Drop the cached spec of a container that was removed or prepared again."""
        self._containers.pop(task_id, None)

    async def run(self, task_id: str, files: ContainerFiles, check: HealthCheckConfig) -> ProbeResult:
        """Run a check's command once, with the same settings as the container's main process."""
        if (container := self._containers.get(task_id)) is None:
            if (spec := await asyncio.to_thread(files.spec)) is None:
                return not_run_result("the container's runtime spec is missing", is_nodes_fault=True)
            container = self._containers.setdefault(task_id, await self._describe(task_id, files, spec))
        # Two checks may have the same command, and each would kill the other's process as a leftover.
        async with container.locks[check.argv]:
            if container.crun:
                return await self._run_with_crun(task_id, container, check)
            return await self._run_with_shim(task_id, files, container, check)

    async def _describe(self, task_id: str, files: ContainerFiles, spec: dict[str, Any]) -> _Container:
        """Decide whether the worker runs a container's runtime itself.

        It does so only for crun, because runc in the foreground waits until background processes have closed the
        command's output. In the node's PID namespace, crun would inherit those and wait for them too. A containerd that
        is not the node's own has its bundles elsewhere, and may see other mounts.
        """
        is_under_crun = files.crun_marker.exists()
        has_pid_namespace = is_under_crun and any(entry["type"] == "pid" for entry in spec["linux"]["namespaces"])
        crun = await self._find_runtime(task_id) if has_pid_namespace and (self._bundles / task_id).is_dir() else ()
        return _Container({"process": spec["process"]}, is_under_crun, crun)

    async def _run_with_crun(self, task_id: str, container: _Container, check: HealthCheckConfig) -> ProbeResult:
        if (command := container.commands.get(check.argv)) is None:
            exec_id, bundle = probe_exec_id(check.argv), self._bundles / task_id
            if (bundle / f"{exec_id}.pid").exists():  # COMPAT(0.11.0): a worker of 0.9.0 has left it to the shim
                await self._clean_up(task_id, exec_id)
            process = build_exec_process(container.spec, check.argv)
            command = container.commands[check.argv] = CrunExec(container.crun, bundle, exec_id, process)
        if not await self._kill_crun_command(task_id, command.running_pid()):
            return timeout_result(check)
        with closing(_OutputCollector()) as output:
            try:
                async with self._crun_semaphore.acquire(), asyncio.timeout(check.timeout_s):
                    code = await command.run(output.open_pipe())
            except TimeoutError:
                result = timeout_result(check, output.text())  # a script that is being killed prints errors of its own
                if not command.started_pid():
                    await command.abort()
                await self._kill_crun_command(task_id, command.running_pid())
                return result
            except OSError as error:
                return not_run_result(f"cannot start {container.crun[0]}: {error.strerror}", is_nodes_fault=True)
            text = output.text()
        if code < 0:
            await self._kill_crun_command(task_id, command.started_pid())
            return not_run_result(f"crun was killed by signal {-code}", is_nodes_fault=True)
        if code and not command.started_pid():
            return _start_failure_result(SwarmError(Code.INTERNAL, f"OCI runtime exec failed: {text}"), check)
        return _exit_result(code, text)

    async def _kill_crun_command(self, task_id: str, pid: int) -> bool:
        """Kill the processes of a command, unless `pid` is 0, and return whether they have exited."""
        if not pid:
            return True
        async with self._tasks.unpaused(task_id):  # frozen processes can neither exit nor reap
            return await signal_tree(pid, signal.SIGKILL, _KILL_TIMEOUT_S)

    async def _run_with_shim(
        self, task_id: str, files: ContainerFiles, container: _Container, check: HealthCheckConfig
    ) -> ProbeResult:
        """Run the command again if containerd becomes unavailable, since that says nothing about the container."""
        process = build_exec_process(container.spec, check.argv)
        try:
            return await retry(
                lambda: self._probe(task_id, files, check, process),
                SystemClock(),
                when=lambda error: isinstance(error, _RuntimeUnavailableError),
                attempts=_MAX_ATTEMPTS,
            )
        except _RuntimeUnavailableError as error:  # containerd responded between attempts, so the shim is at fault
            return not_run_result(error.message, is_nodes_fault=True)

    async def _probe(
        self, task_id: str, files: ContainerFiles, check: HealthCheckConfig, process: dict[str, Any]
    ) -> ProbeResult:
        exec_id = probe_exec_id(check.argv)
        stdout, stderr = files.fifo_paths(exec_id)
        if not (stdout.is_fifo() and stderr.is_fifo()):
            await self._writer.run(stdout, partial(files.create_fifos, exec_id))
        output, has_exited = _OutputCollector(stdout, stderr), False
        try:
            output.listen()
            try:
                result = await self._execute(task_id, exec_id, process, check, output)
            except _RuntimeUnavailableError:
                # The shim may still be handling the exec request, so keep the FIFOs open until after the cleanup.
                await self._wait_for_containerd()
                await self._clean_up(task_id, exec_id)
                raise
            has_exited = result.code not in (None, TIMED_OUT)
            text_before_kill = output.text()  # a script that is being killed prints errors of its own
            # Deleting the exec process makes the shim flush the remaining output. If this probe is cancelled first, the
            # exec process is deleted when the container exits, or by the next probe with this ID.
            await self._clean_up(task_id, exec_id, has_exited=has_exited)
            if result.code == TIMED_OUT:
                return timeout_result(check, text_before_kill)
            return replace(result, output=output.text() or result.output)
        finally:
            with closing(output):
                if not has_exited:  # a shim that is still starting the command would wait for a reader
                    await self._writer.write_async(stdout, partial(files.remove_fifos, exec_id))

    async def _execute(
        self, task_id: str, exec_id: str, process: dict[str, Any], check: HealthCheckConfig, output: _OutputCollector
    ) -> ProbeResult:
        try:
            async with self._start_semaphore.acquire() as permit, asyncio.timeout(check.timeout_s):
                await self._start(task_id, exec_id, process, output)
                permit.close()
                exited = await self._tasks.wait(task_id, exec_id)
        except TimeoutError as error:
            if not await self._is_containerd_responding():
                raise _RuntimeUnavailableError(Code.UNAVAILABLE, "containerd did not respond in time") from error
            if not await self._is_shim_responding(task_id):
                return not_run_result("the container's shim does not respond", is_nodes_fault=True)
            return timeout_result(check)
        except SwarmError as error:
            if error.code is Code.UNAVAILABLE:
                raise _RuntimeUnavailableError(error.code, error.message) from error
            return _start_failure_result(error, check)
        return _exit_result(exited.status)

    async def _start(self, task_id: str, exec_id: str, process: dict[str, Any], output: _OutputCollector) -> None:
        streams = dict(zip(("stdout", "stderr"), map(str, output.fifos), strict=True))
        if is_crun := task_id in self._containers and self._containers[task_id].is_under_crun:
            streams = exec_streams(process, streams)

        async def create() -> None:
            output.discard()  # what an earlier run has left in the FIFOs
            await self._tasks.exec(task_id, exec_id, process, terminal=False, **streams)

        # The exec ID may still be in use, by a previous worker's probe or by the last probe. A busy shim may refuse to
        # delete a process right after its exit.
        await retry(
            create,
            SystemClock(),
            when=lambda error: error.code is Code.ALREADY_EXISTS,
            delay_s=_RETRY_DELAY_S,
            on_retry=lambda _: self._clean_up(task_id, exec_id),
        )
        # runc leaves this temporary file if it is killed or the disk is full, and then refuses to reuse the exec ID.
        pid_file = self._bundles / task_id / f".{exec_id}.pid"
        if pid_file.exists():
            await self._writer.run(pid_file, partial(pid_file.unlink, missing_ok=True))
        pid = await self._tasks.start(task_id, exec_id)
        if is_crun:
            apply_oom_score(pid, process)

    async def _wait_for_containerd(self) -> None:
        while not await self._is_containerd_responding():  # noqa: ASYNC110  # no event signals that containerd is back
            await asyncio.sleep(_RECONNECT_POLL_S)

    async def _is_containerd_responding(self) -> bool:
        try:
            await asyncio.wait_for(self._ping(), _PING_TIMEOUT_S)
        except TimeoutError:
            return False
        except SwarmError as error:
            return error.code is not Code.UNAVAILABLE
        return True

    async def _is_shim_responding(self, task_id: str) -> bool:
        try:
            process = await asyncio.wait_for(self._tasks.get(task_id), _PING_TIMEOUT_S)
        except (SwarmError, TimeoutError):
            return False
        return process.status is not ProcessStatus.UNKNOWN  # containerd's response if it gives up on the shim first

    async def _clean_up(self, task_id: str, exec_id: str, *, has_exited: bool = False) -> None:
        """Kill the command if it still runs and delete it from the shim. Errors are ignored."""
        try:
            if not has_exited and await self._kill(task_id, exec_id):
                async with asyncio.timeout(_KILL_TIMEOUT_S):
                    await self._tasks.wait(task_id, exec_id)
            await self._tasks.delete_process(task_id, exec_id)
        except (SwarmError, TimeoutError):
            # Either the container has exited, or the next probe with this ID retries the cleanup.
            return

    async def _kill(self, task_id: str, exec_id: str) -> bool:
        """Kill the command and return whether it was signalled. A command that was never started gets no signal."""
        with suppress_code(Code.FAILED_PRECONDITION):
            process = await self._tasks.get(task_id, exec_id)
            if process.status in ALIVE_STATUSES:
                async with self._tasks.unpaused(task_id):  # frozen processes can neither exit nor reap
                    process = await self._tasks.get(task_id, exec_id)
                    if process.status is ProcessStatus.RUNNING and process.pid:
                        await self._kill_tree(process.pid, (await self._tasks.get(task_id)).pid)
            if process.status is ProcessStatus.CREATED:
                return False  # the command may be starting, and killing it would orphan its children to PID 1
            return await self._tasks.kill(task_id, signal.SIGKILL, exec_id=exec_id)
        return False


def _exit_result(code: int, output: str = "") -> ProbeResult:
    return ProbeResult(code == 0, output or (f"the check exited with code {code}" if code else ""), code=code)


def _start_failure_result(error: SwarmError, check: HealthCheckConfig) -> ProbeResult:
    """Return the result for a command that the runtime could not start. A full disk or no runtime is an error."""
    if is_out_of_space(error):
        raise error
    translated = translate_start_error(error)
    if translated.reason is Reason.PROGRAM_FAULT:
        raise translated from error
    result = not_run_result(translated.message, is_nodes_fault=not is_containers_fault(error))
    return replace(result, missing_program=check.argv[0] if translated.reason in COMMAND_REASONS else "")


class _OutputCollector:
    """Collects the first 4 KiB of a command's output from its FIFOs, or from a pipe.

    The rest is read and discarded, so that the command never blocks on a full FIFO.
    """

    def __init__(self, *fifos: Path) -> None:
        self.fifos = fifos
        self._buffer = bytearray()
        self._loop = asyncio.get_running_loop()
        self._descriptors: list[int] = []
        self._write_end: int | None = None

    def listen(self) -> None:
        for fifo in self.fifos:
            # Open for writing too, to avoid EOF between writers.
            self._watch(os.open(fifo, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC))

    def open_pipe(self) -> tuple[int, int]:
        """Return both ends of a new pipe. They stay open until `close`, so the pipe never reaches EOF."""
        read_end, self._write_end = os.pipe()
        os.set_blocking(read_end, False)
        self._watch(read_end)
        return read_end, self._write_end

    def discard(self) -> None:
        self.text()
        self._buffer.clear()

    def text(self) -> str:
        for descriptor in self._descriptors:
            self._read(descriptor)
        return self._buffer.decode("utf-8", "replace").strip()

    def close(self) -> None:
        for descriptor in self._descriptors:
            self._loop.remove_reader(descriptor)
            os.close(descriptor)
        self._descriptors.clear()
        if self._write_end is not None:
            os.close(self._write_end)

    def _watch(self, descriptor: int) -> None:
        self._descriptors.append(descriptor)
        self._loop.add_reader(descriptor, self._read, descriptor)

    def _read(self, descriptor: int) -> None:
        try:
            data = os.read(descriptor, _READ_BYTES)
        except BlockingIOError:
            return
        self._buffer += data[: _MAX_OUTPUT_BYTES - len(self._buffer)]
