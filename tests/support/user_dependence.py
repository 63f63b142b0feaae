"""Selection of the tests that CI repeats as an ordinary user (`SWARMPY_USER_DEPENDENT=1 make test`).

A test is repeated unless it is known not to depend on the user, so a new module is repeated without being listed.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest

_TESTS: Final = Path(__file__).resolve().parents[1]
IN_MEMORY: Final = tuple(_TESTS / name for name in ("sim", "properties", "unit/manager", "unit/swarmpy/model"))
"""The tests of code that never asks who runs it."""
ABOUT_MANAGERS: Final = frozenset(
    _TESTS / f"e2e/test_{name}.py"
    for name in (
        "bad_updates",
        "canary",
        "failing_loops",
        "history",
        "managers",
        "managers_join",
        "networks",
        "release_commands",
    )
)
"""Tests of the managers' decisions on real nodes. Many others run the same nodes as an ordinary user."""


def may_depend_on_user(item: pytest.Item) -> bool:
    """Return whether a test is outside the in-memory directories, or declares files, processes or requirements."""
    if item.path in ABOUT_MANAGERS:
        return False
    return (
        not any(item.path.is_relative_to(directory) for directory in IN_MEMORY)
        or "tmp_path_factory" in getattr(item, "fixturenames", ())  # `tmp_path` requests it too
        or any(item.get_closest_marker(name) for name in ("e2e", "needs"))
    )


def deselect_user_independent(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if not may_depend_on_user(item)])
    items[:] = filter(may_depend_on_user, items)
