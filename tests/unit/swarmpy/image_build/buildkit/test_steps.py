"""Conversion of buildah's output to BuildKit status updates."""

from __future__ import annotations

from swarmpy.image_build.buildkit.steps import BuildStepTracker


def test_step_output_is_batched_into_one_update() -> None:
    steps = BuildStepTracker("ref", lambda: 1.5)
    told = list(steps.feed("STEP 1/2: FROM box\n" + "a line\n" * 1000 + "STEP 2/2: RUN x\nb"))
    assert [(len(one.vertexes), len(one.logs)) for one in told] == [(1, 0), (0, 1), (2, 0)]
    assert told[1].logs[0].msg == b"a line\n" * 1000
    assert told[1].logs[0].vertex == told[0].vertexes[0].digest
    assert steps.end("failed").logs[0].msg == b"b", "the last line has no end"


def test_unterminated_long_line_is_flushed() -> None:
    steps = BuildStepTracker("ref", lambda: 1.5)
    steps.start("RUN x")
    said = b"".join(log.msg for _ in range(200) for one in steps.feed("." * 1000) for log in one.logs)
    assert len(said) + len(steps.end().logs[0].msg) == 200_000
    assert len(said) > 100_000
