"""The limits on the size of one deploy. Its plan checks them before the first change, and the deploy again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.deploys.deploy_run import MAX_STAGED_BYTES, MAX_STAGED_SERVICES

MAX_NAMES_LENGTH: Final = 100_000
"""The limit on the names of a deploy's stack, services, secrets and configs, in total."""


def check_deploy_names(stack: str, services: Sequence[str], data: Sequence[str]) -> None:
    """Raise INVALID_ARGUMENT if a name is empty, or if the names are too long in total."""
    names = (stack, *services, *data)
    if not all(names) or sum(map(len, names)) > MAX_NAMES_LENGTH:
        raise invalid(
            "the stack, service and data names in a deploy must not be empty, and must not exceed "
            f"{MAX_NAMES_LENGTH:,} characters in total"
        )


def check_deploy_size(stack: str, service_count: int, specs_bytes: int = 0) -> None:
    """Raise INVALID_ARGUMENT if a deploy has too many services, or if their encoded specs are too large."""
    if service_count > MAX_STAGED_SERVICES:
        raise invalid(
            f"stack {stack} has {service_count} services, and one deploy takes {MAX_STAGED_SERVICES} at most: split "
            "the stack, or name the services to deploy"
        )
    if specs_bytes > MAX_STAGED_BYTES:
        raise invalid(
            f"the services of stack {stack} exceed {MAX_STAGED_BYTES >> 20} MiB in total: move large environment "
            "values and commands into configs, or split the stack"
        )
