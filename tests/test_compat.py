"""Code for the upgrade from the last release is marked with the release that removes it: `COMPAT(0.10.0): why`."""

from __future__ import annotations

import re

import pytest

from scripts.cluster.release import RELEASES
from swarmpy import __version__
from swarmpy.model import features
from swarmpy.model.cluster.version_order import version_key
from tests.test_tidy import ROOT, files, relative

MARK = re.compile(r"\bCOMPAT\b(?:\((\d+\.\d+\.\d+)\))?")


def misplaced_marks(text: str, version: str) -> list[int]:
    """Return the numbers of the lines with a mark that is due in `version`, or that names no release."""
    marks = ((number, mark) for number, line in enumerate(text.splitlines(), 1) for mark in MARK.finditer(line))
    return [number for number, mark in marks if not mark[1] or version_key(mark[1])[:2] <= version_key(version)[:2]]


def test_code_that_is_due_for_removal_is_gone() -> None:
    paths = (path for pattern in ("*.py", "*.proto", "*.cfg", "*.lua", "*.sh") for path in files(pattern))
    due = [
        f"{relative(path)}:{number}"
        for path in paths
        if path != ROOT / "tests/test_compat.py"
        for number in misplaced_marks(path.read_text(), __version__)
    ]
    assert due == [], f"{__version__} upgrades from {features.LAST_RELEASE} only: delete the marked code"


@pytest.mark.parametrize(
    ("version", "lines"), [("0.9.0", [3]), ("0.9.1", [3]), ("0.10.0.dev1", [1, 3]), ("0.10.0", [1, 3])]
)
def test_a_mark_is_due_as_soon_as_work_on_its_release_begins(version: str, lines: list[int]) -> None:
    assert misplaced_marks("# COMPAT(0.10.0): why\n# COMPATIBLE\n# COMPAT: why", version) == lines


def test_the_last_release_is_the_newest_recorded_one() -> None:
    assert max(RELEASES) == features.LAST_LEVEL
