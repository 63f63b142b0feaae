"""`exec`: running additional commands in a container."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeVar

from swarmpy.errors import SwarmError, invalid, precondition
from swarmpy.model.spec.container import Container, ContainerStatus
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.clock import Clock
from swarmpy.util.ids import new_id
from swarmpy.util.retry import retry
from swarmpy.worker.containerd.types import ProcessExit, ProcessStatus
from swarmpy.worker.executor.container.crun_workarounds import (
    apply_oom_score,
    apply_oom_score_to_orphans,
    chown_terminal,
    exec_streams,
)
from swarmpy.worker.executor.container.start_errors import translate_start_error
from swarmpy.worker.executor.process_tree import is_exec_process, signal_tree
from swarmpy.worker.executor.protocol import signal_number
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.oci.spec import build_exec_process
from swarmpy.worker.oci.users import resolve_user
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.lifecycle import EXIT_NOT_EXECUTABLE, start_error_exit_code
from swarmpy.worker.standalone.pipes import OutputReader, StdinWriter
from swarmpy.worker.standalone.sessions import (
    AttachSession,
    AttachSessionResult,
    ExecFifoOpenReport,
    SendOutput,
    SessionEvent,
)

EXEC_ID_PREFIX: Final = "exec-"
HANG_UP_ID_PREFIX: Final = f"{EXEC_ID_PREFIX}hup-"
"""The ID prefix of an exec that must end when its client disconnects. If this worker crashes, the next one recognizes
the prefix and sends the command SIGHUP.
"""
HANG_UP_GRACE_S: Final = 5.0
"""The time between SIGHUP and SIGKILL for an exec whose client has disconnected."""
_RETRY_DELAY_S: Final = 0.1
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class ExecParams:
    """Parameters of an exec. `env` holds `KEY=value`; an empty `workdir` or `user` means the container's.

    With `hang_up`, the command is ended when its client disconnects. Otherwise it keeps running, as in Docker.
    """

    ref: str
    command: tuple[str, ...]
    env: tuple[str, ...] = ()
    workdir: str = ""
    user: str = ""
    tty: bool = False
    stdin: bool = False
    detach: bool = False
    size: tuple[int, int] | None = None
    id: str = ""
    lend_pipes: bool = False
    privileged: bool = False
    hang_up: bool = False


class ExecProcess:
    """An exec process in a container."""

    def __init__(self, api: ContainerApi, container_id: str, exec_id: str) -> None:
        self._tasks = api.containers.client.tasks
        self._clock = api.clock
        self._abandoned = asyncio.Event()
        self._id = container_id
        self.id = exec_id
        self.pid = 0
        self._files = api.files(container_id)
        self.output: OutputReader | None = None
        self.stdin: StdinWriter | None = None

    async def start(self, process: Mapping[str, Any], params: ExecParams, main_pid: int) -> None:
        """Create the FIFOs and start the process. `main_pid` is the container's main process.

        Raises:
            SwarmError: if it cannot be started; the message gives the reason.
        """
        paths = {"stdin": "", "stdout": "", "stderr": ""}
        if not params.detach:
            stdout, stderr = await run_in_dedicated_thread(partial(self._files.create_fifos, self.id))
            outputs = {Stream.STDOUT: stdout} if params.tty else {Stream.STDOUT: stdout, Stream.STDERR: stderr}
            self.output = OutputReader(outputs, lent=params.lend_pipes)
            paths.update(stdout=str(stdout), stderr="" if params.tty else str(stderr))
            if params.stdin:
                stdin = stdout.with_name("stdin")
                os.mkfifo(stdin, 0o600)
                self.stdin = StdinWriter(stdin)
                paths["stdin"] = str(stdin)
        if is_crun := self._files.crun_marker.exists():
            paths = exec_streams(process, paths)
        try:
            await self._tasks.exec(self._id, self.id, process, terminal=params.tty, **paths)
            try:
                self.pid = await self._tasks.start(self._id, self.id)
                if is_crun:
                    chown_terminal(self.pid, process)
                    apply_oom_score(self.pid, process)
                    apply_oom_score_to_orphans(main_pid, process)
            except BaseException:
                await asyncio.shield(self._delete_process())
                raise
        except SwarmError as error:
            self._close()
            raise translate_start_error(error) from error
        except BaseException:
            self._close()
            raise

    async def reattach(self) -> None:
        """Reattach to a previous worker's exec and wait for it to exit.

        It gets no more input, and its output is discarded.
        """
        stdout, stderr = self._files.fifo_paths(self.id)
        if stdout.exists() and stderr.exists():  # missing if the worker died while creating them
            self.output = OutputReader({Stream.STDOUT: stdout, Stream.STDERR: stderr})
            self.output.discard()
        process = await call_with_retry(lambda: self._tasks.get(self._id, self.id), self._clock)
        if process is not None and process.status is ProcessStatus.CREATED:
            await self._delete_process()  # it will never be started
        elif process is not None and self.id.startswith(HANG_UP_ID_PREFIX):
            self.pid = process.pid
            self.hang_up()
        elif process is not None and process.stdin and not process.terminal:
            await call_with_retry(self.close_stdin, self._clock)
        await self.wait_and_release()

    async def wait_and_release(self) -> ProcessExit:
        """Wait for the process to exit, then release its resources."""
        try:
            exited = await self._wait()
            if self.output is not None:
                self.output.disable_backpressure()
            await self._delete_process()  # the shim flushes its remaining output first
            if self.output is not None:
                await self.output.wait_for_handoff()
            return exited
        finally:
            self._close()

    async def _wait(self) -> ProcessExit:
        async with asyncio.TaskGroup() as group:
            ending = group.create_task(self._end_when_abandoned())
            exited = await call_with_retry(lambda: self._tasks.wait(self._id, self.id), self._clock)
            ending.cancel()
        return exited or ProcessExit(128 + signal.SIGKILL, 0.0)

    def hang_up(self) -> None:
        """Have `wait_and_release` end the command: SIGHUP, then SIGKILL if it is still running after a grace period."""
        self._abandoned.set()

    async def _end_when_abandoned(self) -> None:
        await self._abandoned.wait()
        kill_at_s = self._clock.monotonic() + HANG_UP_GRACE_S
        await self._signal_tree(signal.SIGHUP)
        await self._clock.sleep(max(0.0, kill_at_s - self._clock.monotonic()))
        while not await self._signal_tree(signal.SIGKILL):
            await self._clock.sleep(HANG_UP_GRACE_S)

    async def _signal_tree(self, number: int) -> bool:
        """Signal the command and its descendants, and return whether all of them got the signal.

        containerd itself can signal only the command's main process.
        """

        async def send() -> bool:
            async with self._tasks.unpaused(self._id):  # frozen processes can neither exit nor reap
                if is_exec_process(self.pid, (await self._tasks.get(self._id)).pid):
                    return await signal_tree(self.pid, number, HANG_UP_GRACE_S)
            await self._tasks.kill(self._id, number, exec_id=self.id)
            return True

        return await call_with_retry(send, self._clock) is not False  # None: the container is gone

    @property
    def fifo_directory(self) -> str:
        """The directory that holds the command's FIFOs."""
        return str(self._files.fifo_paths(self.id)[0].parent)

    async def resize(self, width: int, height: int) -> None:
        await self._tasks.resize(self._id, width, height, exec_id=self.id)

    async def signal(self, number_or_name: str) -> None:
        await self._tasks.kill(self._id, signal_number(number_or_name), exec_id=self.id)

    async def close_stdin(self) -> None:
        await self._tasks.close_stdin(self._id, exec_id=self.id)

    async def _delete_process(self) -> None:
        with suppress(SwarmError):
            await self._tasks.delete_process(self._id, self.id)

    def _close(self) -> None:
        if self.stdin is not None:
            self.stdin.close()
        if self.output is not None:
            self.output.finish()
        BackgroundWriter().write(self.id, partial(self._files.remove_fifos, self.id))


