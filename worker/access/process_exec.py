"""Exec in a plain-process task: a command with the task's environment, directory, user, cgroups and network."""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import socket
import struct
import termios
from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack, asynccontextmanager
from typing import Any

from swarmpy.errors import Code, SwarmError, invalid, not_supported, precondition
from swarmpy.model.workload.task import TaskStatus
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.subprocess_jobs import start_helper
from swarmpy.worker.executor.process import ProcessExecutor
from swarmpy.worker.executor.protocol import signal_number
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.standalone.exec_process import HANG_UP_GRACE_S, ExecParams
from swarmpy.worker.standalone.lifecycle import EXIT_NOT_EXECUTABLE, start_error_exit_code
from swarmpy.worker.standalone.pipes import OutputReader, StdinWriter, grow_pipe_buffer
from swarmpy.worker.standalone.sessions import AttachSession, AttachSessionResult
from swarmpy.worker.standalone.streaming import AttachSessionCall


class CommandStreams:
    """A command's standard streams: three pipes or one terminal. `descriptors` are the command's ends."""

    def __init__(self, params: ExecParams, owner: int | None, cleanup: ExitStack) -> None:
        """
        Args:
            owner: the command's user ID, or None for this process's user. That user must own the streams to reopen
                `/dev/stdout`.
            cleanup: closes the descriptors.
        """
        self._terminal: int | None = None
        if params.tty:
            self._terminal, follower = os.openpty()
            stdin, outputs = os.dup(self._terminal), {Stream.STDOUT: self._terminal}
            self.descriptors = (os.dup(follower), follower, os.dup(follower))
            self.resize(*params.size or (0, 0))
        else:
            (their_stdin, stdin), (stdout, their_stdout), (stderr, their_stderr) = (os.pipe() for _ in range(3))
            outputs = {Stream.STDOUT: stdout, Stream.STDERR: stderr}
            self.descriptors = (their_stdin, their_stdout, their_stderr)
            grow_pipe_buffer(stdin)
            grow_pipe_buffer(stdout)
        for descriptor in (stdin, *outputs.values()):
            os.set_blocking(descriptor, False)
        # Keep the command's ends of the streams open in this process until cleanup. `OutputReader` does not expect EOF,
        # which it would get once all copies of those ends were closed.
        for descriptor in self.descriptors:
            cleanup.callback(os.close, descriptor)
        self.stdin_descriptor = stdin
        self.stdin, self.output = StdinWriter(stdin), OutputReader(outputs)
        cleanup.callback(self.stdin.close)
        cleanup.callback(self.finish)
        if owner is not None:
            for descriptor in self.descriptors:
                os.fchown(descriptor, owner, -1)

    def resize(self, width: int, height: int) -> None:
        if self._terminal is not None:
            fcntl.ioctl(self._terminal, termios.TIOCSWINSZ, struct.pack("HHHH", height, width, 0, 0))

    def finish(self) -> None:
        """Read the remaining output, and close our ends of the output streams."""
        self._terminal = None
        self.output.finish()


class ProcessTaskExec:
    """A command that is exec'd in a plain-process task, under an `exec_helper` process. Clients can attach to it."""

    def __init__(self, streams: CommandStreams, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._streams = streams
        self._reader = reader
        self._writer = writer
        self._is_stdin_open = True

    async def start(self, program: Mapping[str, Any], task_pid: int) -> int:
        """Start the command and return its PID.

        Raises:
            SwarmError: it cannot be started.
        """
        request = {"program": program, "task_pid": task_pid, "grace_s": HANG_UP_GRACE_S}
        self._writer.write(json.dumps(request).encode() + b"\n")
        return await self._read_report("pid")

    async def wait(self) -> int:
        """Wait for the command to exit, end its output, and return its exit code."""
        exit_code = await self._read_report("exit_code")
        self._streams.finish()
        return exit_code

    async def resize(self, width: int, height: int) -> None:
        self._streams.resize(width, height)

    async def signal(self, number_or_name: str) -> None:
        self._writer.write(bytes([signal_number(number_or_name)]))

    async def close_stdin(self) -> None:
        if self._is_stdin_open:
            self._is_stdin_open = False
            self._streams.stdin.close()
            self._writer.write(b"\0")

    async def _read_report(self, field: str) -> int:
        line = await self._reader.readline()
        if not line:
            raise SwarmError(Code.INTERNAL, "the command's parent process on the node was killed; try again")
        report = json.loads(line)
        if "error" in report:
            raise precondition(report["error"])
        return int(report[field])


async def execute_in_process_task(
    executor: ProcessExecutor, task: Assignment, status: TaskStatus, params: ExecParams, call: AttachSessionCall
) -> AttachSessionResult:
    """Run a command next to a task's process and return its result. Cancelling the call sends the command SIGHUP.

    Raises:
        SwarmError: INVALID_ARGUMENT without a command; NOT_SUPPORTED for a privileged one.
    """
    if not params.command:
        raise invalid("no command specified; give a program and its arguments")
    if params.privileged:
        raise not_supported("a privileged command in a plain process")
    try:
        program = executor.exec_program(task, status.host_ports, params.command, params.user, params.workdir)
    except SwarmError as error:
        return _start_failure(error)
    terminal_env = {"TERM": "xterm"} if params.tty else {}
    program["env"] = terminal_env | program["env"] | dict(pair.partition("=")[::2] for pair in params.env)
    return await run_program(program, status.pid, params, call)


async def run_program(
    program: Mapping[str, Any], task_pid: int, params: ExecParams, call: AttachSessionCall
) -> AttachSessionResult:
    """Run an exec command and relay its streams, until it exits, the client leaves or the process `task_pid` ends.

    `program` holds the arguments of a `ProgramSpec`.
    """
    with ExitStack() as cleanup, unwrap_exception_group():
        streams = CommandStreams(params, program.get("uid"), cleanup)
        async with _open_helper(streams) as command:
            try:
                pid = await command.start(program, task_pid)
            except SwarmError as error:
                return _start_failure(error)
            if not params.stdin:
                await command.close_stdin()
            await call.begin(params.tty, pid)
            assert streams.output.tap is not None, "the output is never discarded"
            async with asyncio.TaskGroup() as group:
                exited = group.create_task(command.wait())
                if await AttachSession(command, streams.stdin, call.events()).serve(streams.output.tap, call.send):
                    exited.cancel()
                    return AttachSessionResult()
            return AttachSessionResult(exited.result())


@asynccontextmanager
async def _open_helper(streams: CommandStreams) -> AsyncIterator[ProcessTaskExec]:
    with start_helper("swarmpy.worker.access.exec_helper", socket.SOCK_STREAM) as sock:
        socket.send_fds(sock, [b"\0"], (*streams.descriptors, streams.stdin_descriptor))
        reader, writer = await asyncio.open_unix_connection(sock=sock.dup())
    try:
        yield ProcessTaskExec(streams, reader, writer)
    finally:
        writer.transport.abort()


def _start_failure(error: SwarmError) -> AttachSessionResult:
    return AttachSessionResult(start_error_exit_code(error.reason, EXIT_NOT_EXECUTABLE), error.message, error.reason)
