"""Rows of `swarmpy image ls`."""

from __future__ import annotations

import pytest

from swarmpy.cli.image.ls import image_rows
from swarmpy.model.spec.image import LocalImage


@pytest.mark.parametrize(
    ("names", "shown"),
    [
        (("box:1", "host:5000/box:2"), [("box", "1"), ("host:5000/box", "2")]),
        (("box@sha256:ab",), [("box", "<none>")]),
        (("nameless@sha256:ab",), [("<none>", "<none>")]),  # of `docker images | grep "^<none>"`
        ((), [("<none>", "<none>")]),
    ],
)
def test_untagged_image_is_listed_as_none(names: tuple[str, ...], shown: list[tuple[str, str]]) -> None:
    rows = image_rows(LocalImage(id="sha256:ab", names=names), 0.0, no_trunc=False)
    assert [(row["Repository"], row["Tag"]) for row in rows] == shown
