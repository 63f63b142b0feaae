"""The status board, and the display of a service's tasks on it."""

from __future__ import annotations

import io
import re

import pytest

from swarmpy.cli.output.board import MAX_SILENCE_S, StatusBoard
from swarmpy.cli.output.progress import TaskDisplay
from swarmpy.cli.session import Session
from swarmpy.client.progress import Progress, SlotProgress
from swarmpy.model.states import TaskState


class Screen:
    """A board whose two streams go to one 80x24 terminal or pipe, and whose time the test advances."""

    def __init__(self, *, terminal, environ=None, **options):
        self.out, self.now_s = io.StringIO(), 0.0
        session = Session(out=self.out, err=self.out, environ=environ or {}, terminal=terminal, now=lambda: self.now_s)
        self.board = StatusBoard(session, monotonic=lambda: self.now_s, **{"quiet": False, **options})

    def wait(self, seconds):
        self.now_s += seconds
        self.board.tick()

    @property
    def lines(self):
        """What remains visible. Each redraw moves the cursor up, and replaces everything from there."""
        lines = []
        for up, line in re.findall(r"\r\x1b\[(\d+)A|([^\r\n]*)\n", self.out.getvalue().replace("\x1b[2K", "")):
            lines = lines[: -int(up)] if up else [*lines, line]
        return lines


def test_a_pipe_gets_only_the_rows_that_fit_on_a_line():
    screen = Screen(terminal=False)
    for name in ("rabbitmq", "web", "worker"):
        screen.board.set_row(name, f"celery_{name}", "0/1 ready; fetching and unpacking the image")
    screen.wait(MAX_SILENCE_S)
    (line,) = screen.lines
    assert line.endswith("celery_web: 0/1 ready; fetching and unpacking the image | and 1 more") and len(line) <= 160


def test_a_pipe_gets_a_line_only_after_a_silence():
    screen = Screen(terminal=False, activity="checking")
    screen.wait(MAX_SILENCE_S)
    screen.board.set_row("db", "db", "unchanged", is_done=True)
    screen.board.set_row("web", "web", "1/2 updated")
    screen.wait(MAX_SILENCE_S - 1)
    screen.board.session.warn("Warning: x")
    screen.wait(MAX_SILENCE_S - 1)
    screen.wait(1)
    assert screen.lines == ["[8 s] checking", "Warning: x", "[23 s] web: 1/2 updated"]


def test_an_unfinished_line_neither_ends_a_silence_nor_is_lost():
    screen = Screen(terminal=False, activity="building")
    screen.board.session.err.write("Downloading...")
    screen.wait(MAX_SILENCE_S)
    screen.board.close()
    assert screen.lines == ["[8 s] building", "Downloading..."]


def test_other_output_goes_above_the_live_rows_and_events_are_left_out():
    screen = Screen(terminal=True, prefix="shop_")
    screen.board.set_row("a", "shop_web", "0/2 updated")
    screen.board.set_row("b", "shop_worker", "unchanged", is_done=True)
    screen.board.event("Updating service shop_web")
    screen.wait(4)
    screen.board.session.warn("Warning: x")
    assert screen.lines == ["Warning: x", "|web     0/2 updated (4 s)", " worker  unchanged"]
    screen.board.set_row("a", "shop_web", "2/2 updated", is_done=True)
    screen.board.close()
    screen.board.note("Deployed")
    assert screen.lines == ["Warning: x", " web     2/2 updated", " worker  unchanged", "Deployed"]


def test_live_rows_fit_the_screen_with_the_unfinished_ones_first_and_all_remain_at_the_end():
    screen = Screen(terminal=True)
    for number in range(40):
        screen.board.set_row(str(number), f"s{number}", "x\x1b[2J\n" * 100, is_done=number < 39)
    screen.wait(1)
    assert (len(screen.lines), max(map(len, screen.lines))) == (23, 79)
    assert (screen.lines[0][1:4], screen.lines[-1]) == ("s39", " and 18 more")
    screen.board.close()
    assert (len(screen.lines), "\x1b[2J" in screen.out.getvalue()) == (40, False)


@pytest.mark.parametrize("options", [{"environ": {"TERM": "dumb"}}, {"quiet": True}, {"live": False}])
def test_a_terminal_can_get_plain_lines(options):
    screen = Screen(terminal=True, **options)
    screen.board.set_row("a", "web", "0/2 updated")
    screen.board.event("Updating service web")
    screen.wait(1)
    screen.board.close()
    assert screen.out.getvalue() == "Updating service web\n"


def progress(state, *, done=False, slots=1, **fields):
    shown = tuple(SlotProgress(slot=n, state=state, done=done, **fields) for n in range(1, slots + 1))
    return Progress(service_id="abc", name="web", wanted=slots, done=slots if done else 0, slots=shown, converged=done)


def test_a_pipe_gets_each_change_of_a_task_once():
    screen = Screen(terminal=False)
    display = TaskDisplay(screen.board, monitor_s=1.0)
    display.show(progress(TaskState.PREPARING))
    for _ in range(3):
        display.show(progress(TaskState.REJECTED, reason="no such command: foo"))
        display.show(progress(TaskState.NEW, reason="no such command: foo", retrying=True))
    display.show(progress(TaskState.RUNNING, reason="nothing listens on port 80 yet", awaits_listener=True))
    display.show(progress(TaskState.RUNNING, done=True))
    display.show(progress(TaskState.RUNNING, done=True))
    assert screen.lines == [
        "overall progress: 0 out of 1 tasks",
        "1/1: preparing",
        "1/1: rejected: no such command: foo",
        "1/1: trying again: no such command: foo",
        "1/1: starting",
        "overall progress: 1 out of 1 tasks",
        "1/1: running",
        "verify: Waiting 1 second to verify that tasks are stable...",
    ]


@pytest.mark.parametrize(("slots", "bars"), [(3, 3), (30, 0)])
def test_a_terminal_gets_a_bar_for_each_task_up_to_a_limit(slots, bars):
    screen = Screen(terminal=True)
    TaskDisplay(screen.board, monitor_s=5.0).show(progress(TaskState.RUNNING, slots=slots, done=True))
    screen.wait(1)
    assert sum(line.endswith("[================] running") for line in screen.lines) == bars
