"""The pytest plugin behind `@pytest.mark.needs(...)`: skips tests, and ends the run with what would enable them."""

from __future__ import annotations

import os
from collections.abc import Generator
from typing import Final

import pytest

from tests.support import needs

_UNMET: Final = "unmet_needs"
"""The user property that carries a skipped test's unmet requirements from an xdist worker to the controller."""


class NeedsPlugin:
    def __init__(self) -> None:
        # SWARMPY_REQUIRE=root,apt: a requirement from one of these sources fails its tests instead of skipping them.
        self._required = {needs.Source[word.upper()] for word in os.getenv("SWARMPY_REQUIRE", "").split(",") if word}
        self._skipped = 0
        self._unmet: set[str] = set()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        declared = {name for marker in item.iter_markers("needs") for name in marker.args}
        if unknown := sorted(declared - needs.NEEDS.keys()):
            pytest.fail(f"unknown requirement {', '.join(unknown)}: add it to tests/support/needs.py", pytrace=False)
        if unmet := needs.unmet(*declared):
            reason = f"needs {', '.join(unmet)}: {needs.remedies(unmet)}"
            if any(needs.NEEDS[name].source in self._required for name in unmet):
                pytest.fail(f"{reason} (SWARMPY_REQUIRE forbids skipping it)", pytrace=False)
            item.user_properties.append((_UNMET, " ".join(unmet)))
            pytest.skip(reason)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.skipped and (unmet := dict(report.user_properties).get(_UNMET)):
            self._skipped += 1
            self._unmet.update(str(unmet).split())

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> Generator[None]:
        """Wrap the terminal reporter's hook, so that the line comes after pytest's own summary."""
        yield
        terminal = session.config.pluginmanager.get_plugin("terminalreporter")
        if self._skipped and terminal is not None:
            tests = "test" if self._skipped == 1 else "tests"
            terminal.write_line(f"To enable the {self._skipped} skipped {tests}: {needs.remedies(self._unmet)}")
