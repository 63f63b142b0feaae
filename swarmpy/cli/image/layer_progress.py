"""Pull and push progress: a line per layer for image commands, and a line per step for a container's missing image."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, TextIO

from swarmpy.cli.session import Session
from swarmpy.docker_json.layer_stages import PULL_LABELS, LayerProgressTracker
from swarmpy.util import units
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client.containers import PullStep


_FINAL_STAGES: Final = frozenset({"exists", "done"})
_BAR_WIDTH: Final = 50


class LayerProgressPrinter:
    """Progress callback that prints one status line per image layer."""

    def __init__(self, out: TextIO, stage_labels: Mapping[str, str], *, live: bool) -> None:
        """Create a progress display that writes to `out`.

        Args:
            stage_labels: the display text for each stage.
            live: whether `out` is a terminal.
        """
        self._out = out
        self._stages = LayerProgressTracker(stage_labels)
        self._live = live
        self._lines: dict[str, str] = {}
        self._drawn = 0

    def __call__(self, step: PullStep) -> None:
        stage = self._stages.stage_for(step)
        if not stage:
            return
        name = short_id(step.digest.partition(":")[2]) or step.digest
        line = f"{name}: {self._stages.labels[stage]}"
        if self._live:
            if stage == "fetching" and step.total_bytes:
                line = f"{line} {format_progress_bar(step.done_bytes, step.total_bytes)}"
            self._redraw(name, line)
        elif stage in _FINAL_STAGES and name not in self._lines:
            self._lines[name] = line
            self._out.write(f"{line}\n")
            self._out.flush()

    def _redraw(self, name: str, line: str) -> None:
        if self._lines.get(name) == line:
            return
        self._lines[name] = line
        up = f"\x1b[{self._drawn}A" if self._drawn else ""
        self._out.write(up + "".join(f"\r\x1b[2K{text}\n" for text in self._lines.values()))
        self._drawn = len(self._lines)
        self._out.flush()


class PullProgressPrinter:
    """Progress callback that prints each step of an image pull."""

    def __init__(self, session: Session, image: str) -> None:
        self._session = session
        self._image = image
        self._layers = LayerProgressPrinter(session.err, PULL_LABELS, live=session.terminal and session.err.isatty())
        self._started = False

    def __call__(self, step: PullStep) -> None:
        is_finished = step.stage == "done" and not step.digest
        if not self._started:
            if is_finished:
                return  # the image was already present
            self._started = True
            self._session.warn(f"Unable to find image '{self._image}' locally")
        if is_finished:
            self._session.warn(f"Status: Downloaded newer image for {self._image}")
        else:
            self._layers(step)


def format_progress_bar(done_bytes: int, total_bytes: int) -> str:
    """Return a progress bar with byte counts: `[=====>     ]  1.5MiB/3MiB`."""
    width = min(_BAR_WIDTH, _BAR_WIDTH * done_bytes // max(1, total_bytes))
    drawn = ("=" * width)[:-1] + (">" if width else "")
    return f"[{drawn.ljust(_BAR_WIDTH)}]  {units.human_bytes(done_bytes)}/{units.human_bytes(total_bytes)}"
