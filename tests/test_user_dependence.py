"""The selection of the tests that CI repeats as an ordinary user."""

from __future__ import annotations

import re
from types import SimpleNamespace

import pytest

from scripts.cluster import ROOT
from tests.support.user_dependence import ABOUT_MANAGERS, IN_MEMORY, may_depend_on_user


@pytest.mark.parametrize(
    ("path", "fixtures", "markers", "is_repeated"),
    [
        ("sim/test_a.py", (), (), False),
        ("unit/manager/store/test_a.py", ("monkeypatch",), ("slow",), False),
        ("unit/manager/store/test_a.py", ("tmp_path", "tmp_path_factory"), (), True),
        ("sim/test_a.py", (), ("e2e",), True),
        ("sim/test_a.py", (), ("needs",), True),
        ("unit/worker/test_a.py", (), (), True),
        ("e2e/test_canary.py", ("tmp_path_factory",), ("e2e",), False),
        ("new/test_a.py", (), (), True),
    ],
)
def test_only_known_tests_are_left_out(path, fixtures, markers, is_repeated):
    item = SimpleNamespace(path=ROOT / "tests" / path, fixturenames=fixtures, get_closest_marker=markers.__contains__)
    assert may_depend_on_user(item) is is_repeated


def test_the_code_that_is_left_out_never_asks_who_runs_it():
    asks = re.compile(r"\b(gete?[ug]id|getgroups|getuser|getpwuid|expanduser|Path\.home|os\.access|chown)\(")
    directories = [ROOT / "manager", ROOT / "swarmpy/model", *IN_MEMORY]
    assert [path for top in directories for path in top.rglob("*.py") if asks.search(path.read_text())] == []


def test_the_modules_that_are_left_out_exist():
    assert [path for path in ABOUT_MANAGERS if not path.exists()] == []