async def call_with_retry(call: Callable[[], Awaitable[T]], clock: Clock) -> T | None:
    """Call containerd, retrying while the error is retryable. Return None on any other error, such as NOT_FOUND."""
    try:
        return await retry(call, clock, when=lambda error: error.retryable, delay_s=_RETRY_DELAY_S)
    except SwarmError:
        return None


async def execute(
    api: ContainerApi,
    params: ExecParams,
    events: AsyncIterator[SessionEvent],
    on_started: Callable[[bool, int, str], Awaitable[None]],
    send: SendOutput,
) -> AttachSessionResult:
    """Run a command in a running container and return its result.

    Raises:
        SwarmError: NOT_FOUND; FAILED_PRECONDITION if the container is not running; INVALID_ARGUMENT.
    """
    container = api.get_running(params.ref)
    _check_request(container, params)
    process = await _build_process_spec(api, container, params)
    prefix = HANG_UP_ID_PREFIX if params.hang_up else EXEC_ID_PREFIX
    command = ExecProcess(api, container.id, f"{prefix}{new_id(os.urandom)}")
    publish_event = partial(api.manager.event_feed.publish_action, container, execID=params.id or command.id)
    for step in ("exec_create", "exec_start"):
        publish_event(f"{step}: {' '.join(params.command)}")
    ended: asyncio.Future[ProcessExit] = asyncio.get_running_loop().create_future()

    async def wait_for_exit() -> None:
        exited = await command.wait_and_release()
        publish_event("exec_die", exitCode=str(exited.status))
        if not ended.done():
            ended.set_result(exited)

    async def start() -> AttachSessionResult | None:
        try:
            await command.start(process, params, container.state.pid)
        except SwarmError as error:
            exit_code = start_error_exit_code(error.reason, EXIT_NOT_EXECUTABLE)
            return AttachSessionResult(exit_code, error.message, error.reason)
        api.manager.spawn(wait_for_exit())
        return None

    try:
        async with api.pause_lock(container.id).shared():
            # Not interruptible: a command that has started must be waited for, even if its client has just left.
            failure = await run_to_completion(start())
        if failure is not None or command.output is None or command.output.tap is None:
            return failure or AttachSessionResult()
        await on_started(params.tty, command.pid, command.fifo_directory if params.lend_pipes else "")
        session = AttachSession(command, command.stdin, _handle_pipe_handoff(command.output, events))
        if await session.serve(command.output.tap, send):
            publish_event("exec_detach")
            return AttachSessionResult()
        return AttachSessionResult((await ended).status)
    finally:
        if command.output is not None:
            command.output.discard()
        if params.hang_up:
            command.hang_up()  # stdin stays open: after an EOF, the command would take truncated input as complete
        elif command.stdin is not None and command.pid and not params.tty and not ended.done():
            command.stdin.close()
            with suppress(SwarmError):
                await command.close_stdin()


