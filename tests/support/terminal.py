"""Runs documentation commands on a pseudo-terminal, as a reader would."""

from __future__ import annotations

import fcntl
import io
import os
import re
import select
import struct
import subprocess
import termios
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from scripts.cluster.command_line import reject_stack_traces

CTRL_C: Final = "\x03"
LAST_BYTES: Final = 2000  # how much output to show on a failure
_TIMEOUT_S: Final = 60.0
_SIZE: Final = (50, 200)  # rows and columns


@dataclass(frozen=True)
class TerminalResult:
    """The result of a command.

    Args:
        interrupted: whether Ctrl-C was sent.
    """

    status: int
    output: str
    interrupted: bool

    @property
    def succeeded(self) -> bool:
        return self.status == 0 or (self.interrupted and self.status in (130, -2))


@dataclass
class TerminalSession:
    """Runs each command in a new shell, preserving exported variables between commands.

    Args:
        folder: the working directory.
        enter: a command prefix that execs the shell.
        answers: input to type when the output matches a regular expression, at most once per command.
    """

    folder: Path
    environ: Mapping[str, str]
    enter: Sequence[str] = ()
    answers: Mapping[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._exported.write_text("")

    @property
    def _exported(self) -> Path:
        return self.folder / ".exported"

    def run(self, text: str, *, deadline_s: float = _TIMEOUT_S) -> TerminalResult:
        """Run a command to completion.

        Raises:
            TimeoutError: it did not exit in time, and was killed.
        """
        script = f"cd {self.folder}\n. ./.exported\n{text}\nstatus=$?\nexport -p >{self._exported}\nexit $status\n"
        ours, theirs = os.openpty()
        try:
            fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", *_SIZE, 0, 0))
            # Give the command a controlling terminal and default SIGINT handling, which background jobs lack.
            process = subprocess.Popen(
                ["setsid", "--ctty", "env", "--default-signal=INT", *self.enter, "bash", "-c", script],
                env=dict(self.environ),
                stdin=theirs,
                stdout=theirs,
                stderr=theirs,
            )
        except BaseException:
            os.close(ours)
            raise
        finally:
            os.close(theirs)
        try:
            output, interrupted = self._interact(ours, time.monotonic() + deadline_s, text)
            reject_stack_traces(output)
            return TerminalResult(process.wait(_TIMEOUT_S), output, interrupted)
        finally:
            os.close(ours)
            if process.poll() is None:
                process.kill()
                process.wait()

    def _interact(self, terminal: int, deadline_s: float, text: str) -> tuple[str, bool]:
        """Read output and answer prompts until the last process closes the terminal."""
        output = b""
        answers = dict(self.answers)
        interrupted = False
        while True:
            if not select.select([terminal], [], [], max(0.0, deadline_s - time.monotonic()))[0]:
                raise TimeoutError(f"does not end: {text}\n{output[-LAST_BYTES:].decode(errors='replace')}")
            try:
                output += os.read(terminal, 1 << 16)
            except OSError:  # EIO: the last process closed the terminal
                return output.decode(errors="replace"), interrupted
            seen = output.decode(errors="replace")
            for pattern in [pattern for pattern in answers if re.search(pattern, seen)]:
                typed = answers.pop(pattern)
                interrupted = interrupted or typed == CTRL_C
                os.write(terminal, typed.encode())


class TypedInput(io.StringIO):
    """Standard input that is a terminal, for commands that run in the test's process."""

    def isatty(self) -> bool:
        return True
