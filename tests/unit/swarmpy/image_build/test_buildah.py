"""The environment in which buildah runs."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.image_build.buildah import Buildah


@pytest.mark.parametrize(("environ", "expected"), [({}, "400"), ({"GOGC": "50"}, "50")])
async def test_garbage_collection_is_rarer_unless_the_user_sets_it(
    tmp_path: Path, environ: dict[str, str], expected: str
) -> None:
    (program := tmp_path / "buildah").write_text("#!/bin/sh\necho $GOGC\n")
    program.chmod(0o755)
    assert await Buildah({"PATH": str(tmp_path), **environ}).capture("info") == expected
