"""The stack files in examples/production, which only `make trial` deploys."""

from __future__ import annotations

import io

import pytest

from scripts.trial.images import EXAMPLE
from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load


@pytest.mark.parametrize(
    ("directory", "services"),
    [("shop", {"web", "worker", "nightly", "db", "redis"}), ("../postgres-cluster", {"db"})],
)
def test_stack_loads_without_warnings(directory, services):
    loaded = load(
        [str(EXAMPLE / directory / "compose.yaml")],
        {"SHOP_UPLOADS": "/srv/uploads", "COMPOSE_PROJECT_NAME": "example"},
        stdin=io.StringIO,
    )
    stack = convert(loaded.document, "example", directory=loaded.directory, environ=loaded.variables)
    assert {service.short for service in stack.services} == services
    assert (*loaded.found, *stack.remarks) == ()
