"""Golden files of CLI sessions: commands, output and exit status. REWRITE=1 regenerates them.

# a comment
% a directive, interpreted by the test
$ swarmpy service ls
standard output
! standard error
[exit 1]            omitted if the status is 0
"""

from __future__ import annotations

import difflib
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class CommandResult:
    """The output and exit status of a command."""

    out: str
    err: str
    status: int

    def text(self) -> str:
        lines = [*self.out.splitlines(), *(f"! {line}" for line in self.err.splitlines())]
        if self.status:
            lines.append(f"[exit {self.status}]")
        return "\n".join(line.rstrip() for line in lines)


def run_golden(path: Path, run: Callable[[str], CommandResult], direct: Callable[[str], None]) -> None:
    """Run each command of a session, and compare its output with the file.

    Args:
        run: runs a command line.
        direct: executes a `%` directive.
    """
    written = path.read_text()
    blocks = []
    for block in _blocks(written):
        head = [line for line in block if line.startswith(("#", "%", "$"))]
        answers = []
        for line in head:
            if line.startswith("% "):
                direct(line[2:])
            elif line.startswith("$ "):
                answers.append(run(line[2:]).text())
        blocks.append("\n".join((*head, *filter(None, answers))))
    check_golden(path, "\n\n".join(blocks) + "\n")


def check_golden(path: Path, actual: str) -> None:
    """Fail with a diff if the text differs from the file. With REWRITE=1, write the text to the file instead."""
    if os.environ.get("REWRITE") == "1":
        path.write_text(actual)
    expected = path.read_text()
    if actual != expected:
        diff = difflib.unified_diff(expected.splitlines(True), actual.splitlines(True), "expected", "actual")
        raise AssertionError(f"the output differs from {path.name} (REWRITE=1 updates it):\n{''.join(diff)}")


def _blocks(text: str) -> list[list[str]]:
    """Split the text into blocks of comments, directives, one command, and its output."""
    blocks: list[list[str]] = [[]]
    has_command = False
    for line in text.splitlines():
        if line.startswith(("#", "%", "$")) and has_command:
            blocks.append([])
            has_command = False
        has_command = has_command or line.startswith("$")
        blocks[-1].append(line)
    return blocks
