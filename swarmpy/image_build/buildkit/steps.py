"""Conversion of buildah's output to the build steps (vertices) that BuildKit clients display."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from google.protobuf.timestamp_pb2 import Timestamp

from swarmpy.image_build.buildkit.api import control_pb2 as pb
from swarmpy.util.digest import hex_digest

_STEP: Final = re.compile(r"(?:\[(?P<stage>\d+)/\d+\] )?STEP (?P<number>\d+/\d+): (?P<what>.*)")
_CACHED: Final = "--> Using cache "
_LAYER: Final = "--> "
_MAX_LINE_LENGTH: Final = 64 * 1024
_STDOUT: Final = 1


class BuildStepTracker:
    """Tracks the steps of one build by parsing buildah's output lines. `now` returns Unix time."""

    def __init__(self, ref: str, now: Callable[[], float]) -> None:
        """`ref` is the build's ID, which makes its step digests unique."""
        self._ref = ref
        self._now = now
        self._started = 0
        self._step: pb.Vertex | None = None
        self._partial_line = ""

    def start(self, name: str) -> pb.StatusResponse:
        """End the current step and start a new one."""
        ended = self._complete_step()
        self._started += 1
        digest = f"sha256:{hex_digest(f'{self._ref} {self._started}')}"
        self._step = pb.Vertex(digest=digest, name=name, started=self._time())
        return pb.StatusResponse(vertexes=[*ended, self._step])

    def end(self, error: str = "") -> pb.StatusResponse:
        """End the current step, if there is one."""
        rest, self._partial_line = self._partial_line, ""
        logs = self._logs(rest)
        return pb.StatusResponse(vertexes=self._complete_step(error), logs=logs)

    def feed(self, text: str) -> Iterator[pb.StatusResponse]:
        """Parse a chunk of buildah's output and yield status updates. A step's log lines are sent in one update."""
        *lines, self._partial_line = (self._partial_line + text).split("\n")
        pending_logs = ""
        for line in lines:
            match = _STEP.fullmatch(line)
            if match is not None:
                if pending_logs:
                    yield pb.StatusResponse(logs=self._logs(pending_logs))
                    pending_logs = ""
                stage = f"stage {match['stage']}, " if match["stage"] else ""
                yield self.start(f"[{stage}{match['number']}] {match['what']}")
            elif self._step is not None and line.startswith(_CACHED):
                self._step.cached = True
            elif not line.startswith(_LAYER):
                pending_logs += f"{line}\n"
        if len(self._partial_line) > _MAX_LINE_LENGTH:
            pending_logs, self._partial_line = pending_logs + self._partial_line, ""
        if pending_logs:
            yield pb.StatusResponse(logs=self._logs(pending_logs))

    def _complete_step(self, error: str = "") -> list[pb.Vertex]:
        if self._step is None:
            return []
        step, self._step = self._step, None
        step.completed.CopyFrom(self._time())
        step.error = error
        return [step]

    def _logs(self, text: str) -> list[pb.VertexLog]:
        """Return `text` as a log entry of the current step, if there is one."""
        if self._step is None or not text:
            return []
        return [pb.VertexLog(vertex=self._step.digest, timestamp=self._time(), stream=_STDOUT, msg=text.encode())]

    def _time(self) -> Timestamp:
        seconds, fraction = divmod(self._now(), 1)
        return Timestamp(seconds=int(seconds), nanos=int(fraction * 1e9))
