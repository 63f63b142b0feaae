"""Shared fixtures of the dashboard's tests."""

from __future__ import annotations

import functools

import pytest

from swarmpy.dashboard.rendering import Renderer

_cached_renderer = functools.cache(Renderer)


@pytest.fixture(autouse=True)
def reuse_renderers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compile the templates once instead of in every test. A renderer keeps no other state."""
    for module in ("swarmpy.dashboard.server", "swarmpy.dashboard.shared.server"):
        monkeypatch.setattr(f"{module}.Renderer", _cached_renderer)
