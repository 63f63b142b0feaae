"""The `needs` marker: what a run reports, and that tests declare their requirements in no other way."""

from __future__ import annotations

import os
import platform
import re
import subprocess
import sys
from pathlib import Path

from tests.support import needs

TESTS = Path(__file__).parent
CONFTEST = """
import tempfile
from pathlib import Path
from tests.support.needs import NEEDS, VERSION_FLAGS, Need, Source
from tests.support.needs_plugin import NeedsPlugin

NEEDS["absent"] = Need(Source.APT, "absent-package", ("absent-program",))
NEEDS["feature"] = Need(Source.KERNEL, "a feature", probe=lambda: False)
NEEDS["installed"] = Need(includes=("installed-program",))
NEEDS["group"] = Need(includes=("absent", "installed"))
NEEDS["installed-program"] = Need(Source.APT, "installed-package", ("installed-program",))
VERSION_FLAGS["installed-program"] = "--version"

def pytest_configure(config):
    config.addinivalue_line("markers", "needs")
    config.pluginmanager.register(NeedsPlugin(Path(tempfile.mkdtemp())))
"""
MODULE = """
import subprocess
import pytest

@pytest.mark.needs("group")
def test_group(): ...

@pytest.mark.needs("feature")
def test_feature(): ...

@pytest.mark.needs("installed")
def test_declared():
    subprocess.run(["installed-program"], check=True)

def test_undeclared():
    subprocess.run(["installed-program"], check=True)

@pytest.mark.needs("typo")
def test_unknown(): ...
"""


def run_pytest(
    directory: Path, *options: str, require: str = "", needing: str = ""
) -> tuple[dict[str, str], list[str]]:
    """Run MODULE; return the outcome of each test that did not pass, and the lines of the output."""
    (directory / "conftest.py").write_text(CONFTEST)
    (directory / "test_module.py").write_text(MODULE)
    (directory / "installed-program").write_text("#!/bin/sh\necho example.org/v2 2.1.9+ds1\n")
    (directory / "installed-program").chmod(0o755)
    environment = {"PATH": str(directory), "PYTHONPATH": str(TESTS.parent), "SWARMPY_REQUIRE": require}
    environment |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": "", "SWARMPY_NEEDING": needing}
    command = [sys.executable, "-m", "pytest", "-q", *options]
    done = subprocess.run(command, cwd=directory, env=os.environ | environment, capture_output=True, check=False)
    output = done.stdout.decode()
    outcomes = {name: outcome for outcome, name in re.findall(r"^(FAILED|ERROR) \S+::(\w+)", output, re.MULTILINE)}
    return outcomes, output.splitlines()


def test_undeclared_programs_fail_and_the_last_line_names_the_remedies(tmp_path: Path) -> None:
    outcomes, (*lines, counts, last) = run_pytest(tmp_path, "-p", "xdist.plugin", "-n", "1")
    assert outcomes == {"test_undeclared": "FAILED", "test_unknown": "ERROR"}
    assert "1 passed, 2 skipped" in counts
    assert f"Tested with Python {platform.python_version()}, installed-program 2.1.9" in lines
    assert last == "To enable the 2 skipped tests: apt-get install absent-package; use a kernel with a feature"


def test_a_required_source_turns_skips_into_errors(tmp_path: Path) -> None:
    outcomes, (*_, last) = run_pytest(tmp_path, require="root,apt")
    assert outcomes["test_group"] == "ERROR"
    assert last == "To enable the 1 skipped test: use a kernel with a feature"


def test_tests_are_selected_by_what_they_need(tmp_path: Path) -> None:
    _, (*_, counts, _) = run_pytest(tmp_path, needing="installed")
    assert "1 passed, 1 skipped, 3 deselected" in counts


def test_tests_are_skipped_by_the_marker_only() -> None:
    other_ways = re.compile(r"mark\.skip|pytest\.skip\(|importorskip|skipTest")
    files = (path for path in TESTS.rglob("*.py") if path.name not in ("test_needs.py", "needs_plugin.py"))
    assert [path for path in files if other_ways.search(path.read_text())] == []


def test_unit_tests_need_neither_root_nor_programs() -> None:
    for path in (TESTS / "unit").rglob("*.py"):
        declared = re.findall(r'"([^"]+)"', " ".join(re.findall(r"mark\.needs\(([^)]*)\)", path.read_text())))
        assert {needs.NEEDS[name].source for name in needs.expand(declared)} <= {needs.Source.KERNEL}, path
