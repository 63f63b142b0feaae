"""The progress of one service's tasks, in Docker's format: bars on a terminal, otherwise one line per change."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.cli.output.board import StatusBoard
from swarmpy.client.progress import Progress, SlotProgress, state_word
from swarmpy.model.states import TaskState, enum_name

MAX_TASK_BARS: Final = 20
"""With more tasks than this, only the service's own row is drawn."""

STAGES: Final = tuple(state for state in TaskState if state <= TaskState.RUNNING)
_BAR_WIDTH: Final = 16


class TaskDisplay:
    """Shows the state of each task of a service in the command's status display."""

    def __init__(self, board: StatusBoard, monitor_s: float) -> None:
        self._board = board
        self._monitor_s = monitor_s
        self._seen: dict[str, str] = {}
        self._reasons: set[str] = set()
        self._stage_lines: tuple[str, ...] = ()
        self._bars: set[str] = set()

    def show(self, progress: Progress) -> None:
        for line in progress.release:
            if line not in self._stage_lines:
                self._board.note(line)
        self._stage_lines = progress.release
        verifying = waiting_line(self._monitor_s) if progress.converged and not progress.verified else ""
        if self._board.is_live:
            self._draw_bars(progress)
            self._board.remove_row("verify:")
            if verifying:
                self._board.set_row("verify:", "", verifying, is_done=True)
        else:
            self._print_lines(progress)
            self._line("verify", verifying)

    def _print_lines(self, progress: Progress) -> None:
        self._line("overall", f"overall progress: {_format_summary(progress)}")
        if progress.note:
            self._line("note", progress.note)
        for label, slot in _numbered_slots(progress):
            text = f"{label}: {_format_slot_state(slot)}"
            # Report a repeatedly failing task only once per reason.
            if not (slot.reason and text in self._reasons):
                self._line(f"slot {slot.slot_id}", text)
            if slot.reason:
                self._reasons.add(text)

    def _line(self, key: str, text: str) -> None:
        if self._seen.get(key, "") != text:
            self._seen[key] = text
            if text:
                self._board.note(text)

    def _draw_bars(self, progress: Progress) -> None:
        shown = dict(_numbered_slots(progress)) if len(progress.slots) <= MAX_TASK_BARS else {}
        for removed in self._bars - shown.keys():
            self._board.remove_row(removed)
        self._bars = set(shown)
        for label, slot in shown.items():
            bar = "=" * (_BAR_WIDTH * _stages_reached(slot) // len(STAGES))
            self._board.set_row(label, label, f"[{bar:{_BAR_WIDTH}}] {_format_slot_state(slot)}", is_done=True)


def _numbered_slots(progress: Progress) -> Iterator[tuple[str, SlotProgress]]:
    total = max(progress.wanted, len(progress.slots))
    return ((f"{index}/{total}", slot) for index, slot in enumerate(progress.slots, 1))


def _format_summary(progress: Progress) -> str:
    """Return the overall progress text: how many tasks are up or, for a job, completed."""
    if not progress.run:
        stopping = f", {progress.stopping} stopping" if progress.stopping else ""
        return f"{progress.done} out of {progress.wanted} tasks{stopping}"
    active = sum(slot.state <= TaskState.RUNNING for slot in progress.slots)
    return f"{progress.done} out of {progress.wanted} tasks completed, {active} active (run {progress.run})"


def _stages_reached(slot: SlotProgress) -> int:
    """Return how many task startup stages a slot has reached."""
    if slot.done:
        return len(STAGES)
    return sum(slot.state >= stage for stage in STAGES) if slot.state <= TaskState.RUNNING else 0


def waiting_line(monitor_s: float) -> str:
    unit = "second" if monitor_s == 1 else "seconds"
    return f"verify: Waiting {monitor_s:g} {unit} to verify that tasks are stable..."


def converged_line(progress: Progress) -> str:
    return "job complete" if progress.run else f"verify: Service {progress.service_id} converged"


def _format_slot_state(slot: SlotProgress) -> str:
    """Format a slot's state.

    A task that does not listen on its ports yet is shown as starting, since that is normal.
    """
    return enum_name(TaskState.STARTING) if slot.awaits_listener else state_word(slot)
