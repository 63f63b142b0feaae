"""Runs commands on a simulated machine."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from scripts.cluster import NodeLocation
from scripts.trial.deployment import COMMAND_TIMEOUT_S, CommandError


class ExitError(CommandError):
    """A command has failed. `status` is its exit status, or None if it did not return in time."""

    def __init__(self, message: str, status: int | None) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True)
class Shell:
    """A machine's network namespace, an environment and a working directory. `transcript` records the commands."""

    location: NodeLocation
    environ: Mapping[str, str]
    directory: Path
    transcript: Path

    def note(self, text: str) -> None:
        with self.transcript.open("a") as transcript:
            transcript.write(f"{time.strftime('%T')} {text.rstrip()}\n")

    async def run(
        self, *command: str, stdin: bytes = b"", quiet: bool = False, timeout_s: float = COMMAND_TIMEOUT_S
    ) -> str:
        """Run a command, and return its standard output and error. `quiet` omits it from the transcript.

        Raises:
            ExitError: it failed, or did not return in time.
        """
        if not quiet:
            self.note(f"$ {shlex.join(command)}")
        with tempfile.TemporaryFile() as file:
            process = await asyncio.create_subprocess_exec(
                *self.location.nsenter,
                *command,
                env=self.environ,
                cwd=self.directory,
                stdin=subprocess.PIPE,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
            try:
                async with asyncio.timeout(timeout_s):  # Python 3.11's `wait_for` can swallow a cancellation
                    await process.communicate(stdin)
                own_status, ending = process.returncode, f"exited with {process.returncode}"
            except TimeoutError:
                own_status, ending = None, f"did not return within {timeout_s:g} s"
            finally:
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)
                status = await process.wait()
            file.seek(0)
            output = file.read().decode(errors="replace")
        if not quiet:
            self.note(f"{ending}\n{output}")
        if status:
            raise ExitError(f"{command[0]} {ending}: {' '.join(output.split())[-200:]}", own_status)
        return output

    def write_launcher(self, path: Path) -> None:
        """Write a script that runs its arguments, or else Bash, on this machine."""
        prefix = (*self.location.nsenter, "env", *(f"{name}={value}" for name, value in self.environ.items()))
        path.touch(0o700)
        path.write_text(f'#!/bin/bash\nexec {shlex.join(prefix)} "${{@:-bash}}"\n')
