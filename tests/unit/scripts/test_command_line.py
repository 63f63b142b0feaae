"""The check of the CLI's output for stack traces."""

from __future__ import annotations

import os

import pytest

from scripts.cluster.command_line import reject_stack_traces
from tests.support.terminal import TerminalSession


@pytest.mark.parametrize(
    "line",
    [
        "Traceback (most recent call last):",
        "\x1b[2KStack (most recent call last):\r",
        "  + Exception Group Traceback (most recent call last):",
        "Error: swarmpy failed (KeyError: 'x'); this is a bug: run it again",
    ],
)
def test_a_stack_trace_is_rejected(line):
    with pytest.raises(AssertionError, match="stack trace"):
        reject_stack_traces(f"Building\n{line}\nDeployed\n")


def test_a_terminal_accepts_only_the_quoted_stack_trace_of_a_task(tmp_path):
    terminal = TerminalSession(tmp_path, os.environ)
    assert terminal.run("echo 'web.1 | Traceback (most recent call last):'").succeeded
    with pytest.raises(AssertionError, match="stack trace"):
        terminal.run("echo 'Traceback (most recent call last):'")
