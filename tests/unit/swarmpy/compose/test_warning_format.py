"""Repeated stack file warnings are merged into one."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.errors import SwarmError


def told(text: str, *, strict: bool = False) -> list[str]:
    loaded = load(["-"], {}, stdin=lambda: io.StringIO(text))
    found = convert(loaded.document, "s", directory=Path(), environ=loaded.variables, found=loaded.found, strict=strict)
    return list(found.remarks)


def services(count: int, keys: str) -> str:
    return "services:\n" + "".join(f"  s{number}: {{image: x, {keys}}}\n" for number in range(count))


@pytest.mark.parametrize(
    ("count", "lines"),
    [
        (1, ""),
        (2, " (also on line 3)"),
        (4, " (also on lines 3, 4 and 5)"),
        (6, " (also on lines 3, 4, 5, 6 and 7)"),
        (9, " (also on lines 3, 4, 5, 6 and 4 more)"),
    ],
)
def test_warning_for_several_services_is_merged(count: int, lines: str) -> None:
    sentence = "stdin:2: services.s0.build is ignored: add --build to build it"
    assert told(services(count, "build: .")) == [f"{sentence}{lines}"]


def test_warning_for_an_anchor_names_its_line() -> None:
    text = "x-a: &a\n  image: x\n  mac_address: '02:42:ac:11:00:02'\nservices:\n  b: *a\n  c: *a\n  d: {<<: *a}\n"
    assert told(text) == ["stdin:3: services.b.mac_address is ignored: each task is assigned its own address"]


def test_different_warnings_are_not_merged() -> None:
    text = services(2, "build: ., mac_address: '02:42:ac:11:00:02'").replace("s1: {", "s1: {restart: sometimes, ")
    assert [line.split()[1] for line in told(text)] == [
        "services.s0.build",
        "services.s0.mac_address",
        "services.s1.restart",
    ]


def test_unset_variables_share_one_warning() -> None:
    text = 'services:\n  a:\n    image: x\n    labels: {a: "$B $A"}\n    environment: ["A=$A"]\n    user: "$C"\n'
    assert told(text) == [
        "stdin: the variables B (line 4), A (line 4) and C (line 6) are not set: each defaults to an empty string;"
        " use $$NAME to pass one to the container"
    ]
    assert told(text.replace("$B", "").replace("$C", "")) == [
        "stdin:4: the variable A is not set: defaulting to an empty string; use $$A to pass it to the container"
    ]


def test_strict_mode_reports_every_location() -> None:
    with pytest.raises(SwarmError) as caught:
        told(services(3, "build: ."), strict=True)
    assert caught.value.message.count("build is ignored") == 3
