"""The checks and filters of the CLI's output in tests."""

from __future__ import annotations

import io
import itertools
import os

import pytest

from scripts.cluster.command_line import reject_stack_traces, without_keepalives
from swarmpy.cli.output.board import MAX_SILENCE_S, StatusBoard
from swarmpy.cli.session import Session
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


def test_only_the_lines_after_a_silence_are_removed():
    out, ticks = io.StringIO(), itertools.count(step=MAX_SILENCE_S)
    board = StatusBoard(Session(out=out, err=out, environ={}), quiet=False, monotonic=lambda: next(ticks))
    board.tick()
    board.note("web.1 | [8 s] a task's line")
    assert out.getvalue().count("\n") == 2
    assert without_keepalives(out.getvalue()) == "web.1 | [8 s] a task's line\n"
