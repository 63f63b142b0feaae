"""A check's command that the worker runs with `crun exec` itself, which saves the calls to containerd and the shim.

crun confines the command exactly as it does for the shim. It stays in the foreground as the command's parent, reaps it
and passes on its exit code, so a container can exit even while no worker is running.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from swarmpy.linux import proc, syscalls
from swarmpy.util.files import write_atomic
from swarmpy.worker.concurrency.fairness import run_disk_write
from swarmpy.worker.executor.container.crun_workarounds import apply_oom_score
from swarmpy.worker.executor.process_tree import signal_tree

_ABORT_TIMEOUT_S: Final = 5.0


class CrunExec:
    """One command of one container. Its runs must not overlap.

    Its two files are in the container's bundle, like those of the shim's commands, so containerd deletes them. crun
    overwrites the PID file once it has started the command. A new PID there distinguishes the command's exit code from
    crun's own, and lets the next worker find a command that is still running.
    """

    def __init__(self, crun: Sequence[str], bundle: Path, exec_id: str, process: Mapping[str, Any]) -> None:
        """
        Args:
            crun: the program and its global options, as the container's shim runs it.
            process: the `process` object of an OCI runtime spec.
        """
        self._process = process
        self._process_file, self._pid_file = bundle / f"{exec_id}.json", bundle / f"{exec_id}.crun.pid"
        self._argv = (
            *crun,
            "exec",
            "--process",
            str(self._process_file),
            "--pid-file",
            str(self._pid_file),
            bundle.name,
        )
        self._previous_pid = 0
        self._crun: subprocess.Popen[bytes] | None = None

    def started_pid(self) -> int:
        """Return the PID of the latest run's command, or 0 if crun has not started it."""
        return pid if (pid := self._read_pid()) != self._previous_pid else 0

    def running_pid(self) -> int:
        """Return the command's PID if a run of this or an earlier worker has not ended, and otherwise 0."""
        pid = self._read_pid()
        stat = proc.read_stat(pid) if pid else None
        is_ours = stat is not None and bytes(self._pid_file) in proc.read(stat.parent, "cmdline").split(b"\0")
        return pid if is_ours else 0

    async def run(self, output: tuple[int, int]) -> int:
        """Run the command with the pipe `output` as its stdout and stderr, and return crun's exit status.

        Cancelling leaves the command running. crun is reaped whenever it exits.

        Raises:
            OSError: crun cannot be started.
            SwarmError: the process file cannot be written.
        """
        self._previous_pid = self._read_pid()
        if not self._process_file.exists():
            await run_disk_write(write_atomic, self._process_file, msgspec.json.encode(self._process), durable=False)
        exited = asyncio.Event()
        crun = self._crun = self._spawn(output, exited)
        await exited.wait()
        return crun.returncode

    async def abort(self) -> None:
        """Kill a crun that has not started the command yet, with the processes that it has forked."""
        if (crun := self._crun) is not None and crun.returncode is None:
            try:
                await signal_tree(crun.pid, signal.SIGKILL, _ABORT_TIMEOUT_S)
            finally:
                crun.kill()  # if it stayed suspended, its unreaped child would keep the container from exiting

    def _spawn(self, output: tuple[int, int], exited: asyncio.Event) -> subprocess.Popen[bytes]:
        """Start crun. An asyncio subprocess could not outlive its caller, and in Python 3.11 needs a thread."""
        read_end, write_end = output
        crun = subprocess.Popen(
            self._argv,
            stdin=subprocess.PIPE,  # crun would give `/dev/null` to the command's user
            stdout=write_end,
            stderr=write_end,
            # Only crun keeps this. If the worker exits, SIGPIPE would kill a shell and leave its children to PID 1.
            pass_fds=(read_end,),
            start_new_session=True,
        )
        assert crun.stdin is not None
        crun.stdin.close()  # this frees a descriptor for the pidfd
        apply_oom_score(crun.pid, self._process)  # the command inherits it, instead of the worker's protection
        loop, pidfd = asyncio.get_running_loop(), syscalls.pidfd_open(crun.pid)

        def reap() -> None:
            loop.remove_reader(pidfd)
            os.close(pidfd)
            crun.wait()
            exited.set()

        loop.add_reader(pidfd, reap)
        return crun

    def _read_pid(self) -> int:
        try:
            return int(self._pid_file.read_bytes())
        except (FileNotFoundError, ValueError):  # the command has never run, or crun is writing the file
            return 0
