"""The pytest plugin behind `@pytest.mark.needs(...)`.

It skips tests whose requirements are not met, and ends the run with a line that names what would enable them. A test
finds only the base programs and those that it declares on PATH, so a missing declaration fails on every machine.
`SWARMPY_NEEDING=containerd,haproxy` selects the tests that need any of these, and the summary names their versions.
"""

from __future__ import annotations

import os
import platform
import sys
from collections.abc import Generator
from pathlib import Path
from typing import Final

import pytest

from tests.support import needs

_UNMET: Final = "unmet_needs"
"""The user property that carries a skipped test's unmet requirements from an xdist worker to the controller."""
_MET: Final = "met_needs"
"""The same for the requirements of a test that runs."""


def _declared(item: pytest.Item) -> set[str]:
    return {name for marker in item.iter_markers("needs") for name in marker.args}


class NeedsPlugin:
    def __init__(self, directory: Path) -> None:
        """
        Args:
            directory: an empty directory that becomes PATH. Its links change from test to test, so that a node which
                the tests of a module share sees the programs of the current one.
        """
        self._directory = directory
        self._linked: frozenset[str] = frozenset()
        # SWARMPY_REQUIRE=root,apt: a requirement from one of these sources fails its tests instead of skipping them.
        self._required = {needs.Source[word.upper()] for word in os.getenv("SWARMPY_REQUIRE", "").split(",") if word}
        self._skipped = 0
        self._unmet: set[str] = set()
        self._met: set[str] = set()
        self._selected = {word for word in os.getenv("SWARMPY_NEEDING", "").split(",") if word}
        if unknown := sorted(self._selected - needs.NEEDS.keys()):
            raise pytest.UsageError(f"SWARMPY_NEEDING: {', '.join(unknown)} is not in tests/support/needs.py")

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        if self._selected:
            kept = {item for item in items if self._selected & needs.expand(_declared(item) & needs.NEEDS.keys())}
            config.hook.pytest_deselected(items=[item for item in items if item not in kept])
            items[:] = [item for item in items if item in kept]

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        declared = _declared(item)
        if unknown := sorted(declared - needs.NEEDS.keys()):
            pytest.fail(f"unknown requirement {', '.join(unknown)}: add it to tests/support/needs.py", pytrace=False)
        os.environ["PATH"] = needs.SEARCH_PATH  # for the probes
        unmet = needs.unmet(*declared)
        os.environ["PATH"] = str(self._directory)
        if unmet:
            reason = f"needs {', '.join(unmet)}: {needs.remedies(unmet)}"
            if any(needs.NEEDS[name].source in self._required for name in unmet):
                pytest.fail(f"{reason} (SWARMPY_REQUIRE forbids skipping it)", pytrace=False)
            item.user_properties.append((_UNMET, " ".join(unmet)))
            pytest.skip(reason)
        item.user_properties.append((_MET, " ".join(declared)))
        self._link(needs.BASE_PROGRAMS.union(*(needs.NEEDS[name].programs for name in needs.expand(declared))))

    def _link(self, programs: frozenset[str]) -> None:
        for program in self._linked - programs:
            (self._directory / program).unlink(missing_ok=True)
        for program in programs - self._linked:
            # The python3 on PATH may be a version manager's script, which needs programs of its own.
            if path := os.path.realpath(sys.executable) if program == "python3" else needs.locate(program):
                (self._directory / program).symlink_to(Path(path).absolute())
        self._linked = programs

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.failed:
            declared = " ".join(sorted(self._linked - needs.BASE_PROGRAMS)) or "none"
            report.sections.append(("Optional programs on PATH (see tests/support/needs.py)", declared))
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.skipped and (unmet := dict(report.user_properties).get(_UNMET)):
            self._skipped += 1
            self._unmet.update(str(unmet).split())
        self._met.update(str(dict(report.user_properties).get(_MET, "")).split())

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        used = needs.expand(self._met)
        programs = "".join(f", {name} {needs.version(name)}" for name in needs.VERSION_FLAGS if name in used)
        terminalreporter.write_line(f"Tested with Python {platform.python_version()}{programs}")

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> Generator[None]:
        """Wrap the terminal reporter's hook, so that the line comes after pytest's own summary."""
        os.environ["PATH"] = needs.SEARCH_PATH  # for the clean-up after the run
        yield
        terminal = session.config.pluginmanager.get_plugin("terminalreporter")
        if self._skipped and terminal is not None:
            tests = "test" if self._skipped == 1 else "tests"
            terminal.write_line(f"To enable the {self._skipped} skipped {tests}: {needs.remedies(self._unmet)}")
