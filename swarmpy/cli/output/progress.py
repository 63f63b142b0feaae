"""Service convergence progress: live bars on a terminal, otherwise one line per change."""

from __future__ import annotations

from types import TracebackType
from typing import TYPE_CHECKING, Final, Protocol, Self

from swarmpy.cli.session import Session
from swarmpy.model.place import SlotId
from swarmpy.model.states import TaskState

if TYPE_CHECKING:
    from rich.progress import TaskID

    from swarmpy.client.progress import Progress, SlotProgress

MAX_TASK_BARS: Final = 20
"""With more tasks than this, only the overall bar is drawn."""

STAGES: Final = tuple(state for state in TaskState if state <= TaskState.RUNNING)


class ProgressDisplay(Protocol):
    """A progress display for one converging service."""

    def __enter__(self) -> Self: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

    def show(self, progress: Progress) -> None: ...


def create_progress_display(session: Session, *, quiet: bool, monitor_s: float) -> ProgressDisplay:
    """Return the progress display to use: silent if `quiet`, bars on a terminal, otherwise plain lines."""
    if quiet:
        return SilentDisplay()
    return BarDisplay(session, monitor_s) if session.terminal else LineDisplay(session, monitor_s)


class SilentDisplay:
    """A progress display that prints nothing."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        return None

    def show(self, progress: Progress) -> None:
        return None


class LineDisplay(SilentDisplay):
    """A progress display that prints one line per change."""

    def __init__(self, session: Session, monitor_s: float) -> None:
        self._session = session
        self._monitor_s = monitor_s
        self._seen: dict[str, str] = {}
        self._reasons: set[str] = set()
        self._progress: Progress | None = None

    def show(self, progress: Progress) -> None:
        for line in _new_release_lines(self._progress, progress):
            self._line("release", line)
        self._progress = progress
        self._line("overall", f"overall progress: {_format_summary(progress)}")
        if progress.note:
            self._line("note", progress.note)
        for index, slot in enumerate(progress.slots, 1):
            text = f"{index}/{max(progress.wanted, len(progress.slots))}: {_format_slot_state(slot)}"
            # Report a repeatedly failing task only once per reason.
            if not (slot.reason and text in self._reasons):
                self._line(f"slot {slot.place}", text)
            if slot.reason:
                self._reasons.add(text)
        is_verifying = progress.converged and not progress.verified
        self._line("verify", waiting_line(self._monitor_s) if is_verifying else "")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None and self._progress is not None and self._progress.converged:
            self._session.echo(converged_line(self._progress))

    def _line(self, key: str, text: str) -> None:
        if self._seen.get(key, "") != text:
            self._seen[key] = text
            if text:
                self._session.echo(text)
                self._session.out.flush()


class BarDisplay:
    """A progress display with one bar per task and an overall bar."""

    def __init__(self, session: Session, monitor_s: float) -> None:
        from rich.console import Console
        from rich.progress import BarColumn, TextColumn
        from rich.progress import Progress as RichProgress

        self._bars = RichProgress(
            TextColumn("{task.description}"),
            # On 16-color terminals, rich's default colors for full and empty bars look the same.
            BarColumn(bar_width=16, complete_style="cyan", finished_style="green"),
            TextColumn("{task.fields[words]}", markup=False),
            console=Console(file=session.out, highlight=False),
            transient=False,
        )
        self._session = session
        self._monitor_s = monitor_s
        self._overall = self._bars.add_task("overall", total=None, words="")
        self._slots: dict[SlotId, TaskID] = {}
        self._progress: Progress | None = None

    def __enter__(self) -> Self:
        self._bars.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._bars.stop()
        if error is None and self._progress is not None and self._progress.converged:
            self._session.echo(converged_line(self._progress))

    def show(self, progress: Progress) -> None:
        for line in _new_release_lines(self._progress, progress):
            self._bars.console.print(line, markup=False, emoji=False, soft_wrap=True)
        self._progress = progress
        words = _format_summary(progress)
        if progress.converged and not progress.verified:
            words += f"; verify: waiting {self._monitor_s:g} s"
        elif progress.note:
            words += f"; {progress.note}"
        self._bars.update(self._overall, total=max(progress.wanted, 1), completed=progress.done, words=words)
        shown = progress.slots if len(progress.slots) <= MAX_TASK_BARS else ()
        for removed in set(self._slots) - {slot.place for slot in shown}:
            self._bars.remove_task(self._slots.pop(removed))
        for index, slot in enumerate(shown, 1):
            if slot.place not in self._slots:
                self._slots[slot.place] = self._bars.add_task("", total=len(STAGES), words="")
            self._bars.update(
                self._slots[slot.place],
                description=f"{index}/{max(progress.wanted, len(shown))}",
                completed=_stages_reached(slot),
                words=_format_slot_state(slot),
            )


def _new_release_lines(shown: Progress | None, progress: Progress) -> list[str]:
    return [line for line in progress.release if shown is None or line not in shown.release]


def _format_summary(progress: Progress) -> str:
    """Return the overall progress text: how many tasks are up or, for a job, completed."""
    if not progress.run:
        return f"{progress.done} out of {progress.wanted} tasks"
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
    from swarmpy.client.progress import state_word

    return state_word(slot)
