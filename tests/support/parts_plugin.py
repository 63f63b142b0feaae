"""The pytest plugin behind `--part`: it selects a part's modules, starts long ones first, and records durations."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from typing import Final

import pytest

from tests.support import durations
from tests.support.parts import PARTS, part_of

_SLOWEST_SHOWN: Final = 3


def add_part_option(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=PARTS, help="run only this part of the suite (see tests/support/parts.py)")


def is_in_other_part(path: Path, config: pytest.Config) -> bool:
    """Return whether `--part` excludes a test module."""
    part = config.getoption("part")
    return part is not None and part_of(path.relative_to(config.rootpath).as_posix()) != part


def _module(node_id: str) -> str:
    return node_id.partition("::")[0]


class PartsPlugin:
    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._is_worker = hasattr(config, "workerinput")
        self._spent_s: defaultdict[str, float] = defaultdict(float)
        self._passed: set[str] = set()
        self._failed: set[str] = set()

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        """Do not even import the other parts' modules, since every worker would pay for that."""
        return True if collection_path.is_file() and is_in_other_part(collection_path, self._config) else None

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Under xdist, run long modules first, so that no worker is left running one alone at the end."""
        if self._is_worker:
            known_s = durations.read(self._config.rootpath / durations.COMMITTED)
            items.sort(key=lambda item: (-durations.expected_s(_module(item.nodeid), known_s), item.path))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        module = _module(report.nodeid)
        self._spent_s[module] += report.duration
        if report.failed:
            self._failed.add(module)
        elif report.passed and report.when == "call":
            self._passed.add(module)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._config.getoption("part") and self._spent_s:
            slowest = sorted(self._spent_s.items(), key=lambda row: -row[1])[:_SLOWEST_SHOWN]
            shown = ", ".join(f"{Path(module).name} {seconds:.0f} s" for module, seconds in slowest)
            terminalreporter.write_line(f"Slowest modules (all are in {durations.MEASURED}): {shown}")

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._is_worker or not self._config.getoption("part"):
            return
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK  # -k and SWARMPY_NEEDING may select nothing in some of the parts
        # The duration of a module that failed or was skipped says nothing about its next run.
        if measured_s := {module: self._spent_s[module] for module in self._passed - self._failed}:
            path = self._config.rootpath / durations.MEASURED
            durations.write(path, durations.read(path) | measured_s)
