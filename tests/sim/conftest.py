"""Fixtures of the simulations."""

import pytest


@pytest.fixture
def world() -> None:
    """A placeholder for the argument that `scenario` passes."""
