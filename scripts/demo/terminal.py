"""The demo's terminal output and checks."""

from __future__ import annotations

import signal
import subprocess
import sys
from typing import Final

from scripts.cluster import ROOT

FINISH_TIMEOUT_S: Final = 30.0
BOLD, DIM, PLAIN = ("\033[1m", "\033[2m", "\033[0m") if sys.stdout.isatty() else ("", "", "")


class DemoError(Exception):
    """A step of the demo failed."""


class Terminal:
    """Runs shell commands, displays them with their output, and returns the output for checking."""

    def __init__(self, environment: dict[str, str]) -> None:
        self.environment = environment

    def narrate(self, text: str) -> None:
        print(f"\n{BOLD}# {text}{PLAIN}", flush=True)

    def run(self, command: str, *, shown: str = "", status: int = 0) -> str:
        """Show and run a command, and return its output.

        Raises:
            DemoError: the exit status is not `status`.
        """
        self.show_command(shown or command)
        lines = []
        with subprocess.Popen(
            ["bash", "-c", command], env=self.environment, cwd=ROOT, stdout=subprocess.PIPE, text=True
        ) as done:
            assert done.stdout is not None, "the output is a pipe"
            try:
                for line in done.stdout:
                    print(line, end="", flush=True)
                    lines.append(line)
            except KeyboardInterrupt:
                done.kill()
                raise
        if done.returncode != status:
            raise DemoError(f"`{shown or command}` exited with status {done.returncode}")
        return "".join(lines)

    def run_interactive(self, command: str) -> None:
        """Run a command attached to the terminal, so that it can draw progress bars. Raises like `run`."""
        self.show_command(command)
        status = subprocess.run(["bash", "-c", command], env=self.environment, cwd=ROOT, check=False).returncode
        if status:
            raise DemoError(f"`{command}` exited with status {status}")

    def start(self, command: str) -> subprocess.Popen[str]:
        """Start a background command with its output piped."""
        self.show_command(f"{command} &")
        args = ["bash", "-c", f"exec {command}"]
        return subprocess.Popen(args, env=self.environment, cwd=ROOT, stdout=subprocess.PIPE, text=True)

    def capture(self, command: str) -> str:
        """Run a command without showing it."""
        done = subprocess.run(
            ["bash", "-c", command], env=self.environment, cwd=ROOT, capture_output=True, text=True, check=False
        )
        return done.stdout

    def finish(self, started: subprocess.Popen[str]) -> str:
        """Stop a background command, then print and return its output."""
        started.send_signal(signal.SIGTERM)
        printed = started.communicate(timeout=FINISH_TIMEOUT_S)[0]
        print(printed, end="", flush=True)
        return printed

    def show_command(self, command: str) -> None:
        """Show a command, as if it had been typed."""
        print(f"{BOLD}$ {command}{PLAIN}", flush=True)

    def note(self, text: str) -> None:
        print(f"{DIM}  {text}{PLAIN}", flush=True)


def check(condition: bool, what: str) -> None:
    """Fail the demo unless `condition` is true. `what` describes the expectation."""
    if not condition:
        raise DemoError(what)
    print(f"{DIM}  ok: {what}{PLAIN}", flush=True)
