"""The anonymous volumes of images that a stack builds."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.model.spec import ServiceSpec
from swarmpy.stack.anonymous_volumes import can_keep_volumes, discarded_paths
from swarmpy.stack.convert import convert
from swarmpy.stack.files.tree import parse


def built(keys: str) -> ServiceSpec:
    text = f"{{services: {{a: {{image: swarmpy.internal/s/a, {keys}}}}}, volumes: {{v: }}}}"
    return convert(parse(text, "c.yaml"), "s", directory=Path("/here"), environ={}).services[0].spec


@pytest.mark.parametrize(
    ("keys", "paths"),
    [
        ("volumes: [/uploads]", ["/data", "/uploads"]),
        ("volumes: ['v:/data', '.:/app', /app/node_modules]", []),
        ("deploy: {mode: replicated-job}", []),
        ("x-swarmpy: {volume_affinity: none}", []),
    ],
)
def test_built_image_discards_its_anonymous_volumes(keys: str, paths: list[str]) -> None:
    spec = built(keys)
    assert (can_keep_volumes(spec), discarded_paths(spec, ["/data/"])) == (False, paths)