def _check_request(container: Container, params: ExecParams) -> None:
    if container.state.status is ContainerStatus.PAUSED:
        raise precondition(f"container {params.ref} is paused, unpause the container before exec")
    if not params.command:
        raise invalid("no command specified; give a program and its arguments")


async def _handle_pipe_handoff(
    output: OutputReader, events: AsyncIterator[SessionEvent]
) -> AsyncIterator[SessionEvent]:
    """Yield a session's events, except the client's report on whether it could open the exec's output FIFOs.

    That report is passed to `output`. If the client could not open the FIFOs, `output` reads them itself.
    """
    async for event in events:
        if isinstance(event, ExecFifoOpenReport):
            output.resolve_handoff(has_pipes=event.has_pipes)
        else:
            yield event


async def _build_process_spec(api: ContainerApi, container: Container, params: ExecParams) -> dict[str, Any]:
    """Build the OCI process spec for an exec."""
    spec = await asyncio.to_thread(api.files(container.id).spec)
    if spec is None:
        raise precondition(f"the runtime spec of container {params.ref} is missing; restart the container")
    capabilities = api.containers.preparer.privileged_capabilities() if params.privileged else None
    process = build_exec_process(spec, params.command, terminal=params.tty, capabilities=capabilities, size=params.size)
    home = ""
    if params.user:
        accounts = await api.containers.rootfs.process_accounts(container.state.pid)
        user = resolve_user(params.user, (), accounts)
        process["user"] = {"uid": user.uid, "gid": user.gid, "additionalGids": list(user.groups)}
        home = user.home
    configured_env = (*container.inherited.env, *container.config.task.container.env)
    env = build_exec_env(process["env"], configured_env, params.env, home=home, tty=params.tty)
    process["env"] = [f"{name}={value}" for name, value in env.items()]
    if params.workdir:
        process["cwd"] = params.workdir
    return process


def build_exec_env(
    main_env: Sequence[str],
    configured_env: Sequence[str],
    requested_env: Sequence[str],
    *,
    home: str = "",
    tty: bool = False,
) -> dict[str, str]:
    """Return the environment variables for an exec.

    Args:
        main_env: the environment of the container's main process.
        configured_env: the variables set explicitly by the container's config or image.
        requested_env: the variables given in the exec request.
        home: the exec user's home directory, if the request names a user.
    """
    env = dict(pair.partition("=")[::2] for pair in main_env)
    if tty:
        env.setdefault("TERM", "xterm")
    # An empty HOME counts as unset: runc replaces it, but crun does not.
    if home and not dict(pair.partition("=")[::2] for pair in configured_env).get("HOME"):
        env["HOME"] = home
    env.update(pair.partition("=")[::2] for pair in requested_env if pair != "HOME=")
    return env
