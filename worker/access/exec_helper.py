"""`python -m swarmpy.worker.access.exec_helper`: the parent of one command in a plain-process task.

The worker cannot fork, and a command must not outlive a worker that crashes, so each command has this small parent.
Standard input is a socket to the worker:

1. The worker sends the command's three standard streams and the write end of its stdin, then a line of JSON:
   `program`, `task_pid` and `grace_s`.
2. The helper responds with a line of JSON, `pid` or `error`, and later with another, `exit_code`.
3. In between, each byte from the worker is a signal to send, or 0 to close stdin. If the worker closes the socket, the
   command gets SIGHUP, and SIGKILL after `grace_s`. The command's stdin stays open meanwhile, so that it does not take
   truncated input as complete.

The command is killed when the task's main process exits, as it would be in a container.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import socket

from swarmpy.linux import proc, syscalls
from swarmpy.linux.spawn import ForkedChild, ProgramSpec, Spawner, SpawnFailure


def main() -> None:
    os.setsid()  # survive signals to the worker's process group
    worker = socket.socket(fileno=0)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))  # descriptors leaked by the worker's libraries
    _run_command(worker)
    # Wait for the worker to close the socket first. Otherwise a write by the worker could fail, and the worker would
    # then lose this helper's last report.
    with contextlib.suppress(ConnectionResetError):
        while worker.recv(1):
            pass


def _run_command(worker: socket.socket) -> None:
    _, (stdin, stdout, stderr, stdin_writer), _, _ = socket.recv_fds(worker, 1, 4)
    with worker.makefile("rb") as lines:
        line = lines.readline()
    if not line.endswith(b"\n"):
        return  # the worker has hung up already
    request = json.loads(line)
    try:
        task = syscalls.pidfd_open(request["task_pid"])
        child = Spawner().fork(ProgramSpec(**request["program"], stdin=stdin, stdout=stdout, stderr=stderr))
    except OSError as error:
        _report(worker, error=f"cannot start the command: {str(error.strerror).lower()}")
        return
    for descriptor in (stdin, stdout, stderr):
        os.close(descriptor)
    child.release()
    while (outcome := child.outcome()) is False:
        select.select([child], [], [])
    if isinstance(outcome, SpawnFailure):
        child.abandon()
        _report(worker, error=outcome.message)
        return
    _report(worker, pid=child.pid)
    _supervise(worker, child, task, stdin_writer, request["grace_s"])
    code = os.waitstatus_to_exitcode(os.waitpid(child.pid, 0)[1])
    _report(worker, exit_code=code if code >= 0 else 128 - code)


def _supervise(worker: socket.socket, child: ForkedChild, task: int, stdin_writer: int, grace_s: float) -> None:
    """Forward signals to the command's process group until the command has exited or been killed."""
    while child.pidfd not in (ready := select.select([child.pidfd, task, worker.fileno()], [], [])[0]):
        if task in ready:
            proc.kill_group(child.pid, signal.SIGKILL)
            return
        try:
            number = worker.recv(1)
        except ConnectionResetError:
            number = b""
        if number == b"\0":
            os.close(stdin_writer)
        elif number:
            proc.kill_group(child.pid, number[0])
        else:
            proc.kill_group(child.pid, signal.SIGHUP)
            if not select.select([child.pidfd], [], [], grace_s)[0]:
                proc.kill_group(child.pid, signal.SIGKILL)
            return


def _report(worker: socket.socket, **fields: int | str) -> None:
    with contextlib.suppress(ConnectionError):  # the worker has hung up
        worker.sendall(json.dumps(fields).encode() + b"\n")


if __name__ == "__main__":
    main()
