"""Validation of a standalone container's config."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

import msgspec

from swarmpy.errors import Problem
from swarmpy.model.spec.container import ContainerConfig, RestartKind
from swarmpy.model.validate.network import check_networks, check_standalone_options
from swarmpy.model.validate.sizes import check_sizes
from swarmpy.model.validate.task import check_task

MAX_CONTAINER_BYTES: Final = 2 * 1024 * 1024
"""The size limit of a container's config. It equals Linux's default limit for a process's arguments and environment."""


def validate_container(config: ContainerConfig) -> list[Problem]:
    """Return all problems of a container config. An empty list means that it is valid."""
    return check_sizes(config, MAX_CONTAINER_BYTES) or list(_check_config(config))


def _check_config(config: ContainerConfig) -> Iterator[Problem]:
    container, rule = config.task.container, config.restart
    if config.auto_remove and rule.kind is not RestartKind.NO:
        yield Problem("", "--rm and --restart cannot be combined: choose one")
    if rule.most < 0:
        yield Problem("", "invalid restart policy: maximum retry count cannot be negative")
    if rule.most and rule.kind is not RestartKind.ON_FAILURE:
        yield Problem("", "a maximum retry count can only be used with --restart on-failure")
    if not container.image:
        yield Problem("", "an image is required")
    if container.secrets or container.configs:
        yield Problem("", "secrets and configs are for services: mount a file instead")
    if not math.isfinite(container.stop_grace_period_s):
        yield Problem("", "the stop timeout is not a number")
        return
    # A negative stop timeout means no timeout, which is valid for containers but not for services.
    normalized = msgspec.structs.replace(container, stop_grace_period_s=max(0.0, container.stop_grace_period_s))
    for problem in check_task(msgspec.structs.replace(config.task, container=normalized, networks=()), ()):
        yield Problem(problem.path.removeprefix("task.").removeprefix("container."), problem.message)
    yield from check_networks(config.task.networks, config.ports)
    yield from check_standalone_options(config.task.networks)
    if config.ports and config.task.neighbour:
        yield Problem(
            "",
            "a container that shares another container's network cannot publish ports: publish them on that container",
        )
