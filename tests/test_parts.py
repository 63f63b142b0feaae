"""The parts of the suite: every test runs exactly once, long modules start first, and durations are recorded."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest

from scripts.cluster import ROOT
from tests.support import durations
from tests.support.parts import E2E, PARTS, QUICK, QUICK_SIMULATIONS, TIMED, part_of

CONFTEST = """
from tests.support.parts_plugin import PartsPlugin, add_part_option as pytest_addoption

def pytest_configure(config):
    config.pluginmanager.register(PartsPlugin(config))
"""
PASSING = "def test_it(): ...\n"
LISTED = {E2E + name for name in TIMED.union(*QUICK.values())} | QUICK_SIMULATIONS


def write_suite(root: Path, modules: Iterable[str]) -> None:
    (root / "pytest.ini").touch()
    (root / "conftest.py").write_text(CONFTEST)
    for module in modules:
        (root / module).parent.mkdir(parents=True, exist_ok=True)
        (root / module).write_text(PASSING)


def run_pytest(root: Path, *options: str, status: int = 0) -> list[str]:
    """Run the suite in `root`, and return the modules that passed, in order."""
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    command = [sys.executable, "-m", "pytest", "-q", "-rp", *options]
    done = subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return re.findall(r"^PASSED (\S+)::", done.stdout, re.MULTILINE)


def parts_of_targets(*arguments: str) -> list[str]:
    """Return the part of each pytest command that make would run, or "" for a command that selects no part."""
    environment = {"PATH": os.environ["PATH"]}  # the variables of an enclosing make must not apply
    commands = subprocess.check_output(["make", "--dry-run", *arguments], cwd=ROOT, env=environment, text=True)
    return re.findall(r"-m pytest (?:.*--part (\S+))?", commands)


def test_the_parts_are_disjoint_and_complete(tmp_path: Path) -> None:
    unlisted = {"tests/test_a.py", "tests/sim/test_b.py", "tests/e2e/test_c.py", "tests/e2e/new/test_d.py"}
    write_suite(tmp_path, LISTED | unlisted)
    passed = {part: run_pytest(tmp_path, "--part", part) for part in PARTS}
    assert all(passed.values())
    assert sorted(module for modules in passed.values() for module in modules) == sorted(LISTED | unlisted)
    assert durations.read(tmp_path / durations.MEASURED).keys() == LISTED | unlisted


def test_ci_and_test_all_run_each_part_once() -> None:
    in_ci = re.findall(r"^ *run_make (test\S*)", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    assert in_ci == ["test", "test-rest"]
    assert parts_of_targets(*in_ci) == parts_of_targets("test-all") == list(PARTS)
    assert parts_of_targets("test") == ["in-process", "quick", "quick-timed"]


@pytest.mark.parametrize("target", ["test", "test-all"])
def test_given_paths_run_whatever_their_part(target: str) -> None:
    assert parts_of_targets(target, "TESTS=tests/e2e") == [""]


def test_each_capability_has_an_end_to_end_test_in_make_test() -> None:
    section = (ROOT / "README.md").read_text().partition("## What it does")[2].partition("\n## ")[0]
    advertised = set(re.findall(r"^\| \[(.+?)\]", section, re.MULTILINE))
    assert advertised
    assert advertised - QUICK.keys() == set(), "add these to QUICK in tests/support/parts.py"
    for capability, names in QUICK.items():
        assert names, capability
        assert {part_of(E2E + name) for name in names} <= {"quick", "quick-timed"}


def test_listed_modules_exist() -> None:
    assert [module for module in LISTED if not (ROOT / module).exists()] == []


def test_long_modules_and_new_end_to_end_modules_start_first(tmp_path: Path) -> None:
    order = ["tests/test_long.py", "tests/e2e/test_new.py", "tests/e2e/test_short.py", "tests/test_added.py"]
    write_suite(tmp_path, order)
    durations.write(tmp_path / durations.COMMITTED, {order[0]: 100, order[2]: 5, "tests/test_deleted.py": 50})
    assert (
        run_pytest(tmp_path, "-p", "xdist.plugin", "-n", "1", "--dist", "loadfile", "--no-loadscope-reorder") == order
    )


def test_failed_modules_fail_their_part_and_are_not_measured(tmp_path: Path) -> None:
    write_suite(tmp_path, ["tests/test_good.py"])
    (tmp_path / "tests/test_bad.py").write_text(f"{PASSING}def test_failing(): assert False\n")
    run_pytest(tmp_path, "--part", "in-process", status=1)
    assert list(durations.read(tmp_path / durations.MEASURED)) == ["tests/test_good.py"]


def test_a_selection_may_leave_a_part_empty(tmp_path: Path) -> None:
    write_suite(tmp_path, ["tests/test_good.py"])
    assert run_pytest(tmp_path, "--part", "in-process", "-k", "other") == []


def test_measurements_replace_committed_durations(tmp_path: Path) -> None:
    kept, slower, faster, short_e2e = "tests/test_a.py", "tests/test_b.py", "tests/test_c.py", "tests/e2e/test_d.py"
    write_suite(tmp_path, [kept, slower, faster, short_e2e])
    durations.write(tmp_path / durations.COMMITTED, {kept: 5, slower: 5, faster: 5, "tests/test_deleted.py": 5})
    durations.write(tmp_path / durations.MEASURED, {slower: 9, faster: 1, short_e2e: 1})
    durations.update_committed(tmp_path)
    assert list(durations.read(tmp_path / durations.COMMITTED).items()) == [(slower, 9), (kept, 5), (short_e2e, 1)]
